//! The real [`overlay_protocol::client::feeds`] decides which application of a sidecar reads which feed. It leaves the
//! sessions to its shell. This module is that shell, as the sidecar's `feed/upstream.rs` is with tasks.

use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use overlay_protocol::client::feeds::{self, End, FeedRequest, ReplayTurn, SharedBuffer, Topics};
use overlay_protocol::client::subscriber::{JoinPoint, Position, Start, TableSizes};
use overlay_protocol::time::Time;
use overlay_shared_state::ByteCounter;

use super::clock::Clock;
use super::connection::{Connection, Settings};
use super::feed::{Change, Feed, subscription};
use super::ground_truth::MessageIndex;
use super::network::{Input, Network};
use super::tables::Tables;

/// All sessions for live feeds are in use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused;

/// What the applications hold of a feed.
pub(super) struct SharedFeed {
    pub(super) number: usize,
    topics: Topics,
    replay_from: Option<Position>,
    buffer: Mutex<SharedBuffer<MessageIndex, Refused>>,
    is_retired: AtomicBool,
}

impl feeds::Feed for SharedFeed {
    type Body = MessageIndex;
    type Error = Refused;

    fn topics(&self) -> &Topics {
        &self.topics
    }

    fn replay_from(&self) -> Option<&Position> {
        self.replay_from.as_ref()
    }

    fn buffer(&self) -> impl DerefMut<Target = SharedBuffer<MessageIndex, Refused>> {
        self.buffer.lock().unwrap()
    }

    /// [`Upstream::poll_input`] looks for demand after each input.
    fn handle_demand(&self) {}

    fn handle_retirement(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }
}

/// What the sidecar's task for a feed knows.
struct Receiver {
    shared: Weak<SharedFeed>,
    is_live: bool,
    start: Start,
    opened_at: Time,
    /// None while it waits for a session.
    turn: Option<ReplayTurn>,
    /// Whether its first attempt has failed, or could not be made at once.
    is_delayed: bool,
}

/// The feeds of a process. One that uses the library has no receivers.
pub(super) struct Upstream {
    pub(super) settings: Settings,
    pub(super) feeds: BTreeMap<usize, Feed>,
    receivers: BTreeMap<usize, Receiver>,
    /// When a replay last gave its session to one that waited.
    pub(super) turn_ended_at: Option<u64>,
    tables: Tables,
    next_number: usize,
}

impl Upstream {
    pub(super) fn new(settings: Settings, tables: Tables) -> Self {
        Self {
            settings,
            feeds: BTreeMap::new(),
            receivers: BTreeMap::new(),
            turn_ended_at: None,
            tables,
            next_number: 0,
        }
    }

    /// Opens a feed that is not shared, and returns its number.
    pub(super) fn open_feed(&mut self, topics: &Topics, start: Start, time: Time, now: u64) -> usize {
        let number = self.next_number;
        self.next_number += 1;
        let topics = topics.iter().cloned().collect();
        let subscription = subscription(&self.settings, topics, start, self.tables.subscriber, time);
        self.feeds.insert(number, Feed::new(Connection::new(self.settings.clone(), number), subscription, now));
        number
    }

