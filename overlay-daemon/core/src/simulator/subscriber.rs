//! An application subscribes through the library or through a sidecar, and the promise must hold either way. This
//! module simulates both kinds of process.
//!
//! With the library, each subscription has a feed of its own. In a sidecar, it is a real [`Subscription`], which moves
//! between shared feeds.

use std::task::{Poll, Waker};

use overlay_protocol::client::feeds::{Feed as _, Interest, Next, Subscription, Topics};
use overlay_protocol::client::subscriber::{Position, Start};
use overlay_protocol::identity::TopicFilter;

use super::application::{Application, Source, UNTIL_RESUMED};
use super::checker::Checker;
use super::clock::{Clock, Jump};
use super::connection::Settings;
use super::ground_truth::GroundTruth;
use super::network::{Host, Input, Network};
use super::tables::Tables;
use super::upstream::{Refused, SharedFeed, Upstream};

/// How long a sidecar waits for the mesh before it answers an application.
const ADMISSION_MS: u64 = 3_000;
/// An application that a sidecar has refused tries again after this time.
const RETRY_MS: u64 = 1_000;
/// A replay that begins at a time may be shared with one that begins this much earlier.
const SHARED_REPLAY_MS: u64 = 15_000;

/// A process with subscriptions.
pub(super) struct Subscriber {
    pub(super) clock: Clock,
    pub(super) applications: Vec<Application>,
    pub(super) upstream: Upstream,
    pub(super) is_sidecar: bool,
    /// A subscription that no scenario looks at. It keeps the live feed of a sidecar open.
    resident: Option<Subscription<SharedFeed>>,
    tables: Tables,
    subscriptions: u64,
}

fn parse_topics(topics: &[&str]) -> Topics {
    topics.iter().map(|topic| topic.parse().unwrap()).collect()
}

impl Subscriber {
    /// A process that uses the library.
    pub(super) fn library(settings: Settings, tables: Tables, network: &mut Network) -> Self {
        Self {
            clock: Clock::new(network.random.stream("clocks")),
            applications: Vec::new(),
            upstream: Upstream::new(settings, tables),
            is_sidecar: false,
            resident: None,
            tables,
            subscriptions: 0,
        }
    }

    pub(super) fn sidecar(settings: Settings, tables: Tables, network: &mut Network) -> Self {
        Self { is_sidecar: true, ..Self::library(settings, tables, network) }
    }

    /// Lets a sidecar have a live feed with these topics, whatever its applications do.
    pub(super) fn add_resident(&mut self, topics: &[&str], now: u64) {
        self.resident = Some(self.open_subscription(topics, Start::Now, now).unwrap());
    }

