//! *Notes* record the effects of a write request that its entries don't show. There are two kinds.
//!
//! A *receipt* says that a request was stored. For example, a client sets `a`, the answer is lost, and another client
//! overwrites `a`. No entry is left of the first request, but the daemon still recognises a retry by the receipt.
//!
//! A *prefix note* records the replaces of a prefix. For example, a client replaces `flags/*` at clock 100, while
//! `flags/old` with clock 90 is still on its way from a peer. The daemon can't write a tombstone for a key that it has
//! not seen. So the note has the *cutoff* 100: any older entry under the prefix counts as deleted, whenever it arrives.
//!
//! Fields that end in `_ms` are plain milliseconds, and not clocks. The examples use the same numbers for both.
//!
//! Daemons replicate notes after entries, so a daemon that has a note also has the entries of the same request.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::values::model::filters::{overlap, prefixes_of_text};
use overlay_protocol::values::model::targets::is_spared;
use overlay_protocol::values::model::wire::{decode_filter, encode_filter};

/// The most receipts that a table keeps. Beyond this, the oldest receipt is evicted.
const MAX_RECEIPTS: usize = 16_384;
/// The most prefix notes that a table keeps. Beyond this, the note with the oldest replace is evicted.
const MAX_PREFIXES: usize = 1_024;
/// The size of the largest encoded note: the kind, five numbers, and a prefix with its length.
pub(crate) const MAX_NOTE_BYTES: usize = 1 + 5 * 8 + 1 + 255;

// The first byte of an encoded note.
const RECEIPT: u8 = 0;
const PREFIX: u8 = 1;

/// The content of a prefix note. Each field only grows, so merging two notes takes the maximum of each field.
///
/// The fence of a purge can overtake a replace, because its source gets the clock first and only then reads its input,
/// such as a folder. That order lets writes made during the reading win over the replace. Suppose that a replace of
/// `flags/*` has the clock 100, and the fence rises to 130 before the source writes:
///
/// - If a later tombstone under this prefix was purged, say that of `flags/a` from 120, the replace is *refused*. It
///   could bring `flags/a` back.
/// - Otherwise the replace is *lifted* over the fence. It still wins only over entries older than 100, but its own
///   entries are stored with the clock 131.
///
/// Only one of two overlapping replaces may be lifted. A second replace with the clock 110 has newer data, but would
/// take the entries at 131 for later writes, and keep them. `writes::versioning` applies these rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrefixClocks {
    /// The clock of the last completed replace. Older entries under the prefix are deleted, whenever they arrive.
    pub(crate) cutoff: u64,
    /// The clock of the latest replace that is recorded as begun: its source has got the clock, and reads its input.
    /// Later tombstones under the prefix are kept from purges until the replace completes, for ten minutes at most.
    /// Without those tombstones, the replace would bring deleted keys back.
    pub(crate) begun: u64,
    /// The time of the latest tombstone under the prefix that may have been purged: 120 in the example. A replace that
    /// began up to this time is refused.
    pub(crate) outdated_ms: u64,
    /// The highest clock of a replace that has asked to be lifted. Such a replace first writes its clock here, as its
    /// *claim*. It then waits until the daemons agree on the fence, which brings it the claims from all daemons. So if
    /// 100 and 110 ask at the same time, 100 sees the higher claim and is refused.
    pub(crate) claimed: u64,
    /// The time to which a replace was last lifted: 131 in the example. An overlapping replace that began up to this
    /// time is refused, such as 110 if it comes after the lift of 100.
    pub(crate) lifted_ms: u64,
}

impl PrefixClocks {
    fn merge(self, other: Self) -> Self {
        Self {
            cutoff: self.cutoff.max(other.cutoff),
            begun: self.begun.max(other.begun),
            outdated_ms: self.outdated_ms.max(other.outdated_ms),
            claimed: self.claimed.max(other.claimed),
            lifted_ms: self.lifted_ms.max(other.lifted_ms),
        }
    }

