//! Decides which keys and prefixes a mirror holds.
//!
//! A pod should pay only for the values that it uses, so the interests are what its application has asked for lately.
//! An unwatched interest is evicted when it is no longer used or its memory is needed.
//!
//! A reader is *woken* when it has something new to read. The mirror's owner collects such readers with `take_woken`.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::TopicFilter;
use crate::time::Millis;
use crate::values::model::filters::{FilterMap, stem};

/// The most keys and prefixes that the readers of one mirror may have open.
pub const MAX_WATCHED_KEYS: usize = 8_192;
/// The most unwatched interests of one mirror. If there are more, all but [`KEPT_UNWATCHED_KEYS`] are evicted.
const MAX_UNWATCHED_KEYS: usize = 2_048;
/// How many unwatched interests an eviction leaves.
const KEPT_UNWATCHED_KEYS: usize = MAX_UNWATCHED_KEYS / 8 * 7;
/// How long an interest stays after its last use.
pub(crate) const IDLE_MS: u64 = 600_000;
/// After reads of this many different keys under one prefix, the mirror holds the whole prefix.
const MANY_KEYS: usize = 64;
/// The threshold for the prefix `*`. It is higher, since unrelated keys say little about the next one.
const MANY_UNRELATED_KEYS: usize = 1_024;
/// How many prefixes that did not fit are remembered.
const MAX_OVERSIZED: usize = 64;

/// Identifies a reader among those of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReaderId(pub(crate) u64);

/// Why a reader can't go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The reader was so slow that a tombstone was purged before it had read it.
    TooSlow,
    /// The reader's values were evicted, because they do not fit into the client's memory for values.
    TooLarge,
    /// The client has a new token, which does not allow this key or prefix of the reader.
    Forbidden(TopicFilter),
}

/// How much a mirror has of an interest's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LoadState {
    /// No daemon has begun to send them.
    Requested,
    /// A daemon has begun to send them.
    Loading,
    /// The mirror has had them all once. They may be stale by now, which the mirror reports separately.
    Loaded,
}

#[derive(Debug)]
pub(crate) struct Interest {
    pub(crate) load_state: LoadState,
    pub(crate) used_at: Millis,
    readers: BTreeSet<ReaderId>,
    /// The highest position in the mirror's store from which a tombstone of this interest was purged.
    purged_position: u64,
}

