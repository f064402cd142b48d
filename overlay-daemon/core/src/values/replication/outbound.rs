//! The sending half of a link: starts a feed for each comparison that the peer sends, and remembers how much the peer
//! has acknowledged. A write is confirmed, and a drain may end, only on the strength of these acknowledgements.
//!
//! A *comparison* has the digests of the peer's table, and the *feed* answers it with the entries that differ and then
//! with every change. A *checkpoint* is a moment at which the feed had sent everything. Its *total position* is a
//! number that grows with each change at this daemon, and so tells which writes the peer had been sent by then.

use std::ops::Range;

use bytes::Bytes;

use super::feed::{Checkpoint, Difference, Feed, Outgoing, Sequence};
use crate::values::records::peer_record::{Availability, Comparison};
use crate::values::storage::accounting::BUCKETS;
use crate::values::storage::table::ValueTable;

#[derive(Debug, Default)]
pub(crate) struct Outbound {
    /// A comparison whose feed has not started yet.
    comparison: Option<Comparison>,
    feed: Option<Feed>,
    /// The last checkpoint that the peer has acknowledged while it had room.
    acknowledged: Checkpoint,
    /// The total position of the last checkpoint that it has acknowledged while it had room and was not draining.
    confirmed_position: u64,
    /// The buckets that differed at the last comparison, in their order.
    mismatches: Vec<Mismatch>,
    has_lasting_mismatch: bool,
}

/// A bucket whose digests differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mismatch {
    bucket: usize,
    xor_of_digests: u64,
}

impl Outbound {
    /// The peer has everything up to this total position, or later versions of it.
    pub(crate) fn received_position(&self) -> u64 {
        self.acknowledged.total_position
    }

    /// The peer holds a second copy of every write up to this total position.
    pub(crate) fn confirmed_position(&self) -> u64 {
        self.confirmed_position
    }

    /// Whether a bucket has differed in the same way at two comparisons in a row. Sending its entries has not helped
    /// then.
    pub(crate) fn has_lasting_mismatch(&self) -> bool {
        self.has_lasting_mismatch
    }

    /// Whether the peer has asked for entries.
    pub(crate) fn has_comparison(&self) -> bool {
        self.comparison.is_some() || self.feed.is_some()
    }

    /// Sends nothing more until the peer's next comparison.
    pub(crate) fn stop(&mut self) {
        self.comparison = None;
        self.feed = None;
    }

    pub(crate) fn handle_comparison(&mut self, comparison: Comparison) {
        self.comparison = Some(comparison);
        self.feed = None;
    }

    pub(crate) fn handle_ack(&mut self, number: u64, availability: Availability) {
        let Some(feed) = &mut self.feed else { return };
        let Some(checkpoint) = feed.handle_ack(number) else { return };
        if !availability.is_full {
            self.acknowledged = checkpoint;
        }
        if availability.can_confirm() {
            self.confirmed_position = checkpoint.total_position;
        }
    }

    /// Does not send back what the peer's own records have added to a sequence.
    pub(crate) fn skip(&mut self, sequence: Sequence, filled: Range<u64>) {
        if let Some(feed) = &mut self.feed {
            feed.skip(sequence, filled);
        }
    }

    /// Reports this daemon's status again, even if that has not changed.
    pub(crate) fn repeat_status(&mut self) {
        if let Some(feed) = &mut self.feed {
            feed.repeat_status();
        }
    }

    /// The next record, which the caller must send.
    pub(crate) fn poll(&mut self, outgoing: Outgoing<'_>) -> Option<Bytes> {
        if let Some(comparison) = self.comparison.take() {
            let difference = self.compare(&comparison.digests, outgoing.table);
            self.feed = Some(Feed::new(comparison.first_number, difference, self.acknowledged, outgoing.table.store()));
        }
        self.feed.as_mut()?.poll(outgoing)
    }

    /// Compares the peer's digests with the table's. None if they are equal.
    fn compare(&mut self, peer_digests: &[u64], table: &ValueTable) -> Option<Difference> {
        let mut mismatches = Vec::new();
        let mut buckets = vec![false; BUCKETS];
        for (bucket, differs) in buckets.iter_mut().enumerate() {
            let ours = table.digests().get(bucket).copied().unwrap_or(0);
            let theirs = peer_digests.get(bucket).copied().unwrap_or(0);
            if ours != theirs {
                *differs = true;
                mismatches.push(Mismatch { bucket, xor_of_digests: ours ^ theirs });
            }
        }
        self.has_lasting_mismatch = mismatches.iter().any(|mismatch| self.mismatches.binary_search(mismatch).is_ok());
        self.mismatches = mismatches;
        if self.mismatches.is_empty() {
            return None;
        }
        Some(Difference { head: table.store().head(), buckets })
    }
}
