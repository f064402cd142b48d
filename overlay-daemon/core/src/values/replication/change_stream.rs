//! Answers one comparison of a peer: first with the entries in which the two tables differ, and then with every change.
//!
//! At most `WINDOW` records may be unacknowledged. A change stream never resends: if the peer misses a number, it sends
//! another comparison, and a new change stream replaces this one.
//!
//! A queue for each peer would grow without bound behind a slow link. So a change stream only has a position in each of
//! three sequences: the entries, the notes and the write counts. Each change gets the next position of its sequence,
//! and the last position is the *head*. The change stream sends the sequences in that order. A peer that gets a note or
//! a count therefore has all entries that came before it.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use overlay_protocol::counts::Serial;
use overlay_protocol::values::model::entry::{Entry, MAX_CONTENT_BYTES};
use overlay_protocol::values::model::store::Store;
use overlay_protocol::values::model::wire::Batch;

use super::inbound::WINDOW;
use super::offers::OpenOffer;
use crate::gossip::LinkSet;
use crate::values::freshness::write_counts::WriteCounts;
use crate::values::records::offer::{Offer, Want};
use crate::values::records::peer_record::{Entries, MAX_WRITE_COUNTS, ReplicaStatus};
use crate::values::storage::accounting::bucket;
use crate::values::storage::notes::{MAX_NOTE_BYTES, Note, Notes};
use crate::values::storage::purge::PurgeAgreement;
use crate::values::storage::table::ValueTable;

/// One number for the heads of all three sequences. Each head only grows, so a peer that has acknowledged this sum has
/// the entries, notes and counts of that moment.
pub(crate) fn total_position(table: &ValueTable, write_counts: &WriteCounts) -> u64 {
    table.store().head() + table.notes().head() + write_counts.head()
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Sequence {
    Entries,
    Notes,
    WriteCounts,
}

/// Everything that a daemon has to send to a peer.
#[derive(Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    pub(crate) table: &'a ValueTable,
    pub(crate) write_counts: &'a WriteCounts,
    pub(crate) status: OwnStatus,
    /// The [`total_position`] for which this daemon awaits acknowledgements, to confirm a client's write or to end a
    /// drain. The peer is asked for one once it has been sent everything.
    pub(crate) awaited_position: u64,
    /// This daemon's own clock. Each record carries it, so that daemons can compare their clocks.
    pub(crate) unix_ms: u64,
    /// The links that gossip reports as working.
    pub(crate) working: LinkSet,
    /// The answer to the first comparison of some link keeps arriving, whether or not that link counts as working.
    pub(crate) is_load_arriving: bool,
}

/// What a daemon reports about itself. If it changes, the peer is sent a record even if there are no entries to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnStatus {
    pub(crate) progress: ReplicaStatus,
    pub(crate) purge: PurgeAgreement,
}

/// A moment at which the change stream had sent everything. Once the peer acknowledges record `number`, it has
/// everything up to these positions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checkpoint {
    /// The number of the last record until then.
    number: u64,
    pub(crate) total_position: u64,
    pub(crate) notes_position: u64,
}

/// The result of a comparison that found differences.
#[derive(Debug)]
pub(crate) struct Difference {
    /// The head of the store at the time of the comparison.
    pub(crate) head: u64,
    /// For each bucket, whether its digests differed.
    pub(crate) buckets: Vec<bool>,
    /// The peer had no entries, so it would want all that it is offered.
    pub(crate) is_peer_empty: bool,
}

impl Difference {
    /// Whether the peer may lack the entry at this position: the entry is newer than the comparison, or its bucket
    /// differed.
    fn includes(&self, position: u64, entry: &Entry) -> bool {
        position > self.head || self.buckets[bucket(entry, self.buckets.len())]
    }
}

