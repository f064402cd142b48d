//! The values of one tenant: which entry wins, what a replace deletes, what expires, and when a tombstone goes.

use std::num::NonZeroUsize;

use lru::LruCache;

use super::capacity::{Growth, Usage};
use super::entry::{Entry, Kind, NEVER, Version};
use super::marks::{Fill, Unfilled};
use super::notes::{Note, Notes, PrefixClocks};
use super::purge::{Purge, Watermark};
use super::reports::is_report;
use super::store::Store;
use super::wire::Horizon;
use crate::config::ValueLimits;
use crate::identity::TopicFilter;

/// Daemons compare their entries in so many buckets.
pub(super) const BUCKETS: usize = 1_024;
/// For this long after a source has begun to read, no later tombstone under its prefix is purged.
pub(super) const REPLACE_MS: u64 = 600_000;
/// Replaced versions that are remembered. Daemons of version 0.3 leave no receipts, and so only this shows that one of
/// their requests is repeated.
const MAX_REPLACED: NonZeroUsize = NonZeroUsize::MIN.saturating_add(16_383);

/// What a table needs to know for any change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules<'a> {
    pub(super) limits: &'a ValueLimits,
    /// What the other tenants take of them.
    pub(super) others: Usage,
    /// The time of the mesh, in milliseconds since 1970.
    pub(super) now_ms: u64,
}

impl Rules<'_> {
    fn has_source(&self, entry: &Entry) -> bool {
        self.limits.sources.iter().any(|source| entry.matches(source))
    }

    /// For how long a replace is remembered, and may be under way.
    pub(super) fn replace_memory_ms(&self) -> u64 {
        self.limits.tombstone_ms.max(REPLACE_MS)
    }
}

/// What a table has counted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) values: u64,
    pub(super) without_source: u64,
    pub(super) tombstones: u64,
    pub(super) tombstone_bytes: u64,
    /// Reports and their tombstones, which none of the counts above includes.
    pub(super) report_entries: u64,
    pub(super) report_bytes: u64,
    pub(super) report_tombstone_bytes: u64,
    /// How often the large values have changed, and the keys whose content is lost.
    pub(super) object_changes: u64,
    pub(super) lost_changes: u64,
    /// Keys that came from a peer although they are older than a purged tombstone.
    pub(super) returned: u64,
}

/// What has become of a peer's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Merged {
    /// It is stored, or is no news.
    Done,
    /// It has caused a tombstone that the peer may lack.
    CreatedTombstone,
    NoCapacity,
}

#[derive(Debug)]
pub(super) struct Table {
    store: Store,
    /// The entries that name an object, and the tombstones of those whose object is lost.
    objects: Store,
    lost: Store,
    notes: Notes,
    /// The sum of the hashes in each bucket. It is empty until there is an entry.
    digests: Vec<u64>,
    /// The clock of each replaced version, by its tag.
    replaced: LruCache<u64, u64>,
    pub(super) horizon: Horizon,
    purge: Purge,
    /// Nothing ends before this time.
    due_ms: u64,
    counts: Counts,
}

/// The bucket of an entry. Two versions of a key are mostly in different ones, and then both differ.
pub(super) fn bucket(entry: &Entry) -> usize {
    (entry.version().tag % BUCKETS as u64) as usize
}

