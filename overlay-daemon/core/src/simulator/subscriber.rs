//! A process with subscriptions: an application that uses the library, or a sidecar with several applications.
//!
//! A sidecar has one live feed with the topics of all its applications. One that resumes where that feed's buffer does
//! not reach gets a feed of its own, until it can move to the live one.

use std::collections::BTreeMap;

use super::application::{Application, Source};
use super::clock::Clock;
use super::connection::Settings;
use super::feed::Feed;
use super::ledger::Ledger;
use super::network::{Host, Input, Network};
use super::witness::Witness;
use crate::identity::Topic;
use crate::subscriber::{Item, Position, Read, Reader, Start};

/// The number of a sidecar's live feed.
const LIVE: usize = 0;

pub(super) struct Subscriber {
    pub(super) settings: Settings,
    pub(super) clock: Clock,
    pub(super) applications: Vec<Application>,
    pub(super) feeds: BTreeMap<usize, Feed>,
    is_sidecar: bool,
    next_feed: usize,
}

impl Subscriber {
    /// With `live_topics`, it is a sidecar.
    pub(super) fn new(settings: Settings, live_topics: Option<&[&str]>, network: &mut Network) -> Self {
        let clock = Clock::new(&mut network.random);
        let is_sidecar = live_topics.is_some();
        let mut new =
            Self { settings, clock, applications: Vec::new(), feeds: BTreeMap::new(), is_sidecar, next_feed: 0 };
        if let Some(topics) = live_topics {
            new.open_feed(topics, Start::Now, network);
        }
        new
    }

