//! Keeps a mirror small. Reads add interests all the time, so those that are unused or don't fit are evicted again.
//!
//! An *interest* is a key or prefix that the mirror holds. It is *watched* while a reader has it open. A *fixed*
//! session names its keys once, and can't add or remove any.

use std::cmp::Reverse;

use super::Mirror;
use crate::identity::TopicFilter;
use crate::time::Millis;
use crate::values::cache::interests::{IDLE_MS, Interest, LoadState, ReadError};
use crate::values::cache::selection::Mode;
use crate::values::model::entry::Entry;
use crate::values::model::filters::stem;

/// How long unwatched interests stay after the mirror of a newer token has inherited them, unless this one is used
/// again.
const INHERITED_MS: u64 = 15_000;

impl Mirror {
    /// Whether it has no interests, and so needs no session.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.interests.all().len() == 0
    }

    pub(crate) fn used_at(&self) -> Millis {
        self.used_at
    }

    pub(crate) fn has_unwatched(&self) -> bool {
        self.interests.has_unwatched()
    }

    /// Whether a read may add its key. In a fixed session, each would cause a new download of all others.
    pub(crate) fn takes_reads(&self) -> bool {
        self.session.selection.mode() == Mode::Changing
    }

    /// Whether a watch may add its keys. If not, it gets a mirror and a session of its own.
    pub(crate) fn takes_watch(&self, keys: &[TopicFilter]) -> bool {
        self.takes_reads() || keys.iter().all(|filter| self.has_fixed_cover(filter))
    }

    pub(super) fn handle_use(&mut self, now: Millis) {
        self.used_at = now;
        self.inherited_at = None;
    }

    /// Records that the interest `cover` has answered a read of `filter`.
    ///
    /// A key that is read under a prefix becomes an interest of its own, so that reads of a few keys don't keep a whole
    /// prefix that was listed once. If many keys are read there, the prefix is kept instead.
    pub(super) fn handle_answered(&mut self, filter: &TopicFilter, cover: &TopicFilter, now: Millis) {
        if filter == cover || self.interests.has_many_under(stem(cover)) {
            self.interests.handle_use(cover, now);
            return;
        }
        self.add_interest(filter, now);
        self.evict_surplus();
    }

    pub(super) fn evict_surplus(&mut self) {
        for filter in self.interests.surplus() {
            self.remove_interest(&filter);
        }
    }

    /// Handles a read that has added its key. If many keys like it were read, the mirror asks for their whole prefix.
    pub fn handle_miss(&mut self, key: &TopicFilter, now: Millis) {
        if let Some(prefix) = self.interests.popular_prefix(key, &self.readable, now) {
            self.add_interest(&prefix, now);
        }
    }

    /// Drops what was not used for some minutes. While the mesh is away, values stay, since they could not be had
    /// again.
    pub fn evict_idle(&mut self, now: Millis) {
        let is_away = self.is_disconnected();
        let is_inherited = self.inherited_at.is_some_and(|at| now.since(at) >= INHERITED_MS);
        self.evict_unwatched(|interest| {
            let is_idle = is_inherited || now.since(interest.used_at) >= IDLE_MS;
            let is_irreplaceable = is_away && interest.load_state == LoadState::Loaded;
            is_idle && !is_irreplaceable
        });
    }

    /// Counts what is watched in the mirror of an earlier token as used in this one.
    pub(crate) fn keep_watched_in(&mut self, earlier: &Self, now: Millis) {
        for (filter, interest) in earlier.interests.all().iter() {
            if interest.is_watched() {
                self.interests.handle_use(filter, now);
            }
        }
    }

    /// Drops all that no reader has open.
    pub fn evict_all(&mut self) {
        self.evict_unwatched(|_| true);
    }

    fn evict_unwatched(&mut self, is_due: impl Fn(&Interest) -> bool) {
        let due = self.interests.unwatched().filter(|(_, interest)| is_due(interest));
        for filter in due.map(|(filter, _)| filter.clone()).collect::<Vec<_>>() {
            self.remove_interest(&filter);
        }
    }

    /// The chosen interests, those with the most bytes first.
    fn largest_first(&self, is_chosen: impl Fn(&Interest) -> bool) -> Vec<TopicFilter> {
        let chosen = self.interests.all().iter().filter(|(_, interest)| is_chosen(interest));
        let mut filters: Vec<TopicFilter> = chosen.map(|(filter, _)| filter.clone()).collect();
        filters.sort_by_cached_key(|filter| Reverse(self.store().matching(filter).map(Entry::memory).sum::<u64>()));
        filters
    }

    /// Evicts the largest unwatched interests, until `bytes` are free or none is left.
    pub(crate) fn evict_reads(&mut self, bytes: u64, now: Millis) {
        let unwatched = self.largest_first(|interest| !interest.is_watched());
        for filter in self.evict_until_free(unwatched, bytes) {
            if filter.prefix().is_some() {
                self.interests.handle_oversized(&filter, now);
            }
        }
    }

    /// Ends its largest watches, until `bytes` are free or none is left. Those that are just loading go first, so that
    /// a list ends no watch.
    pub(crate) fn end_watches(&mut self, bytes: u64) {
        let mut evictable = self.largest_first(|interest| interest.load_state == LoadState::Loading);
        evictable.extend(self.largest_first(|interest| interest.load_state == LoadState::Loaded));
        self.evict_until_free(evictable, bytes);
    }

    /// Evicts interests in this order, and ends their readers, until `bytes` are free. Returns the evicted ones.
    fn evict_until_free(&mut self, evictable: Vec<TopicFilter>, bytes: u64) -> Vec<TopicFilter> {
        let target_bytes = self.store().bytes().saturating_sub(bytes);
        let mut evicted = Vec::new();
        for filter in evictable {
            self.interests.end_readers(&filter, ReadError::TooLarge);
            self.remove_interest(&filter);
            evicted.push(filter);
            if self.store().bytes() <= target_bytes {
                break;
            }
        }
        evicted
    }
}
