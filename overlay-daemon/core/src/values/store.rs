//! The newest entry of each key, in the order of the keys and in the order of their arrival.
//!
//! Nothing is queued for a reader. It has a position in the order of arrival, and an entry that is replaced moves to the
//! end. So a slow reader skips versions, and costs no memory.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use super::entry::Entry;
use crate::identity::TopicFilter;

/// An entry and its position, ordered by the key.
#[derive(Debug)]
struct Keyed(Entry, u64);

impl Borrow<[u8]> for Keyed {
    fn borrow(&self) -> &[u8] {
        self.0.key_bytes()
    }
}

impl Ord for Keyed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key_bytes().cmp(other.0.key_bytes())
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

/// Entries by key and by position. Its owner bounds it.
#[derive(Debug, Default)]
pub(super) struct Store {
    by_key: BTreeSet<Keyed>,
    /// An entry that is gone leaves a hole, until half of the slots are holes.
    by_position: VecDeque<(u64, Option<Entry>)>,
    head: u64,
    /// The highest position of an entry that was removed without a successor.
    removed: u64,
    bytes: u64,
}

impl Store {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The position of the latest arrival.
    pub(super) fn head(&self) -> u64 {
        self.head
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.by_key.get(key).map(|keyed| &keyed.0)
    }

    /// Adds an entry, and returns the one that it replaces.
    pub(super) fn insert(&mut self, entry: Entry) -> Option<Entry> {
        self.head += 1;
        self.bytes += entry.memory();
        self.by_position.push_back((self.head, Some(entry.clone())));
        self.by_key.replace(Keyed(entry, self.head)).map(|old| self.vacate(old))
    }

    /// Adds an entry, unless its key has that version or a later one.
    pub(super) fn merge(&mut self, entry: &Entry) -> bool {
        let is_new = self.get(entry.key_bytes()).is_none_or(|held| entry.supersedes(held));
        if is_new {
            self.insert(entry.clone());
        }
        is_new
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let old = self.by_key.take(key)?;
        self.removed = self.removed.max(old.1);
        Some(self.vacate(old))
    }

    fn vacate(&mut self, Keyed(entry, position): Keyed) -> Entry {
        self.bytes -= entry.memory();
        let index = self.by_position.partition_point(|(other, _)| *other < position);
        self.by_position.get_mut(index).into_iter().for_each(|slot| slot.1 = None);
        while self.by_position.front().is_some_and(|(_, entry)| entry.is_none()) {
            self.by_position.pop_front();
        }
        if self.by_position.len() > 2 * self.by_key.len() + 16 {
            self.by_position.retain(|(_, entry)| entry.is_some());
            self.by_position.shrink_to(3 * self.by_key.len());
        }
        entry
    }

    /// The entries that arrived after a position, each with its own.
    pub(super) fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Entry)> {
        let first = self.by_position.partition_point(|(other, _)| *other <= position);
        self.by_position.range(first..).filter_map(|(position, entry)| Some((*position, entry.as_ref()?)))
    }

    /// All entries, the earliest arrival first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.after(0).map(|(_, entry)| entry)
    }

    /// The entries that a filter asks for, in the order of their keys.
    pub(super) fn matching<'a>(&'a self, filter: &'a TopicFilter) -> impl Iterator<Item = &'a Entry> {
        self.matching_after(filter, None).map(|keyed| &keyed.0)
    }

    fn matching_after<'a>(
        &'a self,
        filter: &'a TopicFilter,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = &'a Keyed> + use<'a> {
        let first = filter.prefix().unwrap_or(filter.as_str()).as_bytes();
        let range = (key.map_or(Bound::Included(first), Bound::Excluded), Bound::Unbounded);
        let is_within = move |keyed: &&Keyed| match filter.prefix() {
            Some(_) => keyed.0.key_bytes().starts_with(first),
            None => keyed.0.key_bytes() == first,
        };
        self.by_key.range::<[u8], _>(range).take_while(is_within).filter(|keyed| !keyed.0.is_mark())
    }
}

/// Reads the entries that some filters ask for: first those that the store had, by key, and then each change.
#[derive(Debug)]
pub(super) struct Cursor {
    /// They are sorted, and none covers another.
    filters: Vec<TopicFilter>,
    /// The filter whose keys are being read, and the last entry of those.
    listing: (usize, Option<Entry>),
    position: u64,
}

impl Cursor {
    pub(super) fn new(filters: &[TopicFilter], store: &Store) -> Self {
        let mut distinct = filters.to_vec();
        distinct.retain(|filter| !filters.iter().any(|other| other != filter && other.covers(filter)));
        distinct.sort();
        distinct.dedup();
        Self { filters: distinct, listing: (0, None), position: store.head }
    }

    pub(super) fn filters(&self) -> &[TopicFilter] {
        &self.filters
    }

    /// Whether a tombstone may have been purged before this cursor came to it.
    pub(super) fn has_missed(&self, store: &Store) -> bool {
        self.position < store.removed
    }

    /// Offers entries until `take` declines one. Returns whether none is left.
    pub(super) fn read(&mut self, store: &Store, mut take: impl FnMut(&Entry) -> bool) -> bool {
        while let Some(filter) = self.filters.get(self.listing.0) {
            let (mut last, rest) =
                (None::<&Entry>, store.matching_after(filter, self.listing.1.as_ref().map(Entry::key_bytes)));
            for Keyed(entry, _) in rest.filter(|keyed| keyed.1 <= self.position) {
                if !take(entry) {
                    self.listing.1 = last.cloned().or(self.listing.1.take());
                    return false;
                }
                last = Some(entry);
            }
            self.listing = (self.listing.0 + 1, None);
        }
        for (position, entry) in store.after(self.position) {
            if self.filters.iter().any(|filter| entry.matches(filter)) && !take(entry) {
                return false;
            }
            self.position = position;
        }
        self.position = store.head;
        true
    }
}
