//! A publisher on one topic. It repeats what got no answer, at another daemon if need be, and counts only 200 as
//! accepted.

use std::collections::VecDeque;

use bytes::Bytes;

use super::connection::{Connection, Notice};
use super::ledger::{Ledger, Serial};
use super::network::{Host, Input, Network};
use crate::control::{LastMessage, Operation, json};
use crate::frame::CHUNK_BYTES;
use crate::message::{MessageId, PublisherNonce};
use crate::record::{Publish, split_chunks};

pub(super) const SMALL: usize = 16;
/// The size of a message that travels in chunks.
pub(super) const LARGE: usize = CHUNK_BYTES + 1_000;
const WINDOW: usize = 8;
/// Without an answer for this long, a publisher leaves its daemon.
const SILENCE_MS: u64 = 5_000;
/// After this time, it gives up its messages, and goes on as a new publisher.
const GIVE_UP_MS: u64 = 10_000;

/// What a publisher does by itself.
#[derive(Clone, Copy)]
pub(super) struct Habit {
    /// The mean time between two messages.
    pub(super) every_ms: u64,
    /// One message in this many is larger than [`SMALL`].
    pub(super) large_one_in: u64,
    /// Whether it is a new publisher after each message, so that no later message reveals a loss.
    pub(super) sends_once: bool,
}

pub(super) struct Publisher {
    pub(super) connection: Connection,
    /// Its habit, and when its next message is due.
    pub(super) habit: Option<(Habit, u64)>,
    topic: &'static str,
    nonce: u64,
    last: Option<LastMessage>,
    /// Messages without an answer, oldest first, each with its size and deadline.
    queue: VecDeque<(Serial, usize, u64)>,
    /// How many of them were sent in this session.
    in_flight: usize,
    waiting_since: u64,
    last_daemon: Option<Host>,
}

impl Publisher {
    pub(super) fn new(connection: Connection, topic: &'static str, network: &mut Network) -> Self {
        let nonce = network.random.within(0..u64::MAX);
        let queue = VecDeque::new();
        Self {
            connection,
            habit: None,
            topic,
            nonce,
            last: None,
            queue,
            in_flight: 0,
            waiting_since: 0,
            last_daemon: None,
        }
    }

    pub(super) fn publish(&mut self, size: usize, network: &Network, ledger: &mut Ledger) -> Serial {
        let serial = ledger.add(self.topic, self.nonce, size);
        self.queue.push_back((serial, size, network.now + GIVE_UP_MS));
        serial
    }

    pub(super) fn move_to(&mut self, daemon: Host, network: &mut Network) {
        self.connection.move_to(daemon, network);
        self.in_flight = 0;
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let silence = (self.in_flight > 0).then_some(self.waiting_since + SILENCE_MS);
        let give_up = self.queue.front().map(|(.., deadline)| *deadline);
        let session = self.connection.poll_timeout(!self.queue.is_empty());
        [silence, give_up, session, self.habit.map(|(_, at)| at)].into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, ledger: &mut Ledger) {
        self.handle_timeout(network, ledger);
        match self.connection.handle(input, !self.queue.is_empty(), network) {
            Some(Notice::Established(_)) => {
                let topic = self.topic.parse().unwrap();
                let nonce = Some(PublisherNonce(self.nonce.into()));
                self.connection.start(json(&Operation::Publish { topic, nonce, after: self.last }), network);
            }
            Some(Notice::Frame(frame)) => {
                assert_eq!(frame.code, 200);
                self.handle_accepted(MessageId(frame.payload[..].try_into().unwrap()), network, ledger);
            }
            Some(Notice::Lost) => self.in_flight = 0,
            Some(Notice::Started(_) | Notice::Pong(_) | Notice::Finished(_)) | None => {}
        }
        self.transmit(network, ledger);
    }

    fn handle_timeout(&mut self, network: &mut Network, ledger: &mut Ledger) {
        let now = network.now;
        if self.in_flight > 0 && self.waiting_since + SILENCE_MS <= now {
            self.connection.leave(network);
            self.in_flight = 0;
        }
        if self.queue.front().is_some_and(|(.., deadline)| *deadline <= now) {
            self.begin_anew(network);
        }
        if let Some((habit, _)) = self.habit.filter(|(_, at)| *at <= now) {
            self.habit = Some((habit, now + network.random.within(1..2 * habit.every_ms)));
            let is_large = network.random.one_in(habit.large_one_in);
            let size = if is_large { network.random.pick(&[5_000, 30_000, LARGE]) } else { SMALL };
            self.publish(size, network, ledger);
        }
    }

    fn handle_accepted(&mut self, id: MessageId, network: &mut Network, ledger: &mut Ledger) {
        let (serial, ..) = self.queue.pop_front().unwrap();
        trace!(network, "message {serial} on {} is accepted by daemon {:?}", self.topic, self.last_daemon);
        ledger.handle_accepted(serial, id, network.now);
        self.last = Some(LastMessage { number: self.last.map_or(1, |last| last.number + 1), id });
        (self.in_flight, self.waiting_since) = (self.in_flight - 1, network.now);
        if self.queue.is_empty() && self.habit.is_some_and(|(habit, _)| habit.sends_once) {
            self.begin_anew(network);
        }
    }

    fn begin_anew(&mut self, network: &mut Network) {
        self.connection.close(network);
        self.queue.clear();
        (self.nonce, self.last) = (network.random.within(0..u64::MAX), None);
        (self.in_flight, self.last_daemon) = (0, None);
    }

    fn transmit(&mut self, network: &mut Network, ledger: &mut Ledger) {
        let Some(daemon) = self.connection.daemon() else { return };
        while let Some((serial, size, _)) = self.queue.get(self.in_flight).copied().filter(|_| self.in_flight < WINDOW)
        {
            if let Some(from) = self.last_daemon.replace(daemon).filter(|from| *from != daemon) {
                ledger.handle_move(self.nonce, self.topic, from, daemon, network.now);
            }
            if self.in_flight == 0 {
                self.waiting_since = network.now;
            }
            self.in_flight += 1;
            ledger.handle_sent(serial, network.now);
            let number = self.last.map_or(0, |last| last.number) + self.in_flight as u64;
            records(serial, size, number).iter().for_each(|record| self.connection.send(record.encode(), network));
        }
    }
}

/// The records of a message. Its payload begins with its serial.
fn records(serial: Serial, size: usize, number: u64) -> Vec<Publish> {
    let mut payload = vec![0; size];
    payload[..8].copy_from_slice(&(serial as u64).to_be_bytes());
    let payload = Bytes::from(payload);
    let headers = Bytes::new();
    if size <= CHUNK_BYTES {
        return vec![Publish::Message { number, headers, payload }];
    }
    let hash = blake3::hash(&payload).into();
    let begin = Publish::Begin { number, headers, size: size as u32, hash };
    std::iter::once(begin).chain(split_chunks(&payload, hash).map(Publish::Chunk)).collect()
}

pub(super) fn serial_of(payload: &[u8]) -> Serial {
    u64::from_be_bytes(payload[..8].try_into().unwrap()) as Serial
}
