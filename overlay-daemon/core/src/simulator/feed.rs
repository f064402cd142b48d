//! A [`SubscriptionState`] decides what a subscription delivers, but has no session. A feed gives it one, as the client
//! library's `driver.rs` does, and replaces that session when it ends or its daemon is of no use.

use super::clock::Clock;
use super::connection::{Connection, Notice, Settings};
use super::ground_truth::MessageIndex;
use super::network::{Input, Network};
use super::publish_queue::index_of;
use crate::record::VERSION;
use crate::subscriber::{Buffer, Event, InvalidEvent, Item, Start, SubscriptionState};
use crate::time::Time;

/// A feed stays with a daemon for at least this long before it tries another.
const MIN_STAY_MS: u64 = 2_000;
const BUFFER_BYTES: usize = 64 * 1024;
/// Unlike a publisher, a feed needs a session at all times.
const WANTS_SESSION: bool = true;

/// One subscription at the mesh.
pub(super) struct Feed {
    pub(super) connection: Connection,
    pub(super) subscription: SubscriptionState,
    /// What the applications of a sidecar read. Other feeds have none.
    buffer: Option<Buffer<MessageIndex>>,
    /// Whether any daemon has accepted the subscription.
    pub(super) has_started: bool,
    /// When it last heard from a daemon while it was current. At first, it is when the feed was opened for new
    /// messages.
    pub(super) last_current_at: u64,
}

impl Feed {
    pub(super) fn new(settings: Settings, number: usize, topics: &[&str], start: Start, time: Time) -> Self {
        let topics = topics.iter().map(|topic| topic.parse().unwrap()).collect();
        let subscription = SubscriptionState::new(settings.tenant, topics, start, time);
        let connection = Connection::new(settings, number);
        Self { connection, subscription, buffer: None, has_started: false, last_current_at: 0 }
    }

    /// Makes it the feed of a sidecar.
    pub(super) fn add_buffer(&mut self, time: Time) {
        self.buffer =
            Some(Buffer::new(self.subscription.position(time), self.subscription.doubt().unwrap(), BUFFER_BYTES));
    }

    /// The buffer of a sidecar's feed.
    pub(super) fn buffer(&self) -> &Buffer<MessageIndex> {
        self.buffer.as_ref().unwrap()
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
        let subscription = self.subscription.poll_timeout().map(|at| clock.when(at));
        [subscription, self.leaves_at(), self.connection.poll_timeout(WANTS_SESSION)].into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, clock: Clock, network: &mut Network) {
        let time = clock.at(network.now);
        if matches!(input, Input::Timeout) {
            self.handle_timeout(time, network);
        }
        let is_frame = matches!(input, Input::Frame { .. });
        if is_frame && self.is_current() {
            self.last_current_at = network.now;
        }
        match self.connection.handle(input, WANTS_SESSION, network) {
            Some(Notice::Established(daemon)) => {
                let request = self.subscription.request(Some(daemon), VERSION, time);
                self.connection.start_following(request, network);
            }
            Some(Notice::Started(payload)) => {
                self.subscription.handle_answer(payload, time).unwrap();
                self.handle_started(time);
            }
            Some(Notice::Frame(frame)) => {
                if let Err(invalid) = self.subscription.handle_event(frame.payload, time) {
                    assert_eq!(invalid, InvalidEvent::Stale);
                    self.connection.close(network);
                    self.subscription.handle_disconnected(time);
                }
            }
            Some(Notice::Pong(sent_at)) => self.subscription.handle_pong(clock.at(sent_at).now, time),
            Some(Notice::Lost | Notice::Finished(_)) => self.subscription.handle_disconnected(time),
            None if is_frame => self.subscription.handle_activity(time),
            None => {}
        }
    }

    fn handle_timeout(&mut self, time: Time, network: &mut Network) {
        self.subscription.handle_timeout(time);
        if self.leaves_at().is_some_and(|at| at <= network.now) {
            self.connection.leave(network);
            self.subscription.handle_disconnected(time);
        }
    }

    fn handle_started(&mut self, time: Time) {
        if let Some(buffer) = &mut self.buffer {
            if self.has_started {
                buffer.handle_resumption(time.unix_ms);
            } else {
                buffer.handle_start(time.unix_ms);
            }
        }
        self.has_started = true;
    }

    /// Takes the next message or gap from the subscription.
    pub(super) fn poll_item(&mut self, time: Time) -> Option<Item<MessageIndex>> {
        let item = match self.subscription.poll_event(time)? {
            Event::Gap { missed, topic } => Item::Gap { missed, topic },
            Event::Message(message) => Item::Message {
                publisher: message.envelope.publisher,
                topic: message.envelope.topic.clone(),
                number: message.envelope.number,
                serial: message.serial,
                body: index_of(&message.payload),
            },
        };
        Some(item)
    }

    /// Moves all that the subscription has into the buffer of a sidecar's feed: its items, its position and its state.
    pub(super) fn fill_buffer(&mut self, time: Time) {
        loop {
            let item = self.poll_item(time);
            let is_last = item.is_none();
            let position = self.subscription.position(time);
            let doubt = self.subscription.doubt();
            let buffer = self.buffer.as_mut().unwrap();
            let payload_bytes = 0;
            buffer.advance(item.map(|item| (item, payload_bytes)), position, doubt, time.unix_ms);
            if is_last {
                return;
            }
        }
    }
}
