//! A [`SubscriptionState`] decides what a subscription delivers, but has no session. A feed gives it one, as the client
//! library's `driver.rs` does, and replaces that session when it ends or its daemon is of no use.
//!
//! Like that driver, a feed does nothing while nobody polls it. Its inputs wait, and its timers don't fire.

use std::collections::VecDeque;

use overlay_protocol::client::subscriber::{Event, InvalidEvent, Item, Message, Start, SubscriptionState, TableSizes};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::record::VERSION;
use overlay_protocol::time::Time;

use super::clock::Clock;
use super::connection::{Connection, Notice, Settings};
use super::ground_truth::MessageIndex;
use super::network::{Host, Input, Network};
use super::receipt::index_of;

/// A feed stays with a daemon for at least this long before it tries another.
const MIN_STAY_MS: u64 = 2_000;
/// Unlike a publisher, a feed needs a session at all times.
const WANTS_SESSION: bool = true;

/// What an input has done to the session of a feed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// A daemon has accepted the subscription for the first time.
    Started,
    /// A daemon has accepted it again.
    Resumed,
    /// A dial has failed, or a session has ended.
    Failed,
}

/// One subscription at the mesh.
pub(super) struct Feed {
    pub(super) connection: Connection,
    pub(super) subscription: SubscriptionState,
    /// Whether any daemon has accepted the subscription.
    pub(super) has_started: bool,
    /// When it last sent its request.
    pub(super) requested_at: u64,
    /// When it last heard from a daemon while it was current, or else when it was opened.
    last_current_at: u64,
    inputs: VecDeque<Input>,
    /// Since when nobody has polled it.
    unpolled_since: Option<u64>,
}

pub(super) fn subscription(
    settings: &Settings,
    topics: Vec<TopicFilter>,
    start: Start,
    sizes: TableSizes,
    time: Time,
) -> SubscriptionState {
    SubscriptionState::new(settings.tenant, topics, start, time).with_sizes(sizes)
}

fn item_of(message: &Message, is_repeat: bool) -> Item<MessageIndex> {
    Item::Message {
        publisher: message.envelope.publisher,
        topic: message.envelope.topic.clone(),
        number: message.envelope.number,
        skips: message.envelope.skips(),
        serial: message.serial,
        is_repeat,
        body: index_of(&message.payload),
    }
}

impl Feed {
    pub(super) fn new(connection: Connection, subscription: SubscriptionState, now: u64) -> Self {
        let inputs = VecDeque::new();
        Self {
            connection,
            subscription,
            has_started: false,
            requested_at: now,
            last_current_at: now,
            inputs,
            unpolled_since: None,
        }
    }

    fn is_current(&self) -> bool {
        self.subscription.doubt().is_none()
    }

    /// When it was last up to date with a daemon.
    pub(super) fn up_to_date_at(&self, now: u64) -> u64 {
        if self.is_current() { now } else { self.last_current_at }
    }

    fn leaves_at(&self) -> Option<u64> {
        let can_leave = self.connection.addresses.len() > 1 && self.connection.daemon().is_some();
        (can_leave && self.subscription.wants_another_daemon()).then_some(self.connection.started_at + MIN_STAY_MS)
    }

    pub(super) fn poll_timeout(&self, clock: Clock) -> Option<u64> {
        if self.unpolled_since.is_some() {
            return None;
        }
        let subscription = self.subscription.poll_timeout().map(|at| clock.when(at));
        [subscription, self.leaves_at(), self.connection.poll_timeout(WANTS_SESSION)].into_iter().flatten().min()
    }

    /// Lets an input wait until the feed is polled.
    pub(super) fn push_input(&mut self, input: Input) {
        let is_missed_timeout = matches!(input, Input::Timeout) && self.unpolled_since.is_some();
        if !is_missed_timeout {
            self.inputs.push_back(input);
        }
    }

    /// Its user wants nothing for now.
    pub(super) fn pause(&mut self, now: u64) {
        self.unpolled_since.get_or_insert(now);
    }

    /// Its user wants more. Returns the next input for [`Self::handle`], if one waits.
    pub(super) fn poll_input(&mut self, now: u64) -> Option<Input> {
        if let Some(since) = self.unpolled_since.take() {
            self.subscription.handle_unpolled(now - since);
        }
        self.inputs.pop_front()
    }

    pub(super) fn handle(&mut self, input: Input, clock: Clock, network: &mut Network) -> Option<Change> {
        let time = clock.at(network.now);
        if matches!(input, Input::Timeout) {
            self.handle_timeout(time, network);
        }
        let is_frame = matches!(input, Input::Frame { .. });
        let has_dial_failed = matches!(input, Input::DialFailed { .. });
        if is_frame && self.is_current() {
            self.last_current_at = network.now;
        }
        let notice = self.connection.handle(input, WANTS_SESSION, network);
        if let Some(sent_at) = self.connection.pinged_at() {
            self.subscription.handle_ping(clock.at(sent_at).now);
        }
        match notice {
            Some(notice) => self.handle_notice(notice, clock, network),
            None if is_frame => {
                self.subscription.handle_activity(time);
                None
            }
            None => has_dial_failed.then_some(Change::Failed),
        }
    }

    fn handle_notice(&mut self, notice: Notice, clock: Clock, network: &mut Network) -> Option<Change> {
        let time = clock.at(network.now);
        match notice {
            Notice::Established(daemon) => {
                let request = self.subscription.request(Some(daemon), VERSION, time);
                self.requested_at = network.now;
                self.connection.start_following(request, network);
            }
            Notice::Started(payload) => {
                self.subscription.handle_answer(payload, time).unwrap();
                let had_started = std::mem::replace(&mut self.has_started, true);
                return Some(if had_started { Change::Resumed } else { Change::Started });
            }
            Notice::Frame(frame) => {
                if let Err(invalid) = self.subscription.handle_event(frame.payload, time) {
                    assert_eq!(invalid, InvalidEvent::Stale);
                    self.connection.close(network);
                    self.subscription.handle_disconnected(time);
                    return Some(Change::Failed);
                }
            }
            Notice::Pong(sent_at) => self.subscription.handle_pong(clock.at(sent_at).now, time),
            Notice::Lost | Notice::Finished(_) => {
                self.subscription.handle_disconnected(time);
                return Some(Change::Failed);
            }
        }
        None
    }

    fn handle_timeout(&mut self, time: Time, network: &mut Network) {
        self.subscription.handle_timeout(time);
        if self.leaves_at().is_some_and(|at| at <= network.now) {
            self.connection.leave(network);
            self.subscription.handle_disconnected(time);
        }
    }

    /// Takes the next message or gap from the subscription.
    pub(super) fn poll_item(&mut self, time: Time) -> Option<Item<MessageIndex>> {
        let item = match self.subscription.poll_event(time)? {
            Event::Gap { missed, topic } => Item::Gap { missed, topic },
            Event::Message(message) => item_of(&message, false),
        };
        Some(item)
    }

    /// Takes the message that [`Self::poll_item`] has left out, if any.
    pub(super) fn poll_repeat(&mut self) -> Option<Item<MessageIndex>> {
        self.subscription.take_repeat().map(|message| item_of(&message, true))
    }

    /// Ends its session. It tries this daemon first for its next.
    pub(super) fn move_to(&mut self, daemon: Host, time: Time, network: &mut Network) {
        self.connection.move_to(daemon, network);
        self.subscription.handle_disconnected(time);
    }

    pub(super) fn close(mut self, network: &mut Network) {
        self.connection.close(network);
        for input in self.inputs {
            if let Input::Connected { socket, .. } = input {
                network.close(socket);
            }
        }
    }
}