#[derive(Debug)]
pub(crate) struct ChangeStream {
    /// The position in each sequence up to which the peer has, or has been sent, everything.
    entries_position: u64,
    notes_position: u64,
    counts_position: u64,
    /// Selects the entries to send. None if the tables were equal, and after the first checkpoint: every further entry
    /// is then a change, and is sent.
    difference: Option<Difference>,
    /// The entries up to this position are offered before they are sent.
    offers_until: u64,
    /// `entries_position` is already past the entries of this offer.
    offer: OpenOffer,
    next_number: u64,
    first_unacknowledged: u64,
    /// The checkpoints that are not acknowledged yet. [`WINDOW`] bounds them.
    checkpoints: VecDeque<Checkpoint>,
    /// The status in the last record, if that had a progress. While it is None, a record is due even without news.
    reported: Option<OwnStatus>,
    /// The highest [`total_position`] for which the peer was asked for an acknowledgement.
    ack_requested_position: u64,
}

impl ChangeStream {
    /// Starts a change stream. The peer has chosen `first_number`, so that it can tell these records from an earlier
    /// change stream's.
    ///
    /// `acknowledged` is the peer's last checkpoint in an earlier change stream. Notes are not compared, so they go on from
    /// there. Write counts are not compared either, and are all sent again.
    pub(crate) fn new(
        first_number: u64,
        difference: Option<Difference>,
        acknowledged: Checkpoint,
        store: &Store,
    ) -> Self {
        Self {
            // If the tables differ, the whole store is scanned for the buckets that differ.
            entries_position: if difference.is_some() { 0 } else { store.head() },
            notes_position: acknowledged.notes_position,
            counts_position: 0,
            difference,
            offers_until: store.head(),
            offer: OpenOffer::default(),
            next_number: first_number,
            first_unacknowledged: first_number,
            checkpoints: VecDeque::new(),
            reported: None,
            ack_requested_position: acknowledged.total_position,
        }
    }

    /// Handles the acknowledgement of all records up to `number`. Returns the last checkpoint among them.
    pub(crate) fn handle_ack(&mut self, number: u64) -> Option<Checkpoint> {
        // The number was acknowledged before, or belongs to no record of this change stream.
        if !(self.first_unacknowledged..self.next_number).contains(&number) {
            return None;
        }
        self.first_unacknowledged = number + 1;
        let mut reached = None;
        while self.checkpoints.front().is_some_and(|checkpoint| checkpoint.number <= number) {
            reached = self.checkpoints.pop_front();
        }
        reached
    }

    pub(crate) fn handle_want(&mut self, want: &Want) {
        self.offer.handle_want(want);
    }

    /// Makes the change stream offer the unsent entries up to the store's `head`, because the peer may get them
    /// elsewhere first.
    pub(crate) fn offer_until(&mut self, head: u64) {
        self.offers_until = head;
    }

    /// Avoids sending back to the peer what has just come from it. `filled` goes from the sequence's head before the
    /// peer's record was merged to the head after that.
    ///
    /// A position can't have gaps. So nothing is skipped if something before `filled` is still to be sent.
    pub(crate) fn skip(&mut self, sequence: Sequence, filled: Range<u64>) {
        let position = match sequence {
            Sequence::Entries => &mut self.entries_position,
            Sequence::Notes => &mut self.notes_position,
            Sequence::WriteCounts => &mut self.counts_position,
        };
        if *position == filled.start {
            *position = filled.end;
        }
    }

    /// Makes the change stream report the status again, even if that has not changed. The replica calls this after its
    /// clock has jumped, so that the peer gets a record with the new time.
    pub(crate) fn repeat_status(&mut self) {
        self.reported = None;
    }

