//! Backpressure for the clients that read objects.
//!
//! A client reads an object in *pieces* of 64 KiB, and asks for up to 1 MiB at once. The object engine sends every
//! piece that it is asked for. A hundred slow readers would fill the memory budget that way, and refusing them would
//! make reads fail before writes (I-6).
//!
//! So requests for pieces wait here, and reach the engine only when there is memory for the answer. Readers share a
//! part of the free memory below the *shed threshold*, at which the daemon starts to reject writes. When memory is
//! short, readers take turns with one piece each. A *round* is one such distribution of the free memory.
//!
//! A download goes as follows:
//!
//! 1. The client opens a stream. The engine answers with an *offer*, which describes the object.
//! 2. The client sends `Read` records with the indexes of pieces. `handle_read` queues those indexes.
//! 3. Whenever the engine takes its events, `poll_reads` makes new `Read` records for as many pieces as fit in memory.
//! 4. The engine sends each piece, and `handle_sent` counts it. The piece is *unsent* until the session has written it.
//!
//! A reader's *window* is the 16 pieces that may be under way. A reader is *idle* if none is, and otherwise *busy*.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use overlay_protocol::object::{ObjectName, ObjectRecord, PIECE_BYTES, WINDOW_PIECES};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;

use crate::daemon::model::events::SessionId;
use crate::daemon::state::context::Context;
use crate::objects::{Event, StreamId, to_ranges};

/// The rejection for a client that asks for more than its window. This bounds `Download::wanted`.
const BEYOND_WINDOW: Rejection = Rejection::new(Status::BadRequest, "a reader may wait for at most 16 pieces");

/// The memory that a piece may take. While the piece is sent, TLS holds an encrypted copy.
const PIECE_COST: u64 = 2 * PIECE_BYTES;
/// While writes are shed, readers still get a sixteenth of the working memory.
const RESERVE_DIVISOR: u64 = 16;
/// A session with this many unsent bytes gets no further pieces.
const MAX_UNSENT_BYTES: u64 = WINDOW_PIECES as u64 * PIECE_BYTES;

#[derive(Debug)]
struct Download {
    name: ObjectName,
    /// The pieces that the client has asked for, and that were not yet requested from the engine.
    wanted: VecDeque<u32>,
    /// How many pieces the engine was asked for, and has not sent.
    requested: u32,
    /// The last round in which this reader was granted a piece.
    served_in: u64,
}

impl Download {
    /// Whether no piece is on its way to the client. `unsent_bytes` is the backlog of the client's session, which is
    /// taken for other frames if it is smaller than a piece.
    fn is_idle(&self, unsent_bytes: u64) -> bool {
        self.requested == 0 && unsent_bytes < PIECE_BYTES
    }
}

/// The memory that readers may take in one round.
struct Allowance {
    /// Bytes that readers use, including the pieces that the engine has yet to send.
    taken: u64,
    /// Bytes below the shed threshold that are available to all readers together.
    below_shedding: u64,
    /// Bytes below the memory limit that are available to all readers together.
    below_limit: u64,
    /// How many more readers get a piece even above the shed threshold. This reserve counts readers and not bytes, so
    /// that a few slow readers with a full window can't block the others.
    spare_readers: u64,
}

impl Allowance {
    /// Takes the memory for the next piece of an idle reader. Returns false if there is not enough. Either way, this
    /// uses up one of `spare_readers`, if any is left.
    fn take_first_piece(&mut self) -> bool {
        // Beyond the reserve, readers leave a quarter of `below_shedding` free, so they don't cause shedding.
        let limit = if self.spare_readers > 0 { self.below_limit } else { self.below_shedding / 4 * 3 };
        self.spare_readers = self.spare_readers.saturating_sub(1);
        self.take_within(limit)
    }

    /// Takes the memory for a further piece of a busy reader. Its limit is lower, so idle readers have priority.
    fn take_read_ahead(&mut self) -> bool {
        self.take_within(self.below_shedding / 2)
    }

    fn take_within(&mut self, limit: u64) -> bool {
        let fits = self.taken + PIECE_COST <= limit;
        if fits {
            self.taken += PIECE_COST;
        }
        fits
    }
}

/// The open streams that read an object. The engine bounds their number.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Downloads {
    streams: BTreeMap<StreamId, Download>,
    /// Counts the calls of [`Self::poll_reads`] in which a reader was waiting.
    round: u64,
}