impl Interest {
    pub(crate) fn is_watched(&self) -> bool {
        !self.readers.is_empty()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Interests {
    by_filter: FilterMap<Interest>,
    watched_count: usize,
    /// Each open reader, and the reason if it has to end.
    readers: BTreeMap<ReaderId, Option<ReadError>>,
    woken: BTreeSet<ReaderId>,
    /// The prefixes that were evicted for lack of memory, and when. `popular_prefix` avoids these for `IDLE_MS`.
    oversized: BTreeMap<TopicFilter, Millis>,
}

impl Interests {
    pub(crate) fn all(&self) -> &FilterMap<Interest> {
        &self.by_filter
    }

    pub(crate) fn watched_count(&self) -> usize {
        self.watched_count
    }

    pub(crate) fn has_unwatched(&self) -> bool {
        self.by_filter.len() > self.watched_count
    }

    pub(crate) fn unwatched(&self) -> impl Iterator<Item = (&TopicFilter, &Interest)> {
        self.by_filter.iter().filter(|(_, interest)| !interest.is_watched())
    }

    /// The narrowest loaded interest that has all keys of `filter`.
    pub(crate) fn loaded_cover(&self, filter: &TopicFilter) -> Option<&TopicFilter> {
        let mut covering = self.by_filter.covering(filter);
        covering.find(|(_, interest)| interest.load_state == LoadState::Loaded).map(|(cover, _)| cover)
    }

    /// Whether a loaded interest includes this key. Only then does it mean anything that the daemon has not sent it.
    pub(crate) fn is_loaded(&self, key: &str) -> bool {
        self.by_filter.matching(key).any(|(_, interest)| interest.load_state == LoadState::Loaded)
    }

    /// Whether there are so many interests under a prefix that the next read there will probably be for yet another
    /// key.
    pub(crate) fn has_many_under(&self, stem: &str) -> bool {
        let many = if stem.is_empty() { MANY_UNRELATED_KEYS } else { MANY_KEYS };
        self.by_filter.len() >= many && self.by_filter.within(stem).nth(many - 1).is_some()
    }

    /// Records a use of an interest, which delays its eviction.
    pub(crate) fn handle_use(&mut self, filter: &TopicFilter, now: Millis) {
        if let Some(interest) = self.by_filter.get_mut(filter) {
            interest.used_at = now;
        }
    }

    /// Adds an interest unless it exists, and returns whether it is new. Under a loaded prefix, the interest is loaded
    /// from the start, because the mirror has its values already.
    pub(crate) fn add(&mut self, filter: &TopicFilter, now: Millis) -> bool {
        if self.by_filter.contains(filter) {
            return false;
        }
        let load_state = if self.loaded_cover(filter).is_some() { LoadState::Loaded } else { LoadState::Requested };
        let interest = Interest { load_state, used_at: now, readers: BTreeSet::new(), purged_position: 0 };
        self.by_filter.insert(filter.clone(), interest);
        true
    }

    /// Ends the readers of an interest: they are woken, and `error` then gives them the reason.
    pub(crate) fn end_readers(&mut self, filter: &TopicFilter, error: &ReadError) {
        let Some(interest) = self.by_filter.get(filter) else { return };
        for reader in &interest.readers {
            self.readers.insert(*reader, Some(error.clone()));
            self.woken.insert(*reader);
        }
    }

    /// Removes an interest. To tell its readers, call `end_readers` first.
    pub(crate) fn remove(&mut self, filter: &TopicFilter) {
        let Some(interest) = self.by_filter.remove(filter) else { return };
        if interest.is_watched() {
            self.watched_count -= 1;
        }
    }

    /// The lowest load state among these interests. One that does not exist counts as `Requested`.
    pub(crate) fn load_state(&self, filters: &[TopicFilter]) -> LoadState {
        let state_of = |filter| self.by_filter.get(filter).map_or(LoadState::Requested, |interest| interest.load_state);
        filters.iter().map(state_of).min().unwrap_or(LoadState::Requested)
    }

    /// Raises the state of an interest, and wakes its readers if that is a change.
    pub(crate) fn advance(&mut self, filter: &TopicFilter, load_state: LoadState) {
        let Some(interest) = self.by_filter.get_mut(filter) else { return };
        if interest.load_state < load_state {
            interest.load_state = load_state;
            self.woken.extend(&interest.readers);
        }
    }

    /// Makes all interests count as not loaded, until a daemon has sent them again. The mirror calls this when a daemon
    /// has refused its session.
    pub(crate) fn unload(&mut self) {
        for interest in self.by_filter.values_mut() {
            interest.load_state = LoadState::Requested;
        }
    }

    pub(crate) fn open(&mut self, reader: ReaderId, filters: &[TopicFilter]) {
        self.readers.insert(reader, None);
        for filter in filters {
            if let Some(interest) = self.by_filter.get_mut(filter) {
                if !interest.is_watched() {
                    self.watched_count += 1;
                }
                interest.readers.insert(reader);
            }
        }
    }

    /// Removes a reader. This counts as a use of its interests, so that they stay for a while.
    pub(crate) fn close(&mut self, reader: ReaderId, filters: &[TopicFilter], now: Millis) {
        self.readers.remove(&reader);
        self.woken.remove(&reader);
        for filter in filters {
            let Some(interest) = self.by_filter.get_mut(filter) else { continue };
            let was_reader = interest.readers.remove(&reader);
            if !was_reader {
                continue;
            }
            interest.used_at = now;
            if !interest.is_watched() {
                self.watched_count -= 1;
            }
        }
    }

    /// Why a reader can't go on, if it has read the changes of its interests up to `position`.
    pub(crate) fn error(&self, reader: ReaderId, filters: &[TopicFilter], position: u64) -> Option<ReadError> {
        if let Some(Some(error)) = self.readers.get(&reader) {
            return Some(error.clone());
        }
        let mut interests = filters.iter().filter_map(|filter| self.by_filter.get(filter));
        let has_missed_deletion = interests.any(|interest| interest.purged_position > position);
        has_missed_deletion.then_some(ReadError::TooSlow)
    }

    /// A reader that has not reached the purged tombstone has missed the deletion, and gets `TooSlow`.
    pub(crate) fn handle_purge(&mut self, key: &str, position: u64) {
        let filters: Vec<TopicFilter> = self.by_filter.matching(key).map(|(filter, _)| filter.clone()).collect();
        for filter in &filters {
            if let Some(interest) = self.by_filter.get_mut(filter) {
                interest.purged_position = interest.purged_position.max(position);
            }
        }
    }

    pub(crate) fn is_watched(&self, key: &str) -> bool {
        self.by_filter.matching(key).any(|(_, interest)| interest.is_watched())
    }

    pub(crate) fn wake(&mut self, key: &str) {
        let are_all_woken = self.woken.len() >= self.readers.len();
        if are_all_woken {
            return;
        }
        for (_, interest) in self.by_filter.matching(key) {
            self.woken.extend(&interest.readers);
        }
    }

    /// Wakes every reader, after a change that concerns all keys, such as whether the mirror is current.
    pub(crate) fn wake_all(&mut self) {
        self.woken.extend(self.readers.keys());
    }

    pub(crate) fn take_woken(&mut self) -> BTreeSet<ReaderId> {
        std::mem::take(&mut self.woken)
    }

    /// The interests to evict because there are too many. Those that are not loaded go first, since each read that
    /// fails in an outage adds one.
    pub(crate) fn surplus(&self) -> Vec<TopicFilter> {
        if self.by_filter.len() - self.watched_count <= MAX_UNWATCHED_KEYS {
            return Vec::new();
        }
        let mut unwatched: Vec<_> = self.unwatched().collect();
        unwatched.sort_by_key(|(_, interest)| (interest.load_state, interest.used_at));
        unwatched.truncate(unwatched.len() - KEPT_UNWATCHED_KEYS);
        unwatched.into_iter().map(|(filter, _)| filter.clone()).collect()
    }

    /// Records that a prefix did not fit, so that reads don't ask for it again for a while.
    pub(crate) fn handle_oversized(&mut self, prefix: &TopicFilter, now: Millis) {
        self.oversized.retain(|_, at| now.since(*at) < IDLE_MS);
        if self.oversized.len() < MAX_OVERSIZED {
            self.oversized.insert(prefix.clone(), now);
        }
    }

    /// The narrowest prefix of `key` under which many keys were read. It ends with a separator, or is the widest prefix
    /// that the token lets the client read.
    ///
    /// Most lookups in a list of revoked keys are misses, each for another key. Only the whole list can answer those.
    ///
    /// `readable` has the filters that the token grants. Returns None if the token grants no prefix of `key`, if too
    /// few keys were read, or if the prefix has lately not fitted.
    pub(crate) fn popular_prefix(
        &self,
        key: &TopicFilter,
        readable: &[TopicFilter],
        now: Millis,
    ) -> Option<TopicFilter> {
        let covering_grants = readable.iter().filter(|granted| granted.covers(key));
        let widest_grant = covering_grants.min_by_key(|granted| stem(granted).len())?;
        let shortest_length = widest_grant.prefix()?.len();
        let popular = possible_stems(key.as_str(), shortest_length).find(|stem| self.has_many_under(stem))?;
        let prefix: TopicFilter = format!("{popular}*").parse().ok()?;
        if self.is_oversized(&prefix, now) {
            return None;
        }
        Some(prefix)
    }

    /// Whether this prefix, or a narrower one, has lately not fitted.
    fn is_oversized(&self, prefix: &TopicFilter, now: Millis) -> bool {
        self.oversized.iter().any(|(other, at)| prefix.covers(other) && now.since(*at) < IDLE_MS)
    }
}

/// The beginnings of `key` that a mirror could hold as a prefix, the longest first. Each ends with a separator, except
/// for the last one, which has `shortest_length` bytes.
fn possible_stems(key: &str, shortest_length: usize) -> impl Iterator<Item = &str> {
    let after_separators = key.rmatch_indices(['/', '.', ':']).map(|(index, _)| index + 1);
    let longer_lengths = after_separators.filter(move |length| *length > shortest_length);
    longer_lengths.chain([shortest_length]).filter_map(|length| key.get(..length))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> TopicFilter {
        text.parse().unwrap()
    }

    #[test]
    fn many_keys_lead_to_their_narrowest_prefix_that_the_token_grants() {
        for (granted, keys, count, want) in [
            ("*", "revoked/N", 63, None),
            ("*", "revoked/N", 64, Some("revoked/*")),
            ("*", "users/N/plan", 64, Some("users/*")),
            ("*", "eu/revoked:N", 64, Some("eu/revoked:*")),
            ("revoked/key-*", "revoked/key-N", 64, Some("revoked/key-*")),
            ("*", "key-N", 1_023, None),
            ("*", "key-N", 1_024, Some("*")),
            ("other/*", "revoked/N", 64, None),
        ] {
            let key = |number: usize| filter(&keys.replace('N', &number.to_string()));
            let mut interests = Interests::default();
            for number in 0..count {
                interests.add(&key(number), Millis(0));
            }
            assert_eq!(interests.popular_prefix(&key(0), &[filter(granted)], Millis(0)), want.map(filter), "{keys}");
        }
    }

    #[test]
    fn the_least_recently_used_leave_and_watched_and_loaded_ones_stay() {
        let mut interests = Interests::default();
        for number in 0..=MAX_UNWATCHED_KEYS {
            interests.add(&filter(&number.to_string()), Millis(number as u64));
        }
        interests.open(ReaderId(1), &[filter("0")]);
        assert_eq!(interests.surplus(), []);
        interests.advance(&filter("1"), LoadState::Loaded);
        interests.add(&filter("last"), Millis(9_000));
        // There is one unwatched interest too many, so 257 are evicted to get down to `KEPT_UNWATCHED_KEYS`. Key 0 is
        // watched and key 1 is loaded, so the oldest of the others are chosen.
        let oldest: Vec<TopicFilter> = (2..=258).map(|number| filter(&number.to_string())).collect();
        assert_eq!(interests.surplus(), oldest);
    }
}