    /// The clock of the last replace, completed or only begun. Notes expire and are evicted by this clock.
    pub(crate) fn last_clock(self) -> u64 {
        self.cutoff.max(self.begun)
    }

    /// Whether a source has begun a replace, and has not completed it yet.
    pub(crate) fn awaits_replace(self) -> bool {
        self.cutoff < self.begun
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// The request that `tag` identifies was stored with `clock`. A retry of the request gets the same clock.
    Receipt { tag: u64, clock: u64 },
    /// The state of the replaces of a prefix.
    Prefix(TopicFilter, PrefixClocks),
}

impl Note {
    pub(crate) fn encode(&self, to: &mut Vec<u8>) {
        match self {
            Self::Receipt { tag, clock } => {
                to.put_u8(RECEIPT);
                to.put_u64(*tag);
                to.put_u64(*clock);
            }
            Self::Prefix(prefix, clocks) => {
                to.put_u8(PREFIX);
                encode_filter(prefix, to);
                to.put_u64(clocks.cutoff);
                to.put_u64(clocks.begun);
                to.put_u64(clocks.outdated_ms);
                to.put_u64(clocks.claimed);
                to.put_u64(clocks.lifted_ms);
            }
        }
    }

    pub(crate) fn decode(from: &mut &[u8]) -> Option<Self> {
        match from.try_get_u8().ok()? {
            RECEIPT => {
                let tag = from.try_get_u64().ok()?;
                let clock = from.try_get_u64().ok()?;
                Some(Self::Receipt { tag, clock })
            }
            PREFIX => {
                let prefix = decode_filter(from).filter(|filter| filter.prefix().is_some())?;
                let clocks = PrefixClocks {
                    cutoff: from.try_get_u64().ok()?,
                    begun: from.try_get_u64().ok()?,
                    outdated_ms: from.try_get_u64().ok()?,
                    claimed: from.try_get_u64().ok()?,
                    lifted_ms: from.try_get_u64().ok()?,
                };
                Some(Self::Prefix(prefix, clocks))
            }
            _ => None,
        }
    }
}

/// The sort key of a receipt: the oldest receipt comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReceiptKey {
    clock: u64,
    tag: u64,
}

/// The notes of one table, as a log with indexes.
///
/// A new or changed note gets the next *position* in the log, and loses its old position. So a sender only has to
/// remember the last position that it has sent, and continues with [`Self::after`]. A *sender* is the code that
/// replicates the table to one peer, or to one client.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    by_position: BTreeMap<u64, Note>,
    /// The last position that was assigned. Positions start at 1.
    head: u64,
    /// The position of each receipt, by its tag.
    receipt_positions: BTreeMap<u64, u64>,
    /// The order in which receipts are evicted.
    receipts_by_age: BTreeSet<ReceiptKey>,
    /// The position of each prefix note, by the prefix's [`stem`].
    prefix_positions: BTreeMap<Box<[u8]>, u64>,
}

/// The text of a prefix without its final `*`.
fn stem(prefix: &TopicFilter) -> &[u8] {
    prefix.prefix().unwrap_or_default().as_bytes()
}

impl Notes {
    pub(crate) fn head(&self) -> u64 {
        self.head
    }