impl Downloads {
    pub(in crate::daemon) fn open(&mut self, stream: StreamId, name: ObjectName) {
        self.streams.insert(stream, Download { name, wanted: VecDeque::new(), requested: 0, served_in: 0 });
    }

    pub(in crate::daemon) fn close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    /// The object that a stream reads, if it is a download.
    pub(in crate::daemon) fn object_of(&self, stream: StreamId) -> Option<ObjectName> {
        Some(self.streams.get(&stream)?.name)
    }

    /// Queues the pieces that a client asks for. The caller has checked with `object_of` that the stream is a download.
    pub(in crate::daemon) fn handle_read(
        &mut self,
        stream: StreamId,
        ranges: Vec<Range<u32>>,
    ) -> Result<(), Rejection> {
        let Some(download) = self.streams.get_mut(&stream) else { return Ok(()) };
        for index in ranges.into_iter().flatten() {
            if download.wanted.len() >= WINDOW_PIECES as usize {
                return Err(BEYOND_WINDOW);
            }
            download.wanted.push_back(index);
        }
        Ok(())
    }

    /// Notes that the engine has sent a record. On a download, every record after the initial offer is a piece.
    pub(in crate::daemon) fn handle_sent(&mut self, stream: StreamId) {
        if let Some(download) = self.streams.get_mut(&stream) {
            // The offer comes while `requested` is still 0.
            download.requested = download.requested.saturating_sub(1);
        }
    }

    /// Computes how much memory the readers use now, and how much they may use.
    fn allowance(&self, cx: &Context) -> Allowance {
        let mut unsent = 0;
        let mut requested = 0;
        let mut busy_readers = 0;
        let mut previous_session = None;
        for (stream, download) in &self.streams {
            // Count each session's backlog once. The streams are ordered by session.
            let session_unsent = cx.sessions.unsent_bytes(SessionId(stream.session));
            if previous_session != Some(stream.session) {
                previous_session = Some(stream.session);
                unsent += session_unsent;
            }
            requested += u64::from(download.requested);
            busy_readers += u64::from(!download.is_idle(session_unsent));
        }

        let limit = cx.sessions.memory_limit();
        let shed_at = limit / 100 * u64::from(cx.config.readiness.shed_at_percent);
        // The unsent bytes of the readers' sessions count in `taken` instead. Pieces that the engine has yet to send
        // are not in the budget at all.
        let used_by_others = cx.sessions.memory_used().saturating_sub(unsent);
        Allowance {
            taken: unsent + requested * PIECE_COST,
            below_shedding: shed_at.saturating_sub(used_by_others),
            below_limit: limit.saturating_sub(used_by_others),
            // The reserve has room for one piece for each of this many readers. A busy reader uses up its share.
            spare_readers: (limit / RESERVE_DIVISOR / PIECE_COST).saturating_sub(busy_readers),
        }
    }

    /// Grants the available memory to waiting readers, and returns their requests for the engine.
    pub(in crate::daemon) fn poll_reads(&mut self, cx: &Context) -> Vec<Event> {
        if self.streams.values().all(|download| download.wanted.is_empty()) {
            return Vec::new();
        }
        let mut allowance = self.allowance(cx);

        // The reader that has waited longest goes first.
        self.round += 1;
        let mut waiting: Vec<_> = self.streams.iter_mut().filter(|(_, download)| !download.wanted.is_empty()).collect();
        waiting.sort_by_key(|(_, download)| download.served_in);
        let mut reads = Vec::new();
        for (stream, download) in waiting {
            let own_unsent = cx.sessions.unsent_bytes(SessionId(stream.session));
            let mut pieces = Vec::new();
            // At most a window may be at the engine, and a session that already has a window unsent gets nothing.
            while download.requested < WINDOW_PIECES && own_unsent < MAX_UNSENT_BYTES {
                let Some(&index) = download.wanted.front() else { break };
                // The first piece makes the reader busy, so any further piece of this round is read-ahead.
                let has_memory = if download.is_idle(own_unsent) {
                    allowance.take_first_piece()
                } else {
                    allowance.take_read_ahead()
                };
                if !has_memory {
                    break;
                }
                download.wanted.pop_front();
                download.requested += 1;
                pieces.push(index);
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
