//! Keeps a mirror small. Reads add interests all the time, so those that are unused or don't fit are evicted again.
//!
//! Interests are evicted when they are idle (`evict_idle`), too many (`evict_surplus`) or too large. For the last case,
//! `View::make_room` calls `evict_reads` once all mirrors take over half of their byte limit, and `end_watches` once
//! they exceed that limit.

use std::cmp::Reverse;

use super::Mirror;
use crate::client::values::mirroring::interests::{IDLE_MS, Interest, LoadState, ReadError};
use crate::client::values::mirroring::selection::Mode;
use crate::freshness::FRESH_MS;
use crate::identity::TopicFilter;
use crate::time::Millis;
use crate::values::model::entry::Entry;
use crate::values::model::filters::stem;

/// How long a mirror keeps its unwatched interests after the mirror of a newer token has inherited them. Reads normally
/// come with the new token from then on. Another use of the earlier mirror cancels this timeout.
const INHERITED_MS: u64 = 15_000;

impl Mirror {
    /// Whether the mirror has no interests, and so needs no session.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.interests.all().is_empty()
    }

    pub(crate) fn interest_count(&self) -> usize {
        self.interests.all().len()
    }

    pub(crate) fn used_at(&self) -> Millis {
        self.used_at
    }

    pub(crate) fn has_unwatched(&self) -> bool {
        self.interests.has_unwatched()
    }

    /// Whether a daemon answers the mirror, and so would send evicted values again.
    pub(crate) fn can_reload(&self, now: Millis) -> bool {
        let session = &self.session;
        session.standing.is_some() && !session.has_ended && now.since(session.heard_at) < FRESH_MS
    }

    /// The entries that no watch needs. One that several interests have comes once for each.
    pub(crate) fn unwatched_entries(&self) -> impl Iterator<Item = &Entry> {
        let is_under_watch = |filter| self.interests.all().covering(filter).any(|(_, cover)| cover.is_watched());
        let filters = self.interests.unwatched().filter(move |(filter, _)| !is_under_watch(filter));
        let entries = filters.flat_map(|(filter, _)| self.store().matching(filter));
        entries.filter(|entry| !self.interests.is_watched(entry.key()))
    }

    /// Whether a read may add its key. In a fixed session, each new key would need a new session, and so a new download
    /// of all other keys.
    pub(crate) fn takes_reads(&self) -> bool {
        self.session.selection.mode() == Mode::Changing
    }

    /// Whether a watch may add its keys. If not, the watch gets a mirror and a session of its own. A fixed session can
    /// serve only keys that are covered by a loaded interest which it has named.
    pub(crate) fn takes_watch(&self, keys: &[TopicFilter]) -> bool {
        self.takes_reads() || keys.iter().all(|filter| self.has_fixed_cover(filter))
    }

    /// Records a use of the mirror, which also cancels the timeout `INHERITED_MS`.
    pub(super) fn handle_use(&mut self, now: Millis) {
        self.used_at = now;
        self.inherited_at = None;
    }

    /// Records that the interest `cover` has answered a read of `filter`. `cover` is `filter` itself, or a prefix of
    /// it.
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

    /// Evicts unwatched interests if there are too many: first those that are not loaded, then the least recently used.
    pub(super) fn evict_surplus(&mut self) {
        for filter in self.interests.surplus() {
            self.remove_interest(&filter);
        }
    }

    /// Handles a read that has added its key. If many keys under one prefix were read, the mirror asks for the whole
    /// prefix, so that further reads there need no daemon. `readable` limits that prefix to what the token may read.
    pub fn handle_miss(&mut self, key: &TopicFilter, now: Millis) {
        if let Some(prefix) = self.interests.popular_prefix(key, &self.readable, now) {
            self.add_interest(&prefix, now);
        }
    }

    /// Evicts the unwatched interests that were not used for `IDLE_MS`, or that a newer mirror has inherited. While the
    /// mesh is unreachable, fully loaded interests stay, since their values could not be loaded again.
    pub fn evict_idle(&mut self, now: Millis) {
        let is_away = self.is_disconnected();
        let is_inherited = self.inherited_at.is_some_and(|at| now.since(at) >= INHERITED_MS);
        self.evict_unwatched(|interest| {
            let is_idle = is_inherited || now.since(interest.used_at) >= IDLE_MS;
            let is_irreplaceable = is_away && interest.load_state == LoadState::Loaded;
            is_idle && !is_irreplaceable
        });
    }

    /// Counts what is watched in the mirror of an earlier token as used in this one. A watch stays with its token for
    /// hours, and `evict_idle` would meanwhile drop the values that this mirror has inherited for it.
    pub(crate) fn keep_watched_in(&mut self, earlier: &Self, now: Millis) {
        for (filter, interest) in earlier.interests.all().iter() {
            if interest.is_watched() {
                self.interests.handle_use(filter, now);
            }
        }
    }

    /// Evicts all unwatched interests. Called when the token has expired, or the mirror's session has ended for good.
    pub fn evict_all(&mut self) {
        self.evict_unwatched(|_| true);
    }

    fn evict_unwatched(&mut self, is_due: impl Fn(&Interest) -> bool) {
        let due = self.interests.unwatched().filter(|(_, interest)| is_due(interest));
        for filter in due.map(|(filter, _)| filter.clone()).collect::<Vec<_>>() {
            self.remove_interest(&filter);
        }
    }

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
            // Remember that the prefix did not fit, or `handle_miss` would soon ask for it again.
            if filter.prefix().is_some() {
                self.interests.handle_oversized(&filter, now);
            }
        }
    }

    /// Ends the mirror's largest watches, until `bytes` are free or none is left. Interests that are still loading go
    /// first, so that an oversized list fails by itself and ends no established watch. Interests for which no daemon
    /// has begun to send values are skipped.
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
            self.interests.end_readers(&filter, &ReadError::TooLarge);
            self.remove_interest(&filter);
            evicted.push(filter);
            if self.store().bytes() <= target_bytes {
                break;
            }
        }
        evicted
    }
}
