//! Some effects of a request can't be read from its entries. A *note* records such an effect:
//!
//! - A receipt says that a request was stored, so that a repetition of it is recognised after its entries are replaced.
//! - The note on a prefix says that a replace has deleted all older keys, including those that the daemon has not seen.
//!
//! Notes spread like entries and behind them, so whoever has a note also has the entries of its request. Daemons of
//! version 0.3 get none.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};

use crate::identity::TopicFilter;
use crate::values::model::filters::{overlap, prefixes_of_text};
use crate::values::model::targets::is_spared;
use crate::values::model::wire::{decode_filter, encode_filter};

/// Above these numbers, the oldest note of the kind is evicted.
const MAX_RECEIPTS: usize = 16_384;
const MAX_PREFIXES: usize = 1_024;
/// The bytes of the largest note on the wire.
pub(crate) const MAX_NOTE_BYTES: usize = 1 + 5 * 8 + 1 + 255;

const RECEIPT: u8 = 0;
const PREFIX: u8 = 1;

/// What replaces have done to a prefix. Each field only grows, so two notes are merged by taking the higher of each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrefixClocks {
    /// The clock of the last replace. Older entries under the prefix are deleted, whenever they arrive.
    pub(crate) cutoff: u64,
    /// The clock that a source was given before it began to read.
    pub(crate) begun: u64,
    /// A replace that began up to this time is refused, because a later tombstone under the prefix may have been
    /// purged.
    pub(crate) outdated_ms: u64,
    /// The clock of the last replace that has asked to be lifted above the fence. See `versioning`.
    pub(crate) claimed: u64,
    /// The time to which a replace was last lifted.
    pub(crate) lifted_ms: u64,
}

impl PrefixClocks {
    fn join(self, other: Self) -> Self {
        Self {
            cutoff: self.cutoff.max(other.cutoff),
            begun: self.begun.max(other.begun),
            outdated_ms: self.outdated_ms.max(other.outdated_ms),
            claimed: self.claimed.max(other.claimed),
            lifted_ms: self.lifted_ms.max(other.lifted_ms),
        }
    }

    /// The clock of the last replace, whether that has ended or not.
    pub(crate) fn last_clock(self) -> u64 {
        self.cutoff.max(self.begun)
    }

    /// Whether a source has begun to read, and its replace has not come yet.
    pub(crate) fn awaits_replace(self) -> bool {
        self.cutoff < self.begun
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// The request with this tag was stored with this clock. If it is repeated, it gets the same one.
    Receipt {
        tag: u64,
        clock: u64,
    },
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

/// A receipt, ordered by its age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReceiptKey {
    clock: u64,
    tag: u64,
}

/// Notes in the order of their arrival. As in a store, one that changes moves to the end.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    by_position: BTreeMap<u64, Note>,
    head: u64,
    /// The position of each receipt, by its tag.
    receipts: BTreeMap<u64, u64>,
    receipts_by_age: BTreeSet<ReceiptKey>,
    /// The position of each prefix, by its text without the `*`.
    prefixes: BTreeMap<Box<[u8]>, u64>,
}

fn stem(prefix: &TopicFilter) -> &[u8] {
    prefix.prefix().unwrap_or_default().as_bytes()
}

impl Notes {
    pub(crate) fn head(&self) -> u64 {
        self.head
    }