    /// The notes that were added or changed after `position`, each with its own position.
    pub(crate) fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Note)> {
        self.by_position.range(position + 1..).map(|(position, note)| (*position, note))
    }

    /// Appends a note to the log, and returns its position. The caller updates the indexes.
    fn push(&mut self, note: Note) -> u64 {
        self.head += 1;
        self.by_position.insert(self.head, note);
        self.head
    }

    /// The clock with which the request with this tag was stored.
    pub(crate) fn receipt(&self, tag: u64) -> Option<u64> {
        let position = self.receipt_positions.get(&tag)?;
        match self.by_position.get(position)? {
            Note::Receipt { clock, .. } => Some(*clock),
            Note::Prefix(..) => None,
        }
    }

    /// Records that a request was stored. Of two receipts with the same tag, the higher clock wins.
    pub(crate) fn add_receipt(&mut self, tag: u64, clock: u64) {
        let receipt = ReceiptKey { clock, tag };
        if let Some(known_clock) = self.receipt(tag) {
            if known_clock >= clock {
                return;
            }
            self.remove_receipt(ReceiptKey { clock: known_clock, tag });
        } else if self.receipt_positions.len() == MAX_RECEIPTS
            && let Some(&oldest) = self.receipts_by_age.first()
        {
            // The table is full, so the older of the two receipts is dropped. A peer may send an evicted receipt back.
            // If daemons accepted that, it would get a new position, be sent on, and circulate for ever.
            if receipt < oldest {
                return;
            }
            self.remove_receipt(oldest);
        }
        let position = self.push(Note::Receipt { tag, clock });
        self.receipt_positions.insert(tag, position);
        self.receipts_by_age.insert(receipt);
    }

    fn remove_receipt(&mut self, receipt: ReceiptKey) {
        self.receipts_by_age.remove(&receipt);
        if let Some(position) = self.receipt_positions.remove(&receipt.tag) {
            self.by_position.remove(&position);
        }
    }

    fn prefix_at(&self, position: u64) -> Option<(&TopicFilter, PrefixClocks)> {
        match self.by_position.get(&position)? {
            Note::Prefix(prefix, clocks) => Some((prefix, *clocks)),
            Note::Receipt { .. } => None,
        }
    }

    fn prefixes(&self) -> impl Iterator<Item = (&TopicFilter, PrefixClocks)> {
        self.prefix_positions.values().filter_map(|position| self.prefix_at(*position))
    }

    /// The note on exactly this prefix.
    pub(crate) fn prefix(&self, prefix: &TopicFilter) -> Option<PrefixClocks> {
        let position = self.prefix_positions.get(stem(prefix))?;
        let (_, clocks) = self.prefix_at(*position)?;
        Some(clocks)
    }

    /// The notes on all prefixes that share keys with `prefix`, including `prefix` itself.
    ///
    /// A replace is checked against their clocks, claims and lifts. For example, `flags/*` overlaps `flags/eu/*`.
    pub(crate) fn overlapping<'a>(&'a self, prefix: &'a TopicFilter) -> impl Iterator<Item = PrefixClocks> {
        let overlapping = self.prefixes().filter(|(other, _)| overlap(prefix, other));
        overlapping.map(|(_, clocks)| clocks)
    }

    /// The notes on the prefixes whose replace affects `key`, the longest prefix first.
    ///
    /// A wider prefix does not affect targets: see `model::targets`.
    pub(crate) fn covering<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a TopicFilter, PrefixClocks)> {
        let prefixes = prefixes_of_text(&self.prefix_positions, key).filter_map(|position| self.prefix_at(*position));
        prefixes.filter(move |(prefix, _)| !is_spared(key, prefix.as_str()))
    }

    /// The lowest position among the notes whose prefix `is_wanted` accepts.
    ///
    /// When a client adds keys to those that it follows, its sender goes back to this position, because it has skipped
    /// the notes on these keys so far.
    pub(crate) fn first_prefix_position(&self, is_wanted: impl Fn(&TopicFilter) -> bool) -> Option<u64> {
        let is_on_wanted_prefix =
            |position: &u64| self.prefix_at(*position).is_some_and(|(prefix, _)| is_wanted(prefix));
        self.prefix_positions.values().copied().filter(is_on_wanted_prefix).min()
    }

    /// The highest cutoff among the prefixes of a key. Entries of the key with a lower clock are deleted.
    pub(crate) fn cutoff(&self, key: &[u8]) -> u64 {
        self.covering(key).map(|(_, clocks)| clocks.cutoff).max().unwrap_or(0)
    }

    /// The note that a new note on `prefix` would evict. `None` if capacity is left, or if `prefix` has a note already.
    ///
    /// `writes::versioning` asks this before it adds a note: late writes may still need the evicted cutoff.
    pub(crate) fn evicted_for(&self, prefix: &TopicFilter) -> Option<(&TopicFilter, PrefixClocks)> {
        if self.prefix_positions.len() < MAX_PREFIXES || self.prefix_positions.contains_key(stem(prefix)) {
            return None;
        }
        self.prefixes().min_by_key(|(_, clocks)| clocks.last_clock())
    }

    /// Merges `clocks` into the note on `prefix`, or creates that note.
    pub(crate) fn add_prefix(&mut self, prefix: &TopicFilter, clocks: PrefixClocks) {
        let known = self.prefix(prefix);
        let merged = known.unwrap_or_default().merge(clocks);
        // An unchanged note keeps its position, so that peers are not sent the note again.
        if known == Some(merged) {
            return;
        }
        if let Some((oldest, oldest_clocks)) = self.evicted_for(prefix) {
            // As with receipts, an evicted note must not return from a peer.
            if oldest_clocks.last_clock() >= merged.last_clock() {
                return;
            }
            self.remove_prefix(&oldest.clone());
        }
        let position = self.push(Note::Prefix(prefix.clone(), merged));
        if let Some(old_position) = self.prefix_positions.insert(stem(prefix).into(), position) {
            self.by_position.remove(&old_position);
        }
    }

    /// Removes the prefix notes that have expired.
    pub(crate) fn remove_prefixes(&mut self, is_expired: impl Fn(PrefixClocks) -> bool) {
        let expired = self.prefixes().filter(|(_, clocks)| is_expired(*clocks));
        let expired: Vec<TopicFilter> = expired.map(|(prefix, _)| prefix.clone()).collect();
        for prefix in &expired {
            self.remove_prefix(prefix);
        }
    }

    fn remove_prefix(&mut self, prefix: &TopicFilter) {
        if let Some(position) = self.prefix_positions.remove(stem(prefix)) {
            self.by_position.remove(&position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cutoff_at(cutoff: u64) -> PrefixClocks {
        PrefixClocks { cutoff, ..PrefixClocks::default() }
    }

    #[test]
    fn a_key_is_covered_by_each_prefix_that_it_begins_with() {
        let mut notes = Notes::default();
        for prefix in ["*", "a*", "a/b*", "a/ba/*", "a/c*", "b*"] {
            notes.add_prefix(&prefix.parse().unwrap(), cutoff_at(1));
        }
        for (key, expected) in [("a/bb", vec!["a/b*", "a*", "*"]), ("a", vec!["a*", "*"]), ("c", vec!["*"])] {
            let covering: Vec<_> = notes.covering(key.as_bytes()).map(|(prefix, _)| prefix.as_str()).collect();
            assert_eq!(covering, expected, "{key}");
        }
    }

    #[test]
    fn the_oldest_notes_are_evicted_and_do_not_come_back() {
        let mut notes = Notes::default();
        // This receipt has a clock far in the future. It must not keep the later ones from being added.
        notes.add_receipt(0, u64::MAX);
        for _ in 0..2 {
            for number in 1..=2 * MAX_RECEIPTS as u64 {
                notes.add_receipt(number, number);
            }
            for number in 1..=MAX_PREFIXES as u64 + 10 {
                notes.add_prefix(&format!("{number}/*").parse().unwrap(), cutoff_at(number));
            }
        }
        assert_eq!(notes.after(0).count(), MAX_RECEIPTS + MAX_PREFIXES);
        assert_eq!(notes.head(), (2 * MAX_RECEIPTS + MAX_PREFIXES + 11) as u64);
        assert_eq!([notes.cutoff(b"10/a"), notes.cutoff(b"11/a")], [0, 11]);
    }
}
