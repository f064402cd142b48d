//! What a mirror takes in for reads, and what it gives up when that is unused or does not fit.

use super::Mirror;
use crate::identity::TopicFilter;
use crate::time::Millis;
use crate::values::entry::Entry;
use crate::values::interests::{IDLE_MS, Interest, Progress, ReadError};
use crate::values::selection::Mode;

/// How long the unwatched keys of a token stay once its successor has them, unless they are read again.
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

    /// A read has added its key. If there are many like it, the mirror asks for their whole prefix.
    pub fn handle_miss(&mut self, key: &TopicFilter, now: Millis) {
        if let Some(prefix) = self.interests.busy_prefix(key, &self.readable, now) {
            self.add_interest(&prefix, now);
        }
    }

    pub(in crate::values) fn handle_successor(&mut self, now: Millis) {
        self.interests.age(now.before(IDLE_MS - SUCCEEDED_MS));
    }

    /// Drops what was not used for some minutes. While the mesh is away, values stay, since they could not be had again.
    pub fn evict_idle(&mut self, now: Millis) {
        let is_away = self.disconnected.is_some();
        self.evict_unwatched(|it| now.since(it.used_at) >= IDLE_MS && !(is_away && it.progress == Progress::Loaded));
    }

    /// Drops all that no reader has open.
    pub fn evict_all(&mut self) {
        self.evict_unwatched(|_| true);
    }

    fn evict_unwatched(&mut self, is_due: impl Fn(&Interest) -> bool) {
        let due = self.interests.unwatched().filter(|(_, interest)| is_due(interest));
        for filter in due.map(|(filter, _)| filter.clone()).collect::<Vec<_>>() {
            self.remove_interest(&filter, ReadError::TooLarge);
        }
    }

    /// The watched or the unwatched interests, those with the most bytes first.
    fn largest_first(&self, is_watched: bool) -> Vec<TopicFilter> {
        let chosen = self.interests.all().iter().filter(|(_, interest)| interest.is_watched() == is_watched);
        let mut filters: Vec<TopicFilter> = chosen.map(|(filter, _)| filter.clone()).collect();
        filters.sort_by_cached_key(|filter| {
            std::cmp::Reverse(self.store().matching(filter).map(Entry::memory).sum::<u64>())
        });
        filters
    }

    /// Drops what only reads have brought in, until `bytes` are free or none is left.
    pub(in crate::values) fn evict_reads(&mut self, bytes: u64, now: Millis) {
        let enough = self.store().bytes().saturating_sub(bytes);
        for filter in self.largest_first(false) {
            self.remove_interest(&filter, ReadError::TooLarge);
            if filter.prefix().is_some() {
                self.interests.handle_oversized(&filter, now);
            }
            if self.store().bytes() <= enough {
                return;
            }
        }
    }

    /// Ends its largest watches, until `bytes` are free or none is left.
    pub(in crate::values) fn end_watches(&mut self, bytes: u64) {
        let enough = self.store().bytes().saturating_sub(bytes);
        for filter in self.largest_first(true) {
            self.remove_interest(&filter, ReadError::TooLarge);
            if self.store().bytes() <= enough {
                return;
            }
        }
    }
}