    /// Its shared feeds at one moment.
    pub(super) fn at(&mut self, clock: Clock, now: u64) -> SharedFeeds<'_> {
        SharedFeeds { upstream: self, time: clock.at(now), now }
    }

    pub(super) fn is_delayed(&self, number: usize) -> bool {
        self.receivers[&number].is_delayed
    }

    /// Whether a replay waits for a session.
    pub(super) fn lacks_sessions(&self) -> bool {
        self.receivers.values().any(|receiver| receiver.turn.is_none())
    }

    fn has_free_session(&self, is_live: bool) -> bool {
        let holds_one = |receiver: &&Receiver| receiver.is_live == is_live && receiver.turn.is_some();
        self.receivers.values().filter(holds_one).count() < self.tables.subscriber.sessions
    }

    pub(super) fn poll_timeout(&self, clock: Clock) -> Option<u64> {
        let feeds = self.feeds.values().filter_map(|feed| feed.poll_timeout(clock));
        let turn_end = if self.lacks_sessions() { self.first_turn_end(clock) } else { None };
        feeds.chain(turn_end.map(|(at, _)| at)).min()
    }

    /// When the turn of a replay ends next, and the number of that replay.
    fn first_turn_end(&self, clock: Clock) -> Option<(u64, usize)> {
        let replays = self.receivers.iter().filter(|(_, receiver)| !receiver.is_live);
        replays.filter_map(|(number, receiver)| Some((clock.when(receiver.turn.as_ref()?.ends_at()?), *number))).min()
    }

    pub(super) fn push_input(&mut self, input: Input, network: &mut Network) {
        if let Some(feed) = self.feeds.values_mut().find(|feed| feed.connection.owns(&input)) {
            feed.push_input(input);
        } else if let Input::Connected { socket, .. } = input {
            // The feed that dialed has been closed meanwhile.
            network.close(socket);
        } else if let Input::Timeout = input {
            for feed in self.feeds.values_mut() {
                feed.push_input(Input::Timeout);
            }
        }
    }

    pub(super) fn close_feed(&mut self, number: usize, network: &mut Network) {
        self.receivers.remove(&number);
        self.feeds.remove(&number).unwrap().close(network);
    }

    /// Takes one step for the shared feeds. Returns whether their readers may have something new.
    pub(super) fn step(&mut self, clock: Clock, network: &mut Network) -> bool {
        self.close_unused(network);
        self.grant_sessions();
        if let Some((number, input)) = self.poll_input(clock, network.now) {
            self.receive(number, input, clock, network);
            return true;
        }
        let turn_end = self.first_turn_end(clock).filter(|(at, _)| *at <= network.now && self.lacks_sessions());
        let Some((_, number)) = turn_end else { return false };
        trace!(network, "feed {}.{number} gives up its session", self.settings.host);
        self.turn_ended_at = Some(network.now);
        self.shared(number).buffer.lock().unwrap().close(End::Evicted);
        self.close_feed(number, network);
        true
    }

    fn shared(&self, number: usize) -> Arc<SharedFeed> {
        self.receivers[&number].shared.upgrade().unwrap()
    }

    fn close_unused(&mut self, network: &mut Network) {
        let is_unused =
            |shared: &Weak<SharedFeed>| shared.upgrade().is_none_or(|it| it.is_retired.load(Ordering::Relaxed));
        while let Some((&number, _)) = self.receivers.iter().find(|(_, receiver)| is_unused(&receiver.shared)) {
            self.close_feed(number, network);
        }
    }

    fn grant_sessions(&mut self) {
        let is_live = false;
        while self.lacks_sessions() && self.has_free_session(is_live) {
            let oldest = self.receivers.values_mut().find(|receiver| receiver.turn.is_none()).unwrap();
            oldest.turn = Some(ReplayTurn::default());
        }
    }

    /// The next input of a feed that is polled. Once it is accepted, a replay is polled only while a reader waits.
    fn poll_input(&mut self, clock: Clock, now: u64) -> Option<(usize, Input)> {
        for (number, receiver) in &mut self.receivers {
            let feed = self.feeds.get_mut(number).unwrap();
            let Some(turn) = &mut receiver.turn else {
                feed.pause(now);
                continue;
            };
            let has_demand = || receiver.shared.upgrade().unwrap().buffer.lock().unwrap().has_demand();
            if receiver.is_live || !feed.has_started || has_demand() {
                turn.handle_demand();
                if let Some(input) = feed.poll_input(now) {
                    return Some((*number, input));
                }
            } else {
                turn.handle_unread(clock.at(now).now);
                feed.pause(now);
            }
        }
        None
    }

    /// Gives a feed an input, and moves all that comes of it into its buffer.
    fn receive(&mut self, number: usize, input: Input, clock: Clock, network: &mut Network) {
        let time = clock.at(network.now);
        let change = self.feeds.get_mut(&number).unwrap().handle(input, clock, network);
        let shared = self.shared(number);
        if !self.feeds[&number].has_started {
            if change == Some(Change::Failed) {
                self.delay(&shared, time);
            }
            return;
        }

        let feed = self.feeds.get_mut(&number).unwrap();
        let receiver = self.receivers.get_mut(&number).unwrap();
        let mut buffer = shared.buffer.lock().unwrap();
        match change {
            Some(Change::Started) if receiver.is_live => buffer.handle_start(time),
            Some(Change::Resumed | Change::Failed) => buffer.handle_resumption(time),
            Some(Change::Started) | None => {}
        }
        loop {
            let item = feed.poll_item(time).or_else(|| feed.poll_repeat());
            let is_last = item.is_none();
            let subscription = &feed.subscription;
            let body_bytes = 0;
            buffer.set_current_until(subscription.current_until_unix_ms(time), time);
            buffer.events.set_daemon(subscription.counting_daemon());
            buffer.advance(
                item.map(|item| (item, body_bytes)),
                subscription.position(time),
                subscription.doubt(),
                time,
            );
            if is_last {
                break;
            }
        }
        if let Some(turn) = &mut receiver.turn
            && feed.subscription.counting_daemon().is_some()
        {
            turn.handle_caught_up(time.now);
        }
    }

    /// The applications of a feed may now get their answers, so the start of a replay must not move any more.
    fn delay(&mut self, shared: &SharedFeed, time: Time) {
        let receiver = self.receivers.get_mut(&shared.number).unwrap();
        receiver.is_delayed = true;
        if receiver.is_live {
            return;
        }
        let topics = shared.topics.iter().cloned().collect();
        let start = receiver.start.postponed(receiver.opened_at, time);
        self.feeds.get_mut(&shared.number).unwrap().subscription =
            subscription(&self.settings, topics, start, self.tables.subscriber, time);
    }
}