impl Table {
    pub(super) fn new() -> Self {
        Self {
            store: Store::default(),
            objects: Store::default(),
            lost: Store::default(),
            notes: Notes::default(),
            digests: Vec::new(),
            replaced: LruCache::sparse(MAX_REPLACED),
            horizon: Horizon::NONE,
            purge: Purge::default(),
            due_ms: NEVER,
            counts: Counts::default(),
        }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &Entry> {
        self.objects.iter()
    }

    /// The tombstones of the large values whose object is lost.
    pub(super) fn lost(&self) -> &Store {
        &self.lost
    }

    pub(super) fn notes(&self) -> &Notes {
        &self.notes
    }

    pub(super) fn purge(&self) -> Purge {
        self.purge
    }

    pub(super) fn digests(&self) -> &[u64] {
        if self.store.len() == 0 { &[] } else { &self.digests }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    pub(super) fn usage(&self) -> Usage {
        let Counts { report_entries, report_bytes, .. } = self.counts;
        Usage { keys: self.store.len() as u64 - report_entries, bytes: self.store.bytes() - report_bytes, report_bytes }
    }

    pub(super) fn tombstones(&self) -> Usage {
        let Counts { tombstones, tombstone_bytes, report_tombstone_bytes, .. } = self.counts;
        Usage { keys: tombstones, bytes: tombstone_bytes, report_bytes: report_tombstone_bytes }
    }

    pub(super) fn fill(&self, source: &TopicFilter) -> Fill {
        Fill::of(source, &self.store, self.horizon)
    }

    /// A write with a version up to this time is refused: the tombstone that would beat it may be gone.
    pub(super) fn fence_ms(&self) -> u64 {
        self.purge.fence_ms().max(self.horizon.purged_ms)
    }

    /// The clock of the version with this tag, if the key has or had it.
    pub(super) fn clock_of(&self, key: &[u8], tag: u64) -> Option<u64> {
        let held = self.store.get(key)?.version();
        if held.tag == tag { Some(held.clock) } else { self.replaced.peek(&tag).copied() }
    }

    /// Takes an entry of a peer if it is newer.
    pub(super) fn merge(&mut self, mut entry: Entry, rules: Rules<'_>) -> Merged {
        let mut merged = Merged::Done;
        if let Some(tombstone) = entry.cut_off(self.notes.cutoff(entry.key_bytes()), rules.now_ms) {
            entry = tombstone;
            merged = Merged::CreatedTombstone;
        } else if !entry.is_tombstone() && entry.stamp().at_ms <= rules.now_ms {
            entry = expired(&entry, rules);
        }
        let held = self.store.get(entry.key_bytes());
        if let Some(held) = held.filter(|held| !entry.supersedes(held)) {
            if held.version() != entry.version() {
                self.replaced.put(entry.version().tag, entry.version().clock);
            }
            return Merged::Done;
        }
        if held.is_none() && is_purgeable(&entry) && self.ends_ms(&entry, rules) <= rules.now_ms {
            return Merged::Done;
        }
        let mut growth = Growth::default();
        growth.count(&entry, held);
        if !growth.lack_below_hard_cap(self.usage() + rules.others, rules.limits).is_zero() {
            // A full daemon would refuse every write. The report's follower soon writes it again.
            return if is_report(&entry) { Merged::Done } else { Merged::NoCapacity };
        }
        // This daemon would have had the key, unless it was deleted or written during a very long separation.
        let is_old = entry.version().unix_ms() <= self.horizon.purged_ms;
        if held.is_none() && is_old && !entry.is_tombstone() && !entry.is_mark() {
            self.counts.returned += 1;
            self.void_marks(&entry, NEVER, Unfilled::ReturnedKey, rules);
            merged = Merged::CreatedTombstone;
        }
        self.insert(entry, rules);
        merged
    }

    /// Takes a note, from a peer or for a client's request.
    pub(super) fn add_note(&mut self, note: Note, rules: Rules<'_>) {
        match note {
            Note::Receipt { tag, clock } => self.notes.add_receipt(tag, clock),
            Note::Prefix(prefix, clocks) => self.add_prefix(&prefix, clocks, rules),
        }
    }

    fn add_prefix(&mut self, prefix: &TopicFilter, mut clocks: PrefixClocks, rules: Rules<'_>) {
        let known = self.notes.prefix(prefix);
        if known.is_none() {
            // Until now, nobody has noted whether a purge concerned this prefix.
            clocks.outdated_ms = clocks.outdated_ms.max(self.horizon.purged_ms);
        }
        if clocks.cutoff > known.map_or(0, |known| known.cutoff) {
            let older = self.store.matching(prefix);
            let tombstones: Vec<Entry> = older.filter_map(|entry| entry.cut_off(clocks.cutoff, rules.now_ms)).collect();
            for tombstone in tombstones {
                self.insert(tombstone, rules);
            }
            // The tombstones that were kept for this replace may go.
            self.due_ms = 0;
        }
        if !is_note_expired(clocks, rules) || known.is_some() {
            self.notes.add_prefix(prefix, clocks);
        }
    }

    /// Stores an entry that supersedes the one of its key.
    pub(super) fn insert(&mut self, entry: Entry, rules: Rules<'_>) {
        if entry.kind() == Kind::Forgotten {
            let cause = if entry.lost_until_ms().is_some() { Unfilled::LostContent } else { Unfilled::Lifetime };
            self.void_marks(&entry, entry.stamp().at_ms, cause, rules);
        }
        self.due_ms = self.due_ms.min(self.ends_ms(&entry, rules));
        if let Some(old) = self.store.insert(entry.clone()) {
            self.replaced.put(old.version().tag, old.version().clock);
            self.account(&old, Direction::Removed, rules);
        }
        self.account(&entry, Direction::Added, rules);
    }

    fn account(&mut self, entry: &Entry, direction: Direction, rules: Rules<'_>) {
        let Version { clock, tag } = entry.version();
        let hash = (tag ^ clock.rotate_left(32)).wrapping_mul(if entry.is_tombstone() { 3 } else { 1 }) | 1;
        self.digests.resize(BUCKETS, 0);
        direction.change(&mut self.digests[bucket(entry)], hash);
        if entry.is_mark() {
            return;
        }
        if is_report(entry) {
            let tombstone_bytes = if entry.is_tombstone() { entry.memory() } else { 0 };
            direction.change(&mut self.counts.report_entries, 1);
            direction.change(&mut self.counts.report_bytes, entry.memory());
            direction.change(&mut self.counts.report_tombstone_bytes, tombstone_bytes);
        } else if entry.is_tombstone() {
            direction.change(&mut self.counts.tombstones, 1);
            direction.change(&mut self.counts.tombstone_bytes, entry.memory());
        } else {
            direction.change(&mut self.counts.values, 1);
            direction.change(&mut self.counts.without_source, u64::from(!rules.has_source(entry)));
        }
        if entry.kind() == Kind::Object {
            self.counts.object_changes += 1;
            direction.index(&mut self.objects, entry);
        } else if entry.lost_until_ms().is_some() {
            self.counts.lost_changes += 1;
            direction.index(&mut self.lost, entry);
        }
    }

    /// No daemon has the object of this value. Nothing happens if the key has a later version by now.
    pub(super) fn forget_content(&mut self, value: &Entry, rules: Rules<'_>) {
        let held = self.objects.get(value.key_bytes()).filter(|held| held.version() == value.version());
        if let Some(held) = held {
            self.insert(held.lost(rules.now_ms), rules);
        }
    }

    /// Makes the source of a key unknown, if it was marked as complete until `until_ms`.
    fn void_marks(&mut self, entry: &Entry, until_ms: u64, cause: Unfilled, rules: Rules<'_>) {
        for source in rules.limits.sources.iter().filter(|source| entry.matches(source)) {
            let mark = self.store.get(source.as_str().as_bytes());
            if let Some(mark) = mark.filter(|mark| !mark.is_tombstone() && mark.version().unix_ms() <= until_ms) {
                self.insert(mark.forgotten(rules.now_ms, cause.remark()), rules);
            }
        }
    }

    /// Looks at all entries again, since the limits have changed.
    pub(super) fn handle_limits(&mut self, limits: &ValueLimits) {
        self.due_ms = 0;
        let sourced = limits.sources.iter().flat_map(|source| self.store.matching(source));
        let with_source = sourced.filter(|entry| !entry.is_tombstone() && !is_report(entry)).count() as u64;
        self.counts.without_source = self.counts.values.saturating_sub(with_source);
    }

    /// Takes a step in the agreement on a purge, and carries out what that releases.
    pub(super) fn change_purge(&mut self, rules: Rules<'_>, change: impl FnOnce(&mut Purge)) {
        let released = self.purge.released();
        change(&mut self.purge);
        if self.purge.released() != released {
            self.due_ms = 0;
            self.expire(rules);
        }
    }

    /// Until when a tombstone is kept for a source that is reading: its replace must not bring that key back.
    fn kept_until_ms(&self, tombstone: &Entry) -> u64 {
        let is_reading = |clocks: &PrefixClocks| clocks.cutoff < clocks.begun;
        let since_begun = |clocks: &PrefixClocks| Version::ms_of(clocks.begun) <= tombstone.version().unix_ms();
        let covering = self.notes.covering(tombstone.key_bytes()).map(|(_, clocks)| clocks);
        let begun = covering.filter(is_reading).filter(since_begun).map(|clocks| clocks.begun).max();
        begun.map_or(0, |clock| Version::ms_of(clock) + REPLACE_MS)
    }

    /// The tombstones that a purge could remove now.
    pub(super) fn spare_tombstones(&self, now_ms: u64) -> impl Iterator<Item = &Entry> {
        let present = Watermark { version_ms: now_ms, ended_ms: now_ms };
        let tombstones = self.store.iter().filter(|entry| is_purgeable(entry));
        tombstones.filter(move |entry| present.covers(Watermark::of(entry)) && self.kept_until_ms(entry) <= now_ms)
    }

    /// When a value expires, or a tombstone is purged.
    fn ends_ms(&self, entry: &Entry, rules: Rules<'_>) -> u64 {
        if !entry.is_tombstone() {
            return entry.stamp().at_ms;
        }
        if !is_purgeable(entry) {
            return entry.lost_until_ms().unwrap_or(NEVER);
        }
        let is_released = self.purge.released().covers(Watermark::of(entry));
        let ends_ms = if is_released { 0 } else { entry.stamp().at_ms.saturating_add(rules.limits.tombstone_ms) };
        if ends_ms <= rules.now_ms { self.kept_until_ms(entry) } else { ends_ms }
    }

    /// Ends the values and purges the tombstones whose time is over.
    pub(super) fn expire(&mut self, rules: Rules<'_>) {
        let outdated = self.notes.prefixes().filter(|(_, clocks)| is_note_expired(*clocks, rules));
        for prefix in outdated.map(|(prefix, _)| prefix.clone()).collect::<Vec<_>>() {
            self.notes.remove_prefix(&prefix);
        }
        if rules.now_ms < self.due_ms {
            return;
        }
        let mut due = Vec::new();
        let mut next_ms = NEVER;
        for entry in self.store.iter() {
            match self.ends_ms(entry, rules) {
                at_ms if at_ms <= rules.now_ms => due.push(entry.clone()),
                at_ms => next_ms = next_ms.min(at_ms),
            }
        }
        self.due_ms = next_ms;
        for entry in due {
            if is_purgeable(&entry) {
                self.remove_tombstone(&entry, rules);
            } else {
                self.insert(expired(&entry, rules), rules);
            }
        }
    }

    fn remove_tombstone(&mut self, tombstone: &Entry, rules: Rules<'_>) {
        self.store.remove(tombstone.key_bytes());
        self.account(tombstone, Direction::Removed, rules);
        // A version that is ahead of the clocks must not make all new keys look old.
        let purged_ms = tombstone.version().unix_ms().min(tombstone.stamp().at_ms);
        self.horizon.purged_ms = self.horizon.purged_ms.max(purged_ms);
        let covering = self.notes.covering(tombstone.key_bytes());
        let prefixes: Vec<TopicFilter> = covering.map(|(prefix, _)| prefix.clone()).collect();
        for prefix in prefixes {
            self.notes.add_prefix(&prefix, PrefixClocks { outdated_ms: purged_ms, ..PrefixClocks::default() });
        }
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Added,
    Removed,
}

impl Direction {
    fn change(self, sum: &mut u64, by: u64) {
        *sum = match self {
            Self::Added => sum.wrapping_add(by),
            Self::Removed => sum.wrapping_sub(by),
        };
    }

    fn index(self, index: &mut Store, entry: &Entry) {
        match self {
            Self::Added => index.insert(entry.clone()),
            Self::Removed => index.remove(entry.key_bytes()),
        };
    }
}

/// The tombstone of a mark stays, since it says which keys the next fill deletes. That of a lost content keeps its key
/// unknown for as long as the value would have lasted.
fn is_purgeable(entry: &Entry) -> bool {
    entry.is_tombstone() && !entry.is_mark() && entry.lost_until_ms().is_none()
}

fn is_note_expired(clocks: PrefixClocks, rules: Rules<'_>) -> bool {
    Version::ms_of(clocks.last_clock()).saturating_add(rules.replace_memory_ms()) < rules.now_ms
}

/// What is left of a value that has expired. A source that has chosen no lifetime still has the key.
fn expired(entry: &Entry, rules: Rules<'_>) -> Entry {
    let has_source = entry.is_mark() || rules.has_source(entry);
    match entry.lost_until_ms() {
        Some(at_ms) => entry.superseding_tombstone(if has_source { Kind::Forgotten } else { Kind::Expired }, 0, at_ms),
        None if has_source && entry.is_imposed() => entry.ended(Kind::Forgotten, entry.stamp().at_ms),
        None => entry.ended(Kind::Expired, entry.stamp().at_ms),
    }
}