    /// Returns the index of the new application.
    pub(super) fn add_application(&mut self, topics: &'static [&'static str]) -> usize {
        let index = self.applications.len();
        let name = format!("application {}.{index} {topics:?}", self.upstream.settings.host);
        let sizes = self.tables.subscriber;
        let max_flows = if self.is_sidecar { sizes.reader_flows + topics.len() } else { sizes.flows };
        let mut checker = Checker::new(name, topics, max_flows);
        checker.has_sidecar = self.is_sidecar;
        self.applications.push(Application::new(checker));
        index
    }

    /// Whether its applications may need more sessions than it has, even in a settled mesh. Positions that are cut short may
    /// never show that one feed has reached another. Applications are then refused, or take turns.
    pub(super) fn may_lack_sessions(&self, truth: &GroundTruth) -> bool {
        truth.has_too_many_origins() && self.applications.len() > self.tables.subscriber.sessions
    }

    /// Whether an application reads a replay, and replays have taken turns since this time. Each turn begins with a doubt.
    pub(super) fn takes_turns(&self, index: usize, since: u64) -> bool {
        let Source::Sidecar { subscription } = &self.applications[index].source else { return false };
        !subscription.feed().is_live() && self.upstream.turn_ended_at.is_some_and(|at| at >= since)
    }

    /// Ends the sessions of all feeds. They try this daemon first for their next.
    pub(super) fn move_to(&mut self, daemon: Host, network: &mut Network) {
        self.upstream.settings.preferred = Some(daemon);
        for feed in self.upstream.feeds.values_mut() {
            feed.move_to(daemon, self.clock.at(network.now), network);
        }
    }

    /// Sets its wall clock to a random time.
    pub(super) fn jump_clock(&mut self, network: &mut Network) {
        let by_ms = self.clock.jump(network.random.stream("clocks"));
        self.handle_jump(Jump { at: network.now, by_ms });
    }

    /// Sets its wall clock back.
    pub(super) fn set_clock_back(&mut self, ms: u32, now: u64) {
        self.clock.set_back(ms.into());
        self.handle_jump(Jump { at: now, by_ms: -i64::from(ms) });
    }

    fn handle_jump(&mut self, jump: Jump) {
        for application in &mut self.applications {
            application.handle_jump(jump);
        }
    }

    /// The position of an application that has a subscription.
    pub(super) fn position(&self, index: usize, now: u64) -> Option<Position> {
        match &self.applications[index].source {
            Source::Away { .. } | Source::Requested { .. } => None,
            Source::Library { feed } => Some(self.upstream.feeds[feed].subscription.position(self.clock.at(now))),
            Source::Sidecar { subscription } => Some(subscription.position()),
        }
    }

    /// Ends the subscription of an application, or its request for one.
    pub(super) fn leave(&mut self, index: usize, away_ms: u64, network: &mut Network, truth: &mut GroundTruth) {
        let position = self.position(index, network.now);
        let application = &mut self.applications[index];
        if let Source::Library { feed } = application.source {
            self.upstream.close_feed(feed, network);
        }
        if let Some(position) = position {
            application.leave(&position, away_ms, network, truth);
        } else if matches!(application.source, Source::Requested { .. }) {
            application.source = Source::Away { returns_at: network.now.saturating_add(away_ms) };
        }
    }

    /// When an application does something without an input.
    fn acts_at(&self, application: &Application, now: u64) -> Option<u64> {
        let after_pause = application.pause.next_step(now);
        match &application.source {
            Source::Away { returns_at } => (*returns_at != UNTIL_RESUMED).then_some(*returns_at),
            Source::Requested { .. } => Some(application.subscribed_at + ADMISSION_MS).filter(|at| now < *at),
            Source::Library { .. } => after_pause,
            Source::Sidecar { subscription } => {
                after_pause.or_else(|| subscription.poll_timeout().map(|at| self.clock.when(at)))
            }
        }
    }

    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        let applications = self.applications.iter().filter_map(|application| self.acts_at(application, now));
        let resident = self.resident.as_ref().and_then(Subscription::poll_timeout).map(|at| self.clock.when(at));
        applications.chain(resident).chain(self.upstream.poll_timeout(self.clock)).min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, truth: &mut GroundTruth) {
        self.upstream.push_input(input, network);
        loop {
            self.read_as_resident(network.now);
            for index in 0..self.applications.len() {
                self.serve(index, network, truth);
            }
            let has_news = self.upstream.step(self.clock, network);
            if !has_news {
                return;
            }
        }
    }

    /// Lets an application take its next steps.
    fn serve(&mut self, index: usize, network: &mut Network, truth: &mut GroundTruth) {
        if matches!(self.applications[index].source, Source::Away { returns_at } if returns_at <= network.now) {
            self.subscribe(index, network, truth);
        }
        if matches!(self.applications[index].source, Source::Requested { .. }) {
            self.answer_if_due(index, network, truth);
        }
        match self.applications[index].source {
            Source::Away { .. } | Source::Requested { .. } => {}
            Source::Library { feed } => self.read_own_feed(index, feed, network, truth),
            Source::Sidecar { .. } => self.read_shared_feeds(index, network, truth),
        }
    }

    fn subscribe(&mut self, index: usize, network: &Network, truth: &mut GroundTruth) {
        let now = network.now;
        let topics = self.applications[index].checker.topics;
        let start = self.applications[index].subscribe(network, truth);
        self.applications[index].source = if self.is_sidecar {
            match self.open_subscription(topics, start, now) {
                Ok(subscription) => Source::Requested { subscription: Box::new(subscription) },
                Err(Refused) => Source::Away { returns_at: now + RETRY_MS },
            }
        } else {
            Source::Library { feed: self.upstream.open_feed(&parse_topics(topics), start, self.clock.at(now), now) }
        };
    }

    fn open_subscription(
        &mut self,
        topics: &[&str],
        start: Start,
        now: u64,
    ) -> Result<Subscription<SharedFeed>, Refused> {
        self.subscriptions += 1;
        let interest = Interest::new(parse_topics(topics), Topics::from_iter([TopicFilter::all()]), u64::MAX);
        let feeds = &mut self.upstream.at(self.clock, now);
        Subscription::open(self.subscriptions, interest, start, feeds, self.clock.at(now))
    }

    /// Answers the request of an application once a daemon has accepted its feed, or has failed to for long enough.
    fn answer_if_due(&mut self, index: usize, network: &Network, truth: &mut GroundTruth) {
        let now = network.now;
        let time = self.clock.at(now);
        let application = &mut self.applications[index];
        let Source::Requested { subscription } = &mut application.source else { return };
        if now < application.subscribed_at + ADMISSION_MS {
            // The newest feed covers its topics, unless that has lost all its readers.
            let _ = subscription.leave_retired_feed(&mut self.upstream.at(self.clock, now), time);
        }
        let number = subscription.feed().number;
        // A feed that has given up its session had been accepted.
        let feed = self.upstream.feeds.get(&number);
        let is_accepted = feed.is_none_or(|feed| feed.has_started);
        if !is_accepted && (now < application.subscribed_at + ADMISSION_MS || !self.upstream.is_delayed(number)) {
            return;
        }
        if !is_accepted {
            subscription.handle_delay(&mut self.upstream.at(self.clock, now), time).unwrap();
        }
        // While sessions are short, it may have joined an older live feed in place of a replay.
        let up_to_date_at = match self.upstream.feeds.get(&subscription.feed().number) {
            Some(feed) if subscription.feed().is_live() && feed.has_started => feed.up_to_date_at(now),
            _ => application.subscribed_at.saturating_sub(SHARED_REPLAY_MS),
        };
        subscription.settle(time);

        let position = subscription.position();
        let doubt = subscription.doubt();
        application.handle_answer();
        self.hear(index, network);
        let application = &mut self.applications[index];
        if !application.has_begun() {
            application.begin(&position, up_to_date_at.min(application.subscribed_at), network, truth);
        }
        application.handle_doubt(doubt, network, truth);
    }

    /// Tells the checker of an application which daemon serves it.
    fn hear(&mut self, index: usize, network: &Network) {
        let application = &mut self.applications[index];
        let Some(number) = application.feed() else { return };
        if application.last_feed.replace(number) != Some(number)
            && let Source::Sidecar { subscription } = &application.source
        {
            trace!(network, "{} reads feed {number} at {:?}", application.checker.name, subscription.position());
        }
        if let Some(feed) = self.upstream.feeds.get(&number) {
            application.checker.hear(&feed.connection, network.now);
        }
    }

    /// Lets an application that uses the library read all that its feed has.
    fn read_own_feed(&mut self, index: usize, number: usize, network: &mut Network, truth: &mut GroundTruth) {
        let time = self.clock.at(network.now);
        let application = &mut self.applications[index];
        let feed = self.upstream.feeds.get_mut(&number).unwrap();
        if application.pause.lasts(network.now) {
            feed.pause(network.now);
            return;
        }
        while let Some(input) = feed.poll_input(network.now) {
            feed.handle(input, self.clock, network);
            application.checker.hear(&feed.connection, network.now);
            if feed.has_started && !application.has_begun() {
                // The answer may have waited for the end of a pause.
                application.begin(&feed.subscription.position(time), feed.requested_at, network, truth);
            }
            while let Some(item) = feed.poll_item(time) {
                application.handle_item(item, network, truth);
                if let Some(plan) = application.due_leave() {
                    self.leave(index, plan.away_ms, network, truth);
                    return;
                }
            }
            application.handle_doubt(feed.subscription.doubt(), network, truth);
            application.handle_position(&feed.subscription.position(time), truth);
        }
    }

    /// Lets an application of a sidecar read all that its subscription has.
    fn read_shared_feeds(&mut self, index: usize, network: &mut Network, truth: &mut GroundTruth) {
        let now = network.now;
        while let application = &mut self.applications[index]
            && let Source::Sidecar { subscription } = &mut application.source
            && !application.pause.lasts(now)
        {
            let next =
                subscription.poll_next(&mut self.upstream.at(self.clock, now), Waker::noop(), self.clock.at(now));
            let doubt = subscription.doubt();
            let position = subscription.position();
            self.hear(index, network);
            let application = &mut self.applications[index];
            match next {
                Poll::Ready(Ok(Next::Item(item))) => application.handle_item(item, network, truth),
                Poll::Ready(Ok(Next::Doubt)) => application.handle_doubt(doubt, network, truth),
                Poll::Ready(Err(Refused)) => panic!("{now}: the subscription of {} ends", application.checker.name),
                Poll::Pending => {
                    assert_eq!(
                        application.cause(),
                        doubt.map(|doubt| doubt.cause),
                        "{now}: a change of doubt is untold"
                    );
                    application.handle_caught_up(network, truth);
                    application.handle_position(&position, truth);
                    return;
                }
            }
            if let Some(plan) = application.due_leave() {
                self.leave(index, plan.away_ms, network, truth);
            }
        }
    }

    fn read_as_resident(&mut self, now: u64) {
        let Some(resident) = &mut self.resident else { return };
        let feeds = &mut self.upstream.at(self.clock, now);
        while resident.poll_next(feeds, Waker::noop(), self.clock.at(now)).is_ready() {}
    }
}
