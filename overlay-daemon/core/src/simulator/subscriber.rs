//! An application subscribes through the library or through a sidecar, and the promise must hold either way. This
//! module simulates both kinds of process.
//!
//! With the library, each subscription has a feed of its own. A sidecar has one *live* feed with the topics of all its
//! applications, which read its buffer. An application that resumes at a position before that buffer gets a feed of its
//! own, until it has caught up and can move to the live one.

use std::collections::BTreeMap;

use super::application::{Application, Source, UNTIL_RESUMED};
use super::checker::Checker;
use super::clock::{Clock, Jump};
use super::connection::Settings;
use super::feed::Feed;
use super::ground_truth::GroundTruth;
use super::network::{Host, Input, Network};
use crate::identity::Topic;
use crate::subscriber::{Item, Position, Read, Reader, Start};

/// The number of a sidecar's live feed.
const LIVE: usize = 0;

/// A process with subscriptions.
pub(super) struct Subscriber {
    pub(super) settings: Settings,
    pub(super) clock: Clock,
    pub(super) applications: Vec<Application>,
    pub(super) feeds: BTreeMap<usize, Feed>,
    is_sidecar: bool,
    next_feed: usize,
}

impl Subscriber {
    /// A process that uses the library.
    pub(super) fn library(settings: Settings, network: &mut Network) -> Self {
        let clock = Clock::new(network.random.stream("clocks"));
        Self { settings, clock, applications: Vec::new(), feeds: BTreeMap::new(), is_sidecar: false, next_feed: 0 }
    }

    /// A sidecar whose live feed has these topics.
    pub(super) fn sidecar(settings: Settings, topics: &[&str], network: &mut Network) -> Self {
        let mut sidecar = Self { is_sidecar: true, ..Self::library(settings, network) };
        sidecar.open_feed(topics, Start::Now, network);
        sidecar
    }

