//! The newest entry of each key, in the order of the keys and in the order of their arrival.
//!
//! Nothing is queued for a reader. It has a position in the order of arrival, and an entry that is replaced moves to the
//! end. So a slow reader skips versions, and costs no memory.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use super::entry::Entry;
use super::filters::{FilterMap, distinct, stem};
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
        let first = stem(filter).as_bytes();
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
    filters: FilterMap<()>,
    /// The filters whose keys are still to be read by key.
    unlisted: VecDeque<TopicFilter>,
    /// The last entry that was read of the first of those.
    last_listed: Option<Entry>,
    position: u64,
}

impl Cursor {
    pub(super) fn new(filters: &[TopicFilter], store: &Store) -> Self {
        let mut cursor =
            Self { filters: FilterMap::default(), unlisted: VecDeque::new(), last_listed: None, position: store.head };
        cursor.add(&distinct(filters), None);
        cursor
    }

    pub(super) fn filters(&self) -> &FilterMap<()> {
        &self.filters
    }

    /// It has read all changes up to here.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    pub(super) fn is_listing(&self) -> bool {
        !self.unlisted.is_empty()
    }

    /// Reads the entries of further filters: all of them, or only those that arrived `after` a position.
    pub(super) fn add(&mut self, filters: &[TopicFilter], after: Option<u64>) {
        for filter in filters {
            self.filters.insert(filter.clone(), ());
        }
        match after {
            Some(position) => self.position = self.position.min(position),
            None => self.unlisted.extend(distinct(filters)),
        }
    }

    /// Returns whether it had that filter.
    pub(super) fn remove(&mut self, filter: &TopicFilter) -> bool {
        self.filters.remove(filter).is_some()
    }

    /// Whether a tombstone may have been purged before this cursor came to it.
    pub(super) fn has_missed(&self, store: &Store) -> bool {
        self.position < store.removed
    }

    /// Offers entries until `take` declines one. Returns whether none is left.
    pub(super) fn read(&mut self, store: &Store, mut take: impl FnMut(&Entry) -> bool) -> bool {
        self.list(store, &mut take) && self.read_changes(store, &mut take)
    }

    fn list(&mut self, store: &Store, take: &mut impl FnMut(&Entry) -> bool) -> bool {
        while let Some(filter) = self.unlisted.front() {
            let rest = store.matching_after(filter, self.last_listed.as_ref().map(Entry::key_bytes));
            let mut last: Option<&Entry> = None;
            for Keyed(entry, _) in rest.filter(|keyed| keyed.1 <= self.position) {
                if !take(entry) {
                    self.last_listed = last.cloned().or(self.last_listed.take());
                    return false;
                }
                last = Some(entry);
            }
            self.unlisted.pop_front();
            self.last_listed = None;
        }
        true
    }

    fn read_changes(&mut self, store: &Store, take: &mut impl FnMut(&Entry) -> bool) -> bool {
        if self.has_no_changes(store) {
            self.position = store.head;
        }
        for (position, entry) in store.after(self.position) {
            if !entry.is_mark() && self.filters.matches(entry.key()) && !take(entry) {
                return false;
            }
            self.position = position;
        }
        self.position = store.head;
        true
    }

    /// Spares a cursor with a few keys the walk through many changes of others.
    fn has_no_changes(&self, store: &Store) -> bool {
        let is_cheaper = !self.filters.has_prefixes() && (self.filters.len() as u64) < store.head - self.position;
        let is_read = |key: &TopicFilter| {
            store.by_key.get(key.as_str().as_bytes()).is_none_or(|Keyed(_, position)| *position <= self.position)
        };
        is_cheaper && self.filters.filters().all(is_read)
    }
}
