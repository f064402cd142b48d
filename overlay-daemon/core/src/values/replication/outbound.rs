//! The sending half of a link: starts a change stream for each comparison that the peer sends, and remembers how much
//! the peer has acknowledged. A write is confirmed, and a drain may end, only on the strength of these
//! acknowledgements.

use std::ops::Range;

use bytes::Bytes;

use super::change_stream::{ChangeStream, Checkpoint, Difference, Outgoing, Sequence};
use crate::values::records::offer::Want;
use crate::values::records::peer_record::{Availability, Comparison};
use crate::values::storage::accounting::BUCKETS;

#[derive(Debug, Default)]
pub(crate) struct Outbound {
    /// A comparison whose change stream has not started yet. `poll` starts the change stream, because only `poll` is
    /// given the table.
    comparison: Option<Comparison>,
    change_stream: Option<ChangeStream>,
    /// The last checkpoint that the peer has acknowledged while it had room. It outlasts the change stream: digests
    /// cover only entries, so the next change stream resumes the table's notes from here.
    acknowledged: Checkpoint,
    /// The total position of the last checkpoint that the peer has acknowledged with room, and while not draining.
    confirmed_position: u64,
    /// The buckets that differed at the last comparison, sorted by bucket for a binary search.
    mismatches: Vec<Mismatch>,
    has_lasting_mismatch: bool,
}

/// A bucket whose digests differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mismatch {
    bucket: usize,
    /// Identifies the difference, so that the next comparison can tell whether the bucket differs in the same way.
    /// Digests are sums, so an entry that both daemons add leaves it unchanged.
    difference: u64,
}

impl Outbound {
    /// The peer has everything up to this total position, or later versions of it.
    ///
    /// A draining daemon waits for this position, to know that it has handed its values over.
    pub(crate) fn received_position(&self) -> u64 {
        self.acknowledged.total_position
    }

    /// The peer holds a second copy of every write up to this total position.
    ///
    /// The answer to a client's write waits for this position.
    pub(crate) fn confirmed_position(&self) -> u64 {
        self.confirmed_position
    }

    /// Whether a bucket has differed in the same way at two comparisons in a row. Sending its entries has not helped
    /// then. Only the daemon's statistics use this.
    pub(crate) fn has_lasting_mismatch(&self) -> bool {
        self.has_lasting_mismatch
    }

    /// Whether the peer has asked for entries.
    pub(crate) fn has_comparison(&self) -> bool {
        self.comparison.is_some() || self.change_stream.is_some()
    }

    /// Sends nothing more until the peer's next comparison.
    ///
    /// Called when this daemon's stream to the peer is opened again, since records on the old stream may be lost.
    pub(crate) fn stop(&mut self) {
        self.comparison = None;
        self.change_stream = None;
    }

    /// Drops the running change stream. The next `poll` starts a change stream that answers this comparison.
    pub(crate) fn handle_comparison(&mut self, comparison: Comparison) {
        self.comparison = Some(comparison);
        self.change_stream = None;
    }

    /// Handles the acknowledgement of all records up to `number`. `availability` is the peer's state in that message.
    pub(crate) fn handle_ack(&mut self, number: u64, availability: Availability) {
        let Some(change_stream) = &mut self.change_stream else { return };
        // An acknowledgement proves nothing about writes until it covers a checkpoint.
        let Some(checkpoint) = change_stream.handle_ack(number) else { return };
        // A full peer has received the entries, but may have dropped them.
        if !availability.is_full {
            self.acknowledged = checkpoint;
        }
        // A peer must be neither full nor draining to count as a second copy: a draining peer is about to exit.
        if availability.can_confirm() {
            self.confirmed_position = checkpoint.total_position;
        }
    }

    pub(crate) fn handle_want(&mut self, want: &Want) {
        if let Some(change_stream) = &mut self.change_stream {
            change_stream.handle_want(want);
        }
    }

    /// See [`ChangeStream::offer_until`].
    pub(crate) fn offer_until(&mut self, head: u64) {
        if let Some(change_stream) = &mut self.change_stream {
            change_stream.offer_until(head);
        }
    }

    /// Keeps the change stream from sending back what has just come from the peer.
    pub(crate) fn skip(&mut self, sequence: Sequence, filled: Range<u64>) {
        if let Some(change_stream) = &mut self.change_stream {
            change_stream.skip(sequence, filled);
        }
    }

    /// Makes the change stream send a record with this daemon's status, even if that has not changed.
    pub(crate) fn repeat_status(&mut self) {
        if let Some(change_stream) = &mut self.change_stream {
            change_stream.repeat_status();
        }
    }

    /// The next record, which the caller must send.
    pub(crate) fn poll(&mut self, outgoing: Outgoing<'_>) -> Option<Bytes> {
        if let Some(comparison) = self.comparison.take() {
            let own_digests = outgoing.table.digests(comparison.digests.len().max(BUCKETS));
            let difference = self.compare(&comparison.digests, &own_digests, outgoing.table.store().head());
            self.change_stream =
                Some(ChangeStream::new(comparison.first_number, difference, self.acknowledged, outgoing.table.store()));
        }
        self.change_stream.as_mut()?.poll(outgoing)
    }

    /// Compares the peer's digests with the table's. None if they are equal.
    ///
    /// Also remembers the buckets that differ, for `has_lasting_mismatch`.
    fn compare(&mut self, peer_digests: &[u64], own_digests: &[u64], head: u64) -> Option<Difference> {
        let mut mismatches = Vec::new();
        let mut buckets = vec![false; peer_digests.len().max(BUCKETS)];
        for (bucket, differs) in buckets.iter_mut().enumerate() {
            let ours = own_digests.get(bucket).copied().unwrap_or(0);
            let theirs = peer_digests.get(bucket).copied().unwrap_or(0);
            if ours != theirs {
                *differs = true;
                mismatches.push(Mismatch { bucket, difference: ours.wrapping_sub(theirs) });
            }
        }
        self.has_lasting_mismatch = mismatches.iter().any(|mismatch| self.mismatches.binary_search(mismatch).is_ok());
        self.mismatches = mismatches;
        if self.mismatches.is_empty() {
            return None;
        }
        // The change stream sends all later entries, whatever their bucket.
        Some(Difference { head, buckets, is_peer_empty: peer_digests.is_empty() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_lasts_while_both_daemons_add_the_same_entries() {
        let mut outbound = Outbound::default();
        outbound.compare(&[4], &[5], 0);
        outbound.compare(&[4 + 3], &[5 + 3], 0);
        assert!(outbound.has_lasting_mismatch());
        outbound.compare(&[7], &[8 + 3], 0);
        assert!(!outbound.has_lasting_mismatch());
    }
}
