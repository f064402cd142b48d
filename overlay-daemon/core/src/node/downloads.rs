//! Backpressure for the clients that read objects.
//!
//! A reader asks for up to 1 MiB of pieces at once, and the engine of objects sends whatever it is asked for. A hundred
//! slow readers would so fill the memory budget, and refusing them would make reads fail before writes (I-6).
//!
//! So requests for pieces wait here, and reach the engine only when there is memory for the answer. Readers share a part
//! of the memory that is free below the shed threshold. When that is short, they take turns with one piece each.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use super::context::Context;
use super::events::SessionId;
use crate::object::{ObjectName, ObjectRecord, PIECE_BYTES, WINDOW_PIECES};
use crate::status::{Rejection, Status};
use crate::transfer::{Event, StreamId, to_ranges};

const BEYOND_WINDOW: Rejection = Rejection::new(Status::BadRequest, "a reader may wait for at most 16 pieces");

/// What a piece may take of the budget: while it is sent, TLS has an encrypted copy.
const PIECE_COST: u64 = 2 * PIECE_BYTES;
/// A session with this many unsent bytes gets no further pieces.
const MAX_UNSENT_BYTES: u64 = WINDOW_PIECES as u64 * PIECE_BYTES;

/// The stream of one reader.
#[derive(Debug)]
struct Download {
    name: ObjectName,
    /// The pieces that the client has asked for, and of which the engine does not know yet.
    wanted: VecDeque<u32>,
    /// How many pieces the engine was asked for, and has not sent.
    requested: u32,
    /// The round in which the engine was last asked.
    served_in: u64,
}

/// How many bytes all readers together may take.
struct Allowance {
    /// Up to here, a reader gets its whole window.
    read_ahead: u64,
    /// Up to here, a reader that has received everything gets one more piece.
    single_pieces: u64,
}

impl Allowance {
    /// `other_bytes` is what is used of `limit` apart from readers.
    fn new(limit: u64, other_bytes: u64, shed_at_percent: u8) -> Self {
        let below_shedding = (limit / 100 * u64::from(shed_at_percent)).saturating_sub(other_bytes);
        let while_shedding = (limit / 16).min(limit.saturating_sub(other_bytes));
        Self { read_ahead: below_shedding / 2, single_pieces: (below_shedding / 4 * 3).max(while_shedding) }
    }
}

/// The open streams that read an object. The engine bounds their number.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    streams: BTreeMap<StreamId, Download>,
    round: u64,
}

impl Downloads {
    pub(super) fn open(&mut self, stream: StreamId, name: ObjectName) {
        self.streams.insert(stream, Download { name, wanted: VecDeque::new(), requested: 0, served_in: 0 });
    }

    pub(super) fn close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(super) fn is_reading(&self, stream: StreamId, name: ObjectName) -> bool {
        self.streams.get(&stream).is_some_and(|download| download.name == name)
    }

    /// Queues the pieces that a client asks for.
    pub(super) fn handle_read(&mut self, stream: StreamId, ranges: Vec<Range<u32>>) -> Result<(), Rejection> {
        let Some(download) = self.streams.get_mut(&stream) else { return Ok(()) };
        for index in ranges.into_iter().flatten() {
            if download.wanted.len() >= WINDOW_PIECES as usize {
                return Err(BEYOND_WINDOW);
            }
            download.wanted.push_back(index);
        }
        Ok(())
    }

    /// The engine has sent a record on a stream. After a reader's offer, each of its records is a piece.
    pub(super) fn handle_sent(&mut self, stream: StreamId) {
        if let Some(download) = self.streams.get_mut(&stream) {
            download.requested = download.requested.saturating_sub(1);
        }
    }

    /// The requests for pieces for which there is memory now.
    pub(super) fn poll_reads(&mut self, cx: &Context) -> Vec<Event> {
        if self.streams.values().all(|download| download.wanted.is_empty()) {
            return Vec::new();
        }
        let sessions: BTreeSet<SessionId> = self.streams.keys().map(|stream| SessionId(stream.session)).collect();
        let unsent: u64 = sessions.into_iter().map(|id| cx.sessions.unsent_bytes(id)).sum();
        let requested: u64 = self.streams.values().map(|download| u64::from(download.requested)).sum();
        let mut taken = unsent + requested * PIECE_COST;
        let other_bytes = cx.sessions.memory_used().saturating_sub(unsent);
        let allowance = Allowance::new(cx.sessions.memory_limit(), other_bytes, cx.config.readiness.shed_at_percent);

        // The reader that has waited longest goes first.
        self.round += 1;
        let mut waiting: Vec<_> = self.streams.iter_mut().filter(|(_, download)| !download.wanted.is_empty()).collect();
        waiting.sort_by_key(|(_, download)| download.served_in);
        let mut reads = Vec::new();
        for (stream, download) in waiting {
            let own_unsent = cx.sessions.unsent_bytes(SessionId(stream.session));
            let mut pieces = Vec::new();
            while download.requested < WINDOW_PIECES && own_unsent < MAX_UNSENT_BYTES {
                let has_received_all = download.requested == 0 && own_unsent < PIECE_BYTES;
                let allowed = if has_received_all { allowance.single_pieces } else { allowance.read_ahead };
                if taken + PIECE_COST > allowed {
                    break;
                }
                let Some(index) = download.wanted.pop_front() else { break };
                pieces.push(index);
                download.requested += 1;
                taken += PIECE_COST;
            }
            if !pieces.is_empty() {
                download.served_in = self.round;
                let read = ObjectRecord::Read(download.name, to_ranges(pieces));
                reads.push(Event::Record(*stream, read.encode()));
            }
        }
        reads
    }
}