    /// Returns the index of the new application.
    pub(super) fn add_application(&mut self, topics: &'static [&'static str]) -> usize {
        let index = self.applications.len();
        let name = format!("application {}.{index} {topics:?}", self.settings.host);
        self.applications.push(Application::new(Checker::new(name, topics)));
        index
    }

    /// Returns the number of the new feed.
    fn open_feed(&mut self, topics: &[&str], start: Start, network: &Network) -> usize {
        let number = self.next_feed;
        self.next_feed += 1;
        let time = self.clock.at(network.now);
        let starts_now = start == Start::Now;
        let mut feed = Feed::new(self.settings.clone(), number, topics, start, time);
        if starts_now {
            feed.last_current_at = network.now;
        }
        if self.is_sidecar {
            feed.add_buffer(time);
        }
        self.feeds.insert(number, feed);
        number
    }

    /// Ends the sessions of all feeds. They try this daemon first for their next.
    pub(super) fn move_to(&mut self, daemon: Host, network: &mut Network) {
        self.settings.preferred = Some(daemon);
        for feed in self.feeds.values_mut() {
            feed.connection.move_to(daemon, network);
            feed.subscription.handle_disconnected(self.clock.at(network.now));
        }
    }

    /// Sets its wall clock to a random time.
    pub(super) fn jump_clock(&mut self, network: &mut Network) {
        let by_ms = self.clock.jump(network.random.stream("clocks"));
        for application in &mut self.applications {
            application.clock_jumps.push(Jump { at: network.now, by_ms });
        }
    }

    /// The position of an application, unless it is away.
    pub(super) fn position(&self, index: usize, now: u64) -> Option<Position> {
        match &self.applications[index].source {
            Source::Away { .. } => None,
            Source::Library { feed } => Some(self.feeds[feed].subscription.position(self.clock.at(now))),
            Source::Sidecar { reader, .. } => Some(reader.position()),
        }
    }

    /// Ends the subscription of an application, if it has one.
    pub(super) fn leave(&mut self, index: usize, away_ms: u64, network: &Network, truth: &mut GroundTruth) {
        if let Some(position) = self.position(index, network.now) {
            self.applications[index].leave(&position, away_ms, network, truth);
        }
    }

    /// When an application that is away will subscribe.
    fn subscribes_at(&self, application: &Application) -> Option<u64> {
        let Source::Away { returns_at } = application.source else { return None };
        // A sidecar has no position to give before a daemon has accepted its live feed.
        let is_ready = !self.is_sidecar || self.feeds[&LIVE].has_started;
        (is_ready && returns_at != UNTIL_RESUMED).then_some(returns_at)
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let feeds = self.feeds.values().filter_map(|feed| feed.poll_timeout(self.clock));
        let applications = self.applications.iter().filter_map(|application| self.subscribes_at(application));
        feeds.chain(applications).min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, truth: &mut GroundTruth) {
        let owner = self.feeds.values().find(|feed| feed.connection.owns(&input));
        if let Some(number) = owner.map(|feed| feed.connection.number) {
            self.drive_feed(number, input, network, truth);
        } else if let Input::Connected { socket, .. } = input {
            // The feed that dialed has been closed meanwhile.
            network.close(socket);
        } else if let Input::Timeout = input {
            self.handle_timeout(network, truth);
        }
        self.close_unused_feeds(network);
    }

    fn feed_numbers(&self) -> Vec<usize> {
        self.feeds.keys().copied().collect()
    }

    fn handle_timeout(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        for number in self.feed_numbers() {
            self.drive_feed(number, Input::Timeout, network, truth);
        }
        for index in 0..self.applications.len() {
            let is_due = self.subscribes_at(&self.applications[index]).is_some_and(|at| at <= network.now);
            if is_due && self.is_sidecar {
                self.subscribe_at_sidecar(index, network, truth);
            } else if is_due {
                self.subscribe_with_library(index, network, truth);
            }
        }
    }

    fn close_unused_feeds(&mut self, network: &mut Network) {
        for number in self.feed_numbers() {
            let is_live = self.is_sidecar && number == LIVE;
            let is_read = self.applications.iter().any(|application| application.feed() == Some(number));
            if !is_live && !is_read {
                let mut feed = self.feeds.remove(&number).unwrap();
                feed.connection.close(network);
            }
        }
    }

    fn subscribe_with_library(&mut self, index: usize, network: &Network, truth: &mut GroundTruth) {
        let topics = self.applications[index].checker.topics;
        let position = self.applications[index].subscribe(network, truth);
        let feed = self.open_feed(topics, position.map_or(Start::Now, Start::After), network);
        self.applications[index].source = Source::Library { feed };
    }

    fn subscribe_at_sidecar(&mut self, index: usize, network: &Network, truth: &mut GroundTruth) {
        let unix_ms = self.clock.at(network.now).unix_ms;
        let topics = self.applications[index].checker.topics;
        let position = self.applications[index].subscribe(network, truth);

        let live_buffer = self.feeds[&LIVE].buffer();
        let is_wanted = |topic: &Topic| topics.contains(&topic.as_str());
        let point_in_live_buffer = match &position {
            Some(position) => live_buffer.seek(position, is_wanted),
            None => Some(live_buffer.seek_start(is_wanted, unix_ms).since(unix_ms)),
        };
        let number = match point_in_live_buffer {
            Some(_) => LIVE,
            None => self.open_feed(topics, Start::After(position.unwrap()), network),
        };
        let feed = &self.feeds[&number];
        let point = point_in_live_buffer.unwrap_or_else(|| feed.buffer().seek_head());
        let mut reader = Box::new(Reader::new(point, topics.len(), unix_ms));
        reader.settle(feed.buffer(), is_wanted);

        let application = &mut self.applications[index];
        trace!(network, "{} reads feed {number}", application.checker.name);
        application.checker.hear(&feed.connection);
        if !application.has_begun() {
            application.begin(&reader.position(), feed.up_to_date_at(network.now), network, truth);
        }
        application.handle_doubt(reader.doubt(), network, truth);
        application.source = Source::Sidecar { feed: number, reader };
        self.read_buffer(index, network, truth);
    }

    /// Gives a feed an input, and passes what comes of it to the applications.
    fn drive_feed(&mut self, number: usize, input: Input, network: &mut Network, truth: &mut GroundTruth) {
        let feed = self.feeds.get_mut(&number).unwrap();
        feed.handle(input, self.clock, network);
        if self.is_sidecar {
            feed.fill_buffer(self.clock.at(network.now));
            for index in 0..self.applications.len() {
                self.read_buffer(index, network, truth);
            }
        } else {
            self.read_own_feed(number, network, truth);
        }
    }

    /// Lets an application that uses the library read all that its feed has.
    fn read_own_feed(&mut self, number: usize, network: &Network, truth: &mut GroundTruth) {
        let time = self.clock.at(network.now);
        let feed = self.feeds.get_mut(&number).unwrap();
        let owner = self.applications.iter_mut().find(|application| application.feed() == Some(number));
        let Some(application) = owner else { return };
        application.checker.hear(&feed.connection);
        if feed.has_started && !application.has_begun() {
            application.begin(&feed.subscription.position(time), network.now, network, truth);
        }
        while let Some(item) = feed.poll_item(time) {
            application.handle_item(item, network, truth);
            if let Some(plan) = application.due_leave() {
                application.leave(&feed.subscription.position(time), plan.away_ms, network, truth);
                return;
            }
        }
        application.handle_doubt(feed.subscription.doubt(), network, truth);
        application.handle_position(&feed.subscription.position(time), truth);
    }

    /// Lets an application of a sidecar read all that its feed's buffer has.
    fn read_buffer(&mut self, index: usize, network: &Network, truth: &mut GroundTruth) {
        let application = &mut self.applications[index];
        let topics = application.checker.topics;
        let unix_ms = self.clock.at(network.now).unix_ms;
        let is_wanted = |topic: &Topic| topics.contains(&topic.as_str());
        while let Source::Sidecar { feed: number, reader } = &mut application.source {
            let feed = &self.feeds[number];
            let is_live = *number == LIVE;
            application.checker.hear(&feed.connection);
            match reader.read(feed.buffer(), is_wanted, unix_ms) {
                Read::Item(Item::Gap { topic: None, .. }) if is_live => {
                    // The live feed may have counted messages on topics that this application does not want.
                    application.handle_item(Item::Gap { topic: None, missed: 0 }, network, truth);
                }
                Read::Item(item) => application.handle_item(item, network, truth),
                Read::Doubt => {
                    let doubt = reader.doubt();
                    application.handle_doubt(doubt, network, truth);
                }
                Read::CaughtUp => {
                    let is_quiet = false;
                    let has_moved =
                        if is_live { false } else { reader.move_to(self.feeds[&LIVE].buffer(), is_wanted, is_quiet) };
                    if !has_moved {
                        let position = reader.position();
                        application.handle_position(&position, truth);
                        return;
                    }
                    trace!(network, "{} moves to the live feed", application.checker.name);
                    *number = LIVE;
                }
                Read::Evicted | Read::MayRepeat => {
                    self.leave(index, 0, network, truth);
                    return;
                }
            }
            if let Some(plan) = application.due_leave() {
                self.leave(index, plan.away_ms, network, truth);
                return;
            }
        }
    }
}
