//! What a mirror takes in for reads, and what it gives up when that is unused or does not fit.

use std::cmp::Reverse;

use super::Mirror;
use crate::identity::TopicFilter;
use crate::time::Millis;
use crate::values::entry::Entry;
use crate::values::filters::stem;
use crate::values::interests::{IDLE_MS, Interest, Progress, ReadError};
use crate::values::selection::Mode;

/// How long the unwatched keys of a token stay once its successor has them, unless that token is used again.
const SUCCEEDED_MS: u64 = 15_000;

impl Mirror {
    /// Whether it has no interests, and so needs no session.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.interests.all().len() == 0
    }

    pub(in crate::values) fn used_at(&self) -> Millis {
        self.used_at
    }

    pub(in crate::values) fn has_unwatched(&self) -> bool {
        self.interests.has_unwatched()
    }

    /// Whether a read may add its key. In a fixed session, each would cause a new download of all others.
    pub(in crate::values) fn takes_reads(&self) -> bool {
        self.session.selection.mode() == Mode::Changing
    }

    /// The same for a watch, which can have a session of its own instead.
    pub(in crate::values) fn takes_watch(&self, keys: &[TopicFilter]) -> bool {
        self.takes_reads() || keys.iter().all(|filter| self.has_fixed_cover(filter))
    }

    pub(super) fn handle_use(&mut self, now: Millis) {
        self.used_at = now;
        self.succeeded_at = None;
    }

    /// `cover` has answered for `filter`. A few keys become interests of their own, so that they don't keep a whole prefix
    /// which was listed once.
    pub(super) fn keep(&mut self, filter: &TopicFilter, cover: &TopicFilter, now: Millis) {
        if filter == cover || self.interests.is_busy(stem(cover)) {
            return self.interests.handle_use(cover, now);
        }
        self.add_interest(filter, now);
        self.evict_surplus();
    }

    pub(super) fn evict_surplus(&mut self) {
        for filter in self.interests.surplus() {
            self.remove_interest(&filter);
        }
    }

    /// A read has added its key. If there are many like it, the mirror asks for their whole prefix.
    pub fn handle_miss(&mut self, key: &TopicFilter, now: Millis) {
        if let Some(prefix) = self.interests.busy_prefix(key, &self.readable, now) {
            self.add_interest(&prefix, now);
        }
    }

    /// Drops what was not used for some minutes. While the mesh is away, values stay, since they could not be had again.
    pub fn evict_idle(&mut self, now: Millis) {
        let is_away = self.disconnected.is_some();
        let is_succeeded = self.succeeded_at.is_some_and(|at| now.since(at) >= SUCCEEDED_MS);
        self.evict_unwatched(|interest| {
            let is_idle = is_succeeded || now.since(interest.used_at) >= IDLE_MS;
            let is_irreplaceable = is_away && interest.progress == Progress::Loaded;
            is_idle && !is_irreplaceable
        });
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

    /// The interests that `is_chosen`, those with the most bytes first.
    fn largest_first(&self, is_chosen: impl Fn(&Interest) -> bool) -> Vec<TopicFilter> {
        let chosen = self.interests.all().iter().filter(|(_, interest)| is_chosen(interest));
        let mut filters: Vec<TopicFilter> = chosen.map(|(filter, _)| filter.clone()).collect();
        filters.sort_by_cached_key(|filter| Reverse(self.store().matching(filter).map(Entry::memory).sum::<u64>()));
        filters
    }

    /// Drops what only reads have brought in, until `bytes` are free or none is left.
    pub(in crate::values) fn evict_reads(&mut self, bytes: u64, now: Millis) {
        let enough = self.store().bytes().saturating_sub(bytes);
        for filter in self.largest_first(|interest| !interest.is_watched()) {
            self.remove_interest(&filter);
            if filter.prefix().is_some() {
                self.interests.handle_oversized(&filter, now);
            }
            if self.store().bytes() <= enough {
                return;
            }
        }
    }

    /// Ends its largest watches, until `bytes` are free or none is left. Those that are just loading go first, so that a
    /// list ends no watch.
    pub(in crate::values) fn end_watches(&mut self, bytes: u64) {
        let enough = self.store().bytes().saturating_sub(bytes);
        let loading = self.largest_first(|interest| interest.progress == Progress::Loading);
        let loaded = self.largest_first(|interest| interest.progress == Progress::Loaded);
        for filter in loading.into_iter().chain(loaded) {
            self.interests.end_readers(&filter, ReadError::TooLarge);
            self.remove_interest(&filter);
            if self.store().bytes() <= enough {
                return;
            }
        }
    }
}