    pub(super) fn add_application(&mut self, topics: &'static [&'static str]) -> usize {
        let name = format!("application {}.{} {topics:?}", self.settings.host, self.applications.len());
        self.applications.push(Application::new(Witness::new(name, topics)));
        self.applications.len() - 1
    }

    fn open_feed(&mut self, topics: &[&str], start: Start, network: &Network) -> usize {
        let number = self.next_feed;
        let time = self.clock.at(network.now);
        let current_at = if start == Start::Now { network.now } else { 0 };
        let mut feed = Feed::new(self.settings.clone(), number, topics, start, time);
        feed.current_at = current_at;
        if self.is_sidecar {
            feed.add_buffer(time);
        }
        self.feeds.insert(number, feed);
        self.next_feed += 1;
        number
    }

    /// Ends the sessions of all feeds. They try this daemon first for their next.
    pub(super) fn move_to(&mut self, daemon: Host, network: &mut Network) {
        self.settings.preferred = Some(daemon);
        for feed in self.feeds.values_mut() {
            feed.connection.move_to(daemon, network);
            feed.follower.handle_disconnected(self.clock.at(network.now));
        }
    }

    pub(super) fn position(&self, index: usize, now: u64) -> Option<Position> {
        match &self.applications[index].source {
            Source::Away(_) => None,
            Source::Follower(feed) => Some(self.feeds[feed].follower.position(self.clock.at(now))),
            Source::Buffer(_, reader) => Some(reader.position()),
        }
    }

    pub(super) fn leave(&mut self, index: usize, for_ms: u64, network: &Network, ledger: &mut Ledger) {
        if let Some(position) = self.position(index, network.now) {
            self.applications[index].leave(&position, for_ms, network, ledger);
        }
    }

    /// When an application subscribes. A sidecar has no position to give before a daemon has accepted its live feed.
    fn subscribes_at(&self, application: &Application) -> Option<u64> {
        let Source::Away(at) = application.source else { return None };
        (at < u64::MAX && (!self.is_sidecar || self.feeds[&LIVE].has_started)).then_some(at)
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let applications = self.applications.iter().filter_map(|application| self.subscribes_at(application));
        self.feeds.values().filter_map(|feed| feed.poll_timeout(self.clock)).chain(applications).min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, ledger: &mut Ledger) {
        if let Some((number, feed)) = self.feeds.iter_mut().find(|(_, feed)| feed.connection.owns(&input)) {
            let number = *number;
            feed.handle(input, self.clock, network);
            self.deliver(number, network, ledger);
        } else if let Input::Connected { socket, .. } = input {
            network.close(socket);
        } else if let Input::Timeout = input {
            for number in self.feeds.keys().copied().collect::<Vec<_>>() {
                self.feeds.get_mut(&number).unwrap().handle(Input::Timeout, self.clock, network);
                self.deliver(number, network, ledger);
            }
            for index in 0..self.applications.len() {
                if self.subscribes_at(&self.applications[index]).is_some_and(|at| at <= network.now) {
                    self.subscribe(index, network, ledger);
                }
            }
        }
        let is_used = |number| self.applications.iter().any(|application| application.feed() == Some(number));
        let is_kept = |number| is_used(number) || self.is_sidecar && number == LIVE;
        let numbers: Vec<_> = self.feeds.keys().copied().filter(|number| !is_kept(*number)).collect();
        let unused = numbers.iter().filter_map(|number| self.feeds.remove_entry(number));
        unused.for_each(|(_, mut feed)| feed.connection.close(network));
    }

    fn subscribe(&mut self, index: usize, network: &Network, ledger: &mut Ledger) {
        let application = &mut self.applications[index];
        let topics = application.witness.topics;
        let position = application.resume(network, ledger);
        if !self.is_sidecar {
            let feed = self.open_feed(topics, position.map_or(Start::Now, Start::After), network);
            self.applications[index].source = Source::Follower(feed);
            return;
        }
        let live = self.feeds[&LIVE].buffer.as_ref().unwrap();
        let head = live.seek_head().since(self.clock.at(network.now).unix_ms);
        let (feed, point) = match position.as_ref().map_or(Some(head), |position| live.seek(position)) {
            Some(point) => (LIVE, point),
            None => {
                let feed = self.open_feed(topics, Start::After(position.unwrap()), network);
                (feed, self.feeds[&feed].buffer.as_ref().unwrap().seek_head())
            }
        };
        let mut reader = Box::new(Reader::new(point, topics.len(), self.clock.at(network.now).unix_ms));
        reader.settle(self.feeds[&feed].buffer.as_ref().unwrap(), |topic| topics.contains(&topic.as_str()));
        let application = &mut self.applications[index];
        trace!(network, "{} reads feed {feed}", application.witness.name);
        application.witness.hear(self.feeds[&feed].connection.heard);
        if !application.has_begun() {
            application.begin(&reader.position(), self.feeds[&feed].connected_at(network.now), network, ledger);
        }
        application.handle_doubt(reader.doubt(), network, ledger);
        application.source = Source::Buffer(feed, reader);
        self.read(index, network, ledger);
    }

    /// Passes what a feed has received to its applications.
    fn deliver(&mut self, number: usize, network: &Network, ledger: &mut Ledger) {
        let time = self.clock.at(network.now);
        let feed = self.feeds.get_mut(&number).unwrap();
        if self.is_sidecar {
            while feed.poll_item(time).is_some() {}
            return (0..self.applications.len()).for_each(|index| self.read(index, network, ledger));
        }
        let Some(application) = self.applications.iter_mut().find(|own| own.feed() == Some(number)) else { return };
        application.witness.hear(feed.connection.heard);
        if feed.has_started && !application.has_begun() {
            application.begin(&feed.follower.position(time), network.now, network, ledger);
        }
        while let Some(item) = feed.poll_item(time) {
            if let Some(for_ms) = application.handle_item(item, network, ledger) {
                return application.leave(&feed.follower.position(time), for_ms, network, ledger);
            }
        }
        application.handle_doubt(feed.follower.doubt(), network, ledger);
        application.handle_position(&feed.follower.position(time), ledger);
    }

    /// Lets an application of a sidecar read all that there is.
    fn read(&mut self, index: usize, network: &Network, ledger: &mut Ledger) {
        let application = &mut self.applications[index];
        let topics = application.witness.topics;
        let unix_ms = self.clock.at(network.now).unix_ms;
        let wants = |topic: &Topic| topics.contains(&topic.as_str());
        while let Source::Buffer(number, reader) = &mut application.source {
            let feed = &self.feeds[number];
            application.witness.hear(feed.connection.heard);
            match reader.read(feed.buffer.as_ref().unwrap(), wants, unix_ms) {
                Read::Item(mut item) => {
                    // The live feed may have counted messages on topics that this application does not want.
                    if let (Item::Gap { topic: None, missed }, LIVE) = (&mut item, *number) {
                        *missed = 0;
                    }
                    if let Some(for_ms) = application.handle_item(item, network, ledger) {
                        return self.leave(index, for_ms, network, ledger);
                    }
                }
                Read::Doubt => {
                    let doubt = reader.doubt();
                    application.handle_doubt(doubt, network, ledger);
                }
                Read::CaughtUp
                    if *number != LIVE && reader.move_to(self.feeds[&LIVE].buffer.as_ref().unwrap(), false) =>
                {
                    trace!(network, "{} moves to the live feed", application.witness.name);
                    *number = LIVE;
                }
                Read::CaughtUp => {
                    let position = reader.position();
                    return application.handle_position(&position, ledger);
                }
                Read::Evicted => return self.leave(index, 0, network, ledger),
            }
        }
    }
}