    pub(crate) fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Note)> {
        self.by_position.range(position + 1..).map(|(position, note)| (*position, note))
    }

    fn push(&mut self, note: Note) -> u64 {
        self.head += 1;
        self.by_position.insert(self.head, note);
        self.head
    }

    /// The clock with which the request with this tag was stored.
    pub(crate) fn receipt(&self, tag: u64) -> Option<u64> {
        match self.by_position.get(self.receipts.get(&tag)?)? {
            Note::Receipt { clock, .. } => Some(*clock),
            Note::Prefix(..) => None,
        }
    }

    pub(crate) fn add_receipt(&mut self, tag: u64, clock: u64) {
        let receipt = ReceiptKey { clock, tag };
        if let Some(known_clock) = self.receipt(tag) {
            if known_clock >= clock {
                return;
            }
            self.remove_receipt(ReceiptKey { clock: known_clock, tag });
        } else if self.receipts.len() == MAX_RECEIPTS
            && let Some(&oldest) = self.receipts_by_age.first()
        {
            // A receipt that was evicted must not come back from a peer, or it would circle for ever.
            if receipt < oldest {
                return;
            }
            self.remove_receipt(oldest);
        }
        let position = self.push(Note::Receipt { tag, clock });
        self.receipts.insert(tag, position);
        self.receipts_by_age.insert(receipt);
    }

    fn remove_receipt(&mut self, receipt: ReceiptKey) {
        self.receipts_by_age.remove(&receipt);
        if let Some(position) = self.receipts.remove(&receipt.tag) {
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
        self.prefixes.values().filter_map(|position| self.prefix_at(*position))
    }

    pub(crate) fn prefix(&self, prefix: &TopicFilter) -> Option<PrefixClocks> {
        let position = self.prefixes.get(stem(prefix))?;
        let (_, clocks) = self.prefix_at(*position)?;
        Some(clocks)
    }

    /// What is known of the prefixes that share keys with this one.
    pub(crate) fn overlapping<'a>(&'a self, prefix: &'a TopicFilter) -> impl Iterator<Item = PrefixClocks> {
        let overlapping = self.prefixes().filter(|(other, _)| overlap(prefix, other));
        overlapping.map(|(_, clocks)| clocks)
    }

    /// The prefixes whose replace affects a key, the longest first.
    pub(crate) fn covering<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a TopicFilter, PrefixClocks)> {
        let prefixes = prefixes_of_text(&self.prefixes, key).filter_map(|position| self.prefix_at(*position));
        prefixes.filter(move |(prefix, _)| !is_spared(key, prefix.as_str()))
    }

    /// The lowest position of a note on a wanted prefix.
    pub(crate) fn first_prefix_position(&self, is_wanted: impl Fn(&TopicFilter) -> bool) -> Option<u64> {
        let is_on_wanted_prefix =
            |position: &u64| self.prefix_at(*position).is_some_and(|(prefix, _)| is_wanted(prefix));
        self.prefixes.values().copied().filter(is_on_wanted_prefix).min()
    }

    /// The highest cutoff among the prefixes of a key. Entries of the key with a lower clock are deleted.
    pub(crate) fn cutoff(&self, key: &[u8]) -> u64 {
        self.covering(key).map(|(_, clocks)| clocks.cutoff).max().unwrap_or(0)
    }

    /// The note that would be evicted to make room for one on this prefix.
    pub(crate) fn evicted_for(&self, prefix: &TopicFilter) -> Option<(&TopicFilter, PrefixClocks)> {
        if self.prefixes.len() < MAX_PREFIXES || self.prefixes.contains_key(stem(prefix)) {
            return None;
        }
        self.prefixes().min_by_key(|(_, clocks)| clocks.last_clock())
    }

    /// Adds to what is known of a prefix.
    pub(crate) fn add_prefix(&mut self, prefix: &TopicFilter, clocks: PrefixClocks) {
        let known = self.prefix(prefix);
        let joined = known.unwrap_or_default().join(clocks);
        if known == Some(joined) {
            return;
        }
        if let Some((oldest, oldest_clocks)) = self.evicted_for(prefix) {
            if oldest_clocks.last_clock() >= joined.last_clock() {
                return;
            }
            self.remove_prefix(&oldest.clone());
        }
        let position = self.push(Note::Prefix(prefix.clone(), joined));
        if let Some(earlier) = self.prefixes.insert(stem(prefix).into(), position) {
            self.by_position.remove(&earlier);
        }
    }

    pub(crate) fn remove_prefixes(&mut self, is_expired: impl Fn(PrefixClocks) -> bool) {
        let expired = self.prefixes().filter(|(_, clocks)| is_expired(*clocks));
        let expired: Vec<TopicFilter> = expired.map(|(prefix, _)| prefix.clone()).collect();
        for prefix in &expired {
            self.remove_prefix(prefix);
        }
    }

    fn remove_prefix(&mut self, prefix: &TopicFilter) {
        if let Some(position) = self.prefixes.remove(stem(prefix)) {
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