    /// The next record, which the caller must send. None if there is no news, or if the change stream waits for the peer.
    pub(crate) fn poll(&mut self, outgoing: Outgoing<'_>) -> Option<Bytes> {
        if self.next_number - self.first_unacknowledged >= WINDOW || self.offer.awaits_answer() {
            return None;
        }
        let Outgoing { table, write_counts, status, awaited_position, unix_ms, .. } = outgoing;

        // A record has wanted entries, or else an offer, or else entries that need none.
        let mut batch = self.offer.take_wanted(table.store());
        let offer = if batch.is_empty() { self.take_offer(table.store()) } else { None };
        if batch.is_empty() && offer.is_none() {
            batch = self.take_entries(table.store());
        }
        let has_sent_entries = self.offer.is_settled() && self.entries_position == table.store().head();

        // Notes get the space that the entries have left in the record.
        let free_bytes = MAX_CONTENT_BYTES.saturating_sub(batch.bytes());
        let notes = if has_sent_entries { self.take_notes(table.notes(), free_bytes) } else { Vec::new() };
        let has_sent_table = has_sent_entries && self.notes_position == table.notes().head();

        let counts = if has_sent_table { self.take_counts(write_counts) } else { Vec::new() };
        let has_sent_all = has_sent_table && self.counts_position == write_counts.head();

        // Only the acknowledgement of a checkpoint confirms anything, so the request waits until everything is sent.
        let wants_ack = has_sent_all && self.ack_requested_position < awaited_position;
        let has_content = !batch.is_empty() || offer.is_some() || !notes.is_empty() || !counts.is_empty();
        if !has_content && !wants_ack && self.reported == Some(status) {
            return None;
        }

        let number = self.next_number;
        self.next_number = number.checked_add(1)?;
        self.reported = has_sent_table.then_some(status);
        let total_position = total_position(table, write_counts);
        if has_sent_all {
            self.difference = None;
            self.checkpoints.push_back(Checkpoint { number, total_position, notes_position: self.notes_position });
        }
        if wants_ack {
            self.ack_requested_position = total_position;
        }
        let record = Entries {
            unix_ms,
            number,
            wants_ack,
            progress: has_sent_table.then_some(status.progress),
            write_counts: counts,
            purge: status.purge,
            notes,
            entries: Vec::new(),
            offer,
        };
        Some(record.encode(batch))
    }

    /// An offer of the next entries that the peer may lack. None if they are to be sent without one.
    fn take_offer(&mut self, store: &Store) -> Option<Offer> {
        let difference = self.difference.as_ref();
        if self.entries_position >= self.offers_until || difference.is_some_and(|difference| difference.is_peer_empty) {
            return None;
        }
        let entries = store
            .after(self.entries_position)
            .take_while(|(position, _)| *position <= self.offers_until)
            .filter(|(position, entry)| difference.is_none_or(|difference| difference.includes(*position, entry)));
        let offer = self.offer.begin(self.next_number, entries)?;
        self.entries_position = self.offer.last_position()?;
        Some(offer)
    }

    /// The next entries that the peer may lack, as many as fit into a batch.
    fn take_entries(&mut self, store: &Store) -> Batch {
        let mut batch = Batch::default();
        for (position, entry) in store.after(self.entries_position) {
            let is_needed = self.difference.as_ref().is_none_or(|difference| difference.includes(position, entry));
            if !is_needed {
                continue;
            }
            let fits = batch.push(entry);
            if !fits {
                // The next record begins with this entry.
                self.entries_position = position - 1;
                return batch;
            }
        }
        self.entries_position = store.head();
        batch
    }

    /// The next notes, as many as surely fit into `max_bytes`.
    fn take_notes(&mut self, notes: &Notes, max_bytes: usize) -> Vec<Note> {
        let mut taken = Vec::new();
        for (position, note) in notes.after(self.notes_position) {
            if taken.len() == max_bytes / MAX_NOTE_BYTES {
                return taken;
            }
            taken.push(note.clone());
            self.notes_position = position;
        }
        self.notes_position = notes.head();
        taken
    }

    /// The next write counts, as many as fit into a record.
    fn take_counts(&mut self, write_counts: &WriteCounts) -> Vec<Serial> {
        let mut taken = Vec::new();
        for (position, count) in write_counts.after(self.counts_position) {
            if taken.len() == usize::from(MAX_WRITE_COUNTS) {
                return taken;
            }
            taken.push(count);
            self.counts_position = position;
        }
        self.counts_position = write_counts.head();
        taken
    }
}

#[cfg(test)]
mod tests;
