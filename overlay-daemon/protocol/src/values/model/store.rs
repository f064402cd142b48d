//! The newest entry of each key, in the order of the keys and in the order of their arrival.
//!
//! A queue of changes for each reader would grow without bound behind a slow one. So each arrival gets the next
//! *position*, and a reader only remembers the position up to which it has read. An entry that is replaced gives up its
//! old position. A slow reader therefore skips versions, and costs no memory.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use super::entry::Entry;
use super::filters::stem;
use super::targets::is_spared;
use crate::footprint::in_table;
use crate::identity::TopicFilter;

/// Empty slots that are always tolerated, which spares a small store frequent passes.
const SPARE_SLOTS: usize = 16;

/// An entry and its position, ordered by the key. With `Borrow`, a set of these works as a map that needs no second
/// copy of the key.
#[derive(Debug)]
struct Keyed {
    entry: Entry,
    position: u64,
}

impl Borrow<[u8]> for Keyed {
    fn borrow(&self) -> &[u8] {
        self.entry.key_bytes()
    }
}

impl Ord for Keyed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.entry.key_bytes().cmp(other.entry.key_bytes())
    }
}

impl PartialOrd for Keyed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Keyed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Keyed {}

#[derive(Debug)]
struct Slot {
    position: u64,
    /// None once the entry was replaced or removed.
    entry: Option<Entry>,
}

/// Entries by key and by position. The store has no size limit of its own, so its owner must enforce one.
#[derive(Debug, Default)]
pub struct Store {
    by_key: BTreeSet<Keyed>,
    /// Empty slots are removed in one pass when they are half of all, since removing each from the middle is slow.
    by_position: VecDeque<Slot>,
    head: u64,
    last_removed_position: u64,
    bytes: u64,
    /// The footprint of the entries, without the indexes.
    entry_footprint: u64,
}

impl Store {
    /// The number of entries, including tombstones.
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// The nominal size of the entries.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The memory that the entries and their indexes take.
    pub fn footprint(&self) -> u64 {
        let by_key = self.by_key.len() as u64 * in_table::<Keyed>();
        let by_position = self.by_position.capacity() * size_of::<Slot>();
        self.entry_footprint + by_key + by_position as u64
    }

    /// The position of the latest arrival.
    pub fn head(&self) -> u64 {
        self.head
    }

    /// The highest position of an entry that was removed without a successor.
    ///
    /// A reader whose position is lower has not seen that entry. If it was a tombstone, the reader has missed a
    /// deletion.
    pub fn last_removed_position(&self) -> u64 {
        self.last_removed_position
    }

    /// The newest entry of a key, which may be a tombstone.
    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.by_key.get(key).map(|keyed| &keyed.entry)
    }

    /// Whether the entry of its key is exactly this one.
    pub(crate) fn contains(&self, entry: &Entry) -> bool {
        self.get(entry.key_bytes()) == Some(entry)
    }

    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        self.by_key.contains(key)
    }

    pub(crate) fn position_of(&self, key: &[u8]) -> Option<u64> {
        self.by_key.get(key).map(|keyed| keyed.position)
    }

    /// Adds an entry at the next position, and returns the one that it replaces. Unlike `merge`, this compares no
    /// versions.
    pub fn insert(&mut self, entry: Entry) -> Option<Entry> {
        self.head += 1;
        self.bytes += entry.memory();
        self.entry_footprint += entry.footprint();
        self.by_position.push_back(Slot { position: self.head, entry: Some(entry.clone()) });
        let old = self.by_key.replace(Keyed { entry, position: self.head })?;
        self.vacate_slot(&old);
        Some(old.entry)
    }

    /// Adds an entry, unless its key has that version or a later one. Returns whether it was added.
    pub(crate) fn merge(&mut self, entry: &Entry) -> bool {
        let is_new = self.get(entry.key_bytes()).is_none_or(|held| entry.supersedes(held));
        if is_new {
            self.insert(entry.clone());
        }
        is_new
    }

    /// Removes the entry of a key, and leaves no tombstone. Readers get no change for that: see
    /// `last_removed_position`.
    pub fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let old = self.by_key.take(key)?;
        self.last_removed_position = self.last_removed_position.max(old.position);
        self.vacate_slot(&old);
        Some(old.entry)
    }

    /// Takes a replaced or removed entry out of `by_position` and `bytes`. It must have left `by_key` already.
    fn vacate_slot(&mut self, old: &Keyed) {
        self.bytes -= old.entry.memory();
        self.entry_footprint -= old.entry.footprint();
        let index = self.by_position.partition_point(|slot| slot.position < old.position);
        if let Some(slot) = self.by_position.get_mut(index) {
            slot.entry = None;
        }
        while self.by_position.front().is_some_and(|slot| slot.entry.is_none()) {
            self.by_position.pop_front();
        }
        // The capacity that stays leaves room to grow until the next pass.
        if self.by_position.len() > 2 * self.by_key.len() + SPARE_SLOTS {
            self.by_position.retain(|slot| slot.entry.is_some());
            self.by_position.shrink_to(3 * self.by_key.len());
        }
        if self.by_position.capacity() > 4 * self.by_position.len() + SPARE_SLOTS {
            self.by_position.shrink_to(2 * self.by_position.len());
        }
    }

    /// The entry that arrived at a position, unless it was replaced or removed.
    pub fn at(&self, position: u64) -> Option<&Entry> {
        let index = self.by_position.binary_search_by_key(&position, |slot| slot.position).ok()?;
        self.by_position.get(index)?.entry.as_ref()
    }

    /// The entries that arrived after a position, each with its own position.
    pub fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Entry)> {
        let first = self.by_position.partition_point(|slot| slot.position <= position);
        self.by_position.range(first..).filter_map(|slot| Some((slot.position, slot.entry.as_ref()?)))
    }

    /// All entries, the earliest arrival first.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.after(0).map(|(_, entry)| entry)
    }

    /// The entries that a filter asks for, in the order of their keys.
    pub fn matching<'a>(&'a self, filter: &'a TopicFilter) -> impl Iterator<Item = &'a Entry> {
        self.matching_after(filter, None).map(|(_, entry)| entry)
    }

    /// The entries that a fill, a replace or a deletion of a prefix may delete. A wider prefix spares targets.
    pub fn replaceable<'a>(&'a self, prefix: &'a TopicFilter) -> impl Iterator<Item = &'a Entry> {
        self.matching(prefix).filter(|entry| !is_spared(entry.key_bytes(), prefix.as_str()))
    }

    /// Like [`Self::matching`], but only the entries after `last_key`, and each with its position.
    /// A reader continues a listing with this, so `last_key` must be a key that the filter matches.
    pub(crate) fn matching_after<'a>(
        &'a self,
        filter: &'a TopicFilter,
        last_key: Option<&[u8]>,
    ) -> impl Iterator<Item = (u64, &'a Entry)> + use<'a> {
        // All matching keys are adjacent, and begin at the stem.
        let stem = stem(filter).as_bytes();
        let start = last_key.map_or(Bound::Included(stem), Bound::Excluded);
        let is_within = move |key: &[u8]| if filter.prefix().is_some() { key.starts_with(stem) } else { key == stem };
        self.by_key
            .range::<[u8], _>((start, Bound::Unbounded))
            .take_while(move |keyed| is_within(keyed.entry.key_bytes()))
            .filter(|keyed| !keyed.entry.is_mark())
            .map(|keyed| (keyed.position, &keyed.entry))
    }
}