/// The feeds of a sidecar at one moment. All its applications have the same token.
pub(super) struct SharedFeeds<'a> {
    upstream: &'a mut Upstream,
    time: Time,
    now: u64,
}

impl feeds::FeedProvider for SharedFeeds<'_> {
    type Feed = SharedFeed;

    fn sizes(&self) -> TableSizes {
        self.upstream.tables.subscriber
    }

    fn shared(&self) -> Vec<Arc<SharedFeed>> {
        self.upstream.receivers.values().filter_map(|receiver| receiver.shared.upgrade()).collect()
    }

    fn open(&mut self, request: FeedRequest) -> Result<(Arc<SharedFeed>, JoinPoint), Refused> {
        let FeedRequest { topics, start, doubt, .. } = request;
        let upstream = &mut *self.upstream;
        let is_live = start == Start::Now;
        let has_session = upstream.has_free_session(is_live);
        if is_live && !has_session {
            return Err(Refused);
        }
        let position = start.position(self.time.unix_ms);
        let buffer = SharedBuffer::new(&start, doubt, upstream.tables.buffer_bytes, &ByteCounter::default(), self.time);
        let point = buffer.events.seek_head();
        let number = upstream.open_feed(&topics, start.clone(), self.time, self.now);
        let replay_from = (!is_live).then_some(position);
        let shared =
            Arc::new(SharedFeed { number, topics, replay_from, buffer: Mutex::new(buffer), is_retired: false.into() });
        let turn = has_session.then(ReplayTurn::default);
        upstream.receivers.insert(
            number,
            Receiver { shared: Arc::downgrade(&shared), is_live, start, opened_at: self.time, turn, is_delayed: false },
        );
        if !has_session {
            upstream.delay(&shared, self.time);
        }
        Ok((shared, point))
    }
}
