//! Reads a store for one watcher, in pieces of any size, while the store keeps changing.
//!
//! A cursor first *lists* the entries that the store had when it began, in the order of their keys. It then follows the
//! changes, in the order of their arrival. An entry that changes during the listing is left out there, and comes as a
//! change.
//!
//! Marks are no values, so a cursor skips them.
//!
//! A daemon has a cursor for each client's watch. A client uses cursors to read its own copy of the values.

use std::collections::VecDeque;

use super::entry::Entry;
use super::filters::{FilterMap, distinct};
use super::store::Store;
use crate::identity::TopicFilter;

/// How far one watcher has read a store.
#[derive(Debug)]
pub struct StoreCursor {
    filters: FilterMap<()>,
    /// The filters whose entries are still to be listed.
    unlisted: VecDeque<TopicFilter>,
    /// The last entry that was listed for the first of those filters. The listing resumes after its key.
    last_listed: Option<Entry>,
    /// The position up to which the cursor has read all changes. The listing covers the entries up to here, and later
    /// ones come as changes.
    position: u64,
}

impl StoreCursor {
    /// A cursor that lists the present entries of `filters`. `distinct` drops each filter that another one covers, so
    /// that no entry is listed twice.
    pub fn new(filters: &[TopicFilter], store: &Store) -> Self {
        let mut cursor = Self {
            filters: FilterMap::default(),
            unlisted: VecDeque::new(),
            last_listed: None,
            position: store.head(),
        };
        cursor.add(&distinct(filters), None);
        cursor
    }

    /// The keys and prefixes that it reads.
    pub fn filters(&self) -> &FilterMap<()> {
        &self.filters
    }

    /// The position up to which it has read all changes.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Moves to a later position. No change before it may concern the cursor's filters.
    ///
    /// A daemon does not poll a watcher while no change concerns it, and calls this to let the cursor catch up.
    /// Otherwise the removed tombstone of another key could make `may_have_missed_deletion` true.
    pub fn skip_to(&mut self, position: u64) {
        self.position = position;
    }

    /// Whether the existing keys of a filter are still to be read.
    pub fn is_listing(&self) -> bool {
        !self.unlisted.is_empty()
    }

    /// Adds filters. Their entries are listed, unless `after` says that only the changes after a position are wanted.
    ///
    /// A client sets `after` if it has the entries up to there from an earlier stream at the same daemon. All filters
    /// share one position, so moving back may offer changes of the other filters a second time.
    pub fn add(&mut self, filters: &[TopicFilter], after: Option<u64>) {
        for filter in filters {
            self.filters.insert(filter.clone(), ());
        }
        match after {
            Some(position) => self.position = self.position.min(position),
            None => self.unlisted.extend(distinct(filters)),
        }
    }

    /// Stops following a filter. Call it only while `is_listing` is false, since a filter that is still to be listed
    /// would be listed anyway.
    pub fn remove(&mut self, filter: &TopicFilter) {
        self.filters.remove(filter);
    }

    /// Whether a tombstone may have been removed from the store before this cursor came to it. The watcher would never
    /// learn of that deletion, so a daemon ends such a watch as too slow.
    pub fn may_have_missed_deletion(&self, store: &Store) -> bool {
        self.position < store.last_removed_position()
    }

    /// Offers entries to `take` until that returns false. The declined entry is offered again next time. Returns
    /// whether all entries were taken.
    pub fn read(&mut self, store: &Store, mut take: impl FnMut(&Entry) -> bool) -> bool {
        let has_listed_all = self.list(store, &mut take);
        if !has_listed_all {
            return false;
        }
        self.read_changes(store, &mut take)
    }

    /// Offers the entries of the unlisted filters to `take`. Returns whether the listing is complete.
    fn list(&mut self, store: &Store, take: &mut impl FnMut(&Entry) -> bool) -> bool {
        while let Some(filter) = self.unlisted.front() {
            let mut last_taken: Option<&Entry> = None;
            for (position, entry) in store.matching_after(filter, self.last_listed.as_ref().map(Entry::key_bytes)) {
                // This entry has arrived after the position that the listing covers. It comes as a change instead.
                if position > self.position {
                    continue;
                }
                let is_taken = take(entry);
                if !is_taken {
                    // If this call has taken nothing, the listing resumes where it did this time.
                    if let Some(last_taken) = last_taken {
                        self.last_listed = Some(last_taken.clone());
                    }
                    return false;
                }
                last_taken = Some(entry);
            }
            self.unlisted.pop_front();
            self.last_listed = None;
        }
        true
    }

    /// Offers the matching entries after `position` to `take`. Returns whether all of them were taken.
    fn read_changes(&mut self, store: &Store, take: &mut impl FnMut(&Entry) -> bool) -> bool {
        if self.can_skip_changes(store) {
            self.position = store.head();
        }
        for (position, entry) in store.after(self.position) {
            if !entry.is_mark() && self.filters.matches(entry.key()) {
                let is_taken = take(entry);
                if !is_taken {
                    return false;
                }
            }
            self.position = position;
        }
        self.position = store.head();
        true
    }

    /// Whether none of the unread changes concerns the cursor, if that is cheap to find out. For a few keys without
    /// prefixes, looking each of them up is cheaper than walking through many changes.
    fn can_skip_changes(&self, store: &Store) -> bool {
        // A prefix can match any number of keys, so no single lookup answers for it.
        if self.filters.has_prefixes() {
            return false;
        }
        let changes = store.head() - self.position;
        // So few changes take no more steps to read than the keys take to look up.
        if changes <= self.filters.len() as u64 {
            return false;
        }
        let mut positions = self.filters.filters().filter_map(|key| store.position_of(key.as_str().as_bytes()));
        positions.all(|position| position <= self.position)
    }
}
