//! The shell around a [`Follower`], as in the client library.

use super::clock::Clock;
use super::connection::{Connection, Notice, Settings};
use super::ledger::Serial;
use super::network::{Input, Network};
use super::publisher::serial_of;
use crate::record::VERSION;
use crate::subscriber::{Buffer, Event, Follower, InvalidEvent, Item, Start};
use crate::time::Time;

/// A feed that wants another daemon has tried its present one for at least this long.
const MIN_STAY_MS: u64 = 2_000;
const BUFFER_BYTES: usize = 64 * 1024;

pub(super) struct Feed {
    pub(super) connection: Connection,
    pub(super) follower: Follower,
    /// Only the feeds of a sidecar have one.
    pub(super) buffer: Option<Buffer<Serial>>,
    /// Whether any daemon has accepted the subscription.
    pub(super) has_started: bool,
    /// When it last heard from a daemon while it was current, or else when it was opened for new messages.
    pub(super) current_at: u64,
}

impl Feed {
    pub(super) fn new(settings: Settings, number: usize, topics: &[&str], start: Start, time: Time) -> Self {
        let topics = topics.iter().map(|topic| topic.parse().unwrap()).collect();
        let follower = Follower::new(settings.tenant, topics, start, time);
        Self {
            connection: Connection::new(settings, number),
            follower,
            buffer: None,
            has_started: false,
            current_at: 0,
        }
    }

    pub(super) fn add_buffer(&mut self, time: Time) {
        self.buffer = Some(Buffer::new(self.follower.position(time), self.follower.doubt().unwrap(), BUFFER_BYTES));
    }

    /// When it last was up to date with a daemon.
    pub(super) fn connected_at(&self, now: u64) -> u64 {
        if self.follower.doubt().is_none() { now } else { self.current_at }
    }

    fn leaves_at(&self) -> Option<u64> {
        let may_leave = self.connection.addresses.len() > 1 && self.connection.daemon().is_some();
        (may_leave && self.follower.wants_another_daemon()).then_some(self.connection.started_at + MIN_STAY_MS)
    }

    pub(super) fn poll_timeout(&self, clock: Clock) -> Option<u64> {
        let follower = self.follower.poll_timeout().map(|at| clock.when(at));
        [follower, self.leaves_at(), self.connection.poll_timeout(true)].into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, clock: Clock, network: &mut Network) {
        let time = clock.at(network.now);
        if matches!(input, Input::Timeout) {
            self.follower.handle_timeout(time);
            if self.leaves_at().is_some_and(|at| at <= network.now) {
                self.connection.leave(network);
                self.follower.handle_disconnected(time);
            }
        }
        let is_frame = matches!(input, Input::Frame(..));
        if is_frame && self.follower.doubt().is_none() {
            self.current_at = network.now;
        }
        match self.connection.handle(input, true, network) {
            Some(Notice::Established(daemon)) => {
                self.connection.start(self.follower.request(Some(daemon), VERSION, time), network);
            }
            Some(Notice::Started(payload)) => {
                self.follower.handle_answer(payload, time).unwrap();
                match (&mut self.buffer, std::mem::replace(&mut self.has_started, true)) {
                    (Some(buffer), true) => buffer.handle_resumption(time.unix_ms),
                    (Some(buffer), false) => buffer.handle_start(time.unix_ms),
                    (None, _) => {}
                }
            }
            Some(Notice::Frame(frame)) => {
                if let Err(invalid) = self.follower.handle_event(frame.payload, time) {
                    assert_eq!(invalid, InvalidEvent::Stale);
                    self.connection.close(network);
                    self.follower.handle_disconnected(time);
                }
            }
            Some(Notice::Pong(sent)) => self.follower.handle_pong(clock.at(sent).now, time),
            Some(Notice::Lost | Notice::Finished(_)) => self.follower.handle_disconnected(time),
            None if is_frame => self.follower.handle_activity(time),
            None => {}
        }
    }

    /// The next message or gap. The buffer gets it too, and whatever else has changed.
    pub(super) fn poll_item(&mut self, time: Time) -> Option<Item<Serial>> {
        let item = self.follower.poll_event(time).map(|event| match event {
            Event::Gap { missed, topic } => Item::Gap { missed, topic },
            Event::Message(message) => Item::Message {
                publisher: message.envelope.publisher,
                topic: message.envelope.topic.clone(),
                number: message.envelope.number,
                serial: message.serial,
                body: serial_of(&message.payload),
            },
        });
        if let Some(buffer) = &mut self.buffer {
            let position = self.follower.position(time);
            let doubt = self.follower.doubt();
            buffer.advance(item.clone().map(|item| (item, 0)), position, doubt, time.unix_ms);
        }
        item
    }
}
