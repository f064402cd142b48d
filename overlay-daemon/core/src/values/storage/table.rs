//! The values of one tenant at one daemon.
//!
//! Entries reach the daemons in different orders, and all tables must still end the same. So the entry with the higher
//! version always wins, and a deleted key leaves a tombstone that beats its older values. This module also applies the
//! cutoffs of replaces, expires values, and removes the tombstones that are no longer needed.

use std::num::NonZeroUsize;

use lru::LruCache;
use overlay_protocol::config::ValueLimits;
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::values::model::entry::{Entry, Kind, NEVER, Version};
use overlay_protocol::values::model::horizon::Horizon;
use overlay_protocol::values::model::marks::{self, FillState, Unfilled};
use overlay_protocol::values::model::reports::is_report;
use overlay_protocol::values::model::store::Store;

use super::accounting::{Accounting, BUCKETS, TableStats, compute_digests};
use super::capacity::{Growth, Usage};
use super::default_expiries::{lost_tombstone, unknown_until_ms};
use super::notes::{Note, Notes, PrefixClocks};
use super::purge::{PurgeAgreement, Watermark};
use super::report_shares::ReportShares;

/// How long a replace may take. Its source gets the clock first, and then reads its data. For this long after that, no
/// later tombstone under its prefix is purged, or the replace could bring the deleted key back.
pub(crate) const MAX_REPLACE_MS: u64 = 600_000;
/// How many superseded versions are remembered. Most writes leave no receipt, so only these versions show that such a
/// request is a repetition.
const MAX_SUPERSEDED: NonZeroUsize = NonZeroUsize::MIN.saturating_add(16_383);

/// What a table has to know about its surroundings for any change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableContext<'a> {
    pub(crate) limits: &'a ValueLimits,
    /// How much of the limits the other tenants use.
    pub(crate) others: Usage,
    /// The time of the mesh, in milliseconds since 1970.
    pub(crate) now_ms: u64,
}

impl TableContext<'_> {
    /// For how long the note on a prefix is kept after the last replace of it began.
    pub(crate) fn prefix_note_lifetime_ms(&self) -> u64 {
        self.limits.tombstone_ms.max(MAX_REPLACE_MS)
    }
}

/// What has become of a peer's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merged {
    /// It is stored, or was not needed.
    Done,
    /// Merging has created a tombstone that the peer may lack. The caller must send the changes back to that peer too,
    /// which it otherwise skips.
    CreatedTombstone,
    /// It was dropped, because it would exceed the hard cap.
    NoCapacity,
}

#[derive(Debug)]
pub(crate) struct ValueTable {
    store: Store,
    /// Totals, digests and indexes that are derived from `store`, and are updated with each change of it.
    accounting: Accounting,
    notes: Notes,
    /// The clock of each version that has lost to a later one, by its tag.
    superseded: LruCache<u64, u64>,
    pub(crate) horizon: Horizon,
    purge: PurgeAgreement,
    /// No value expires and no tombstone is removed before this time. With 0, [`Self::expire`] looks at all entries.
    next_expiry_ms: u64,
}

impl ValueTable {
    pub(crate) fn new() -> Self {
        Self {
            store: Store::default(),
            accounting: Accounting::default(),
            notes: Notes::default(),
            superseded: LruCache::sparse(MAX_SUPERSEDED),
            horizon: Horizon::UNSET,
            purge: PurgeAgreement::default(),
            next_expiry_ms: NEVER,
        }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.store.len() == 0
    }

    /// The values that name an object, in the order of their arrival.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Entry> {
        self.accounting.objects.iter()
    }

    /// The tombstones of the values whose content is lost.
    pub(crate) fn lost(&self) -> &Store {
        &self.accounting.lost
    }

    pub(crate) fn notes(&self) -> &Notes {
        &self.notes
    }

    pub(crate) fn purge(&self) -> PurgeAgreement {
        self.purge
    }

    /// One digest for each bucket of entries, or none if the table is empty.
    pub(crate) fn digests(&self, buckets: usize) -> Vec<u64> {
        if self.is_empty() {
            Vec::new()
        } else if buckets == BUCKETS {
            self.accounting.digests.clone()
        } else {
            compute_digests(&self.store, buckets)
        }
    }

    pub(crate) fn stats(&self) -> TableStats {
        self.accounting.stats
    }

    /// The hour in which the first value without a source ends, among those whose writer has chosen no lifetime.
    pub(crate) fn default_expiry_ms(&self) -> Option<u64> {
        self.accounting.default_expiries.first_ms()
    }

    /// The bytes that each application's reports take.
    pub(crate) fn report_shares(&self) -> &ReportShares {
        &self.accounting.report_shares
    }

    /// What the table uses of the limits, including tombstones. Reports count only in `report_bytes`.
    pub(crate) fn usage(&self) -> Usage {
        let TableStats { report_entries, report_bytes, .. } = self.stats();
        Usage { keys: self.store.len() as u64 - report_entries, bytes: self.store.bytes() - report_bytes, report_bytes }
    }

    /// What a purge could free. The tombstones of lost contents are not part of it.
    pub(crate) fn tombstone_usage(&self) -> Usage {
        let stats = self.stats();
        Usage {
            keys: stats.tombstones - stats.lost_tombstones,
            bytes: stats.tombstone_bytes,
            report_bytes: stats.report_tombstone_bytes,
        }
    }

    /// How many of these sources have yet to write their prefix or key.
    pub(crate) fn count_unknown<'a>(&self, sources: impl Iterator<Item = &'a TopicFilter>) -> usize {
        sources.filter(|source| matches!(self.fill(source), FillState::Unknown { .. })).count()
    }

    /// Whether the prefix or key of a source is complete.
    pub(crate) fn fill(&self, source: &TopicFilter) -> FillState {
        FillState::of(source, &self.store, self.horizon)
    }

    /// A write with a version up to this time is refused, because the tombstone that would beat it may be gone.
    pub(crate) fn fence_ms(&self) -> u64 {
        self.purge.fence_ms().max(self.horizon.purged_ms)
    }

    /// Whether a later replace deletes this draft, if it is written with this clock.
    pub(crate) fn is_cut_off(&self, draft: &Entry, clock: u64) -> bool {
        clock < self.notes.cutoff(draft.key_bytes())
    }

    /// The clock of the version with this tag, if the key has or had that version. A repeated request that has no
    /// receipt is recognized by this, and keeps its clock.
    pub(crate) fn clock_of(&self, key: &[u8], tag: u64) -> Option<u64> {
        let held = self.store.get(key)?.version();
        if held.tag == tag { Some(held.clock) } else { self.superseded.peek(&tag).copied() }
    }

    /// Stores an entry of a peer if it is newer than the one of its key.
    pub(crate) fn merge(&mut self, mut entry: Entry, cx: TableContext<'_>) -> Merged {
        let mut merged = Merged::Done;
        let sent_version = entry.version();
        // An entry that a replace has deleted, or that has expired on its way, is merged as its tombstone. The peer may
        // not know of the replace, but expires the value by itself.
        let cutoff = self.notes.cutoff(entry.key_bytes());
        if let Some(tombstone) = entry.cut_off(cutoff, cx.now_ms) {
            entry = tombstone;
            merged = Merged::CreatedTombstone;
        } else if entry.has_expired(cx.now_ms) {
            entry = tombstone_of_expired(&entry, cx.limits);
        }
        // A peer of 0.12, or one with other settings, takes the key for absent where this daemon takes it for unknown.
        if let Some(tombstone) = self.lost_in_place_of(&entry, cx.limits) {
            entry = tombstone;
        }
        if entry.is_lost_content() && entry.version() != sent_version {
            merged = Merged::CreatedTombstone;
        }

        let held = self.store.get(entry.key_bytes());
        if let Some(held) = held
            && !entry.supersedes(held)
        {
            // The entry has lost, but its request may still be repeated, and `clock_of` must then find it.
            if held.version() != entry.version() {
                self.remember_superseded(entry.version());
            }
            return Merged::Done;
        }
        let is_new_key = held.is_none();
        if is_new_key && is_purgeable(&entry) && self.ends_ms(&entry, cx) <= cx.now_ms {
            // This tombstone would be removed again at once.
            return Merged::Done;
        }

        // Another daemon has accepted this write already, so only the hard cap applies, and not the limits.
        let mut growth = Growth::default();
        growth.count(&entry, held);
        let shortfall = growth.shortfall_at_hard_cap(self.usage() + cx.others, cx.limits);
        if !shortfall.is_zero() {
            // A dropped report must not mark the daemon as full, since a full daemon refuses all writes. The report's
            // author writes it again.
            return if is_report(&entry) { Merged::Done } else { Merged::NoCapacity };
        }

        // A key this old would be here already, unless it was deleted, or written during a very long partition.
        // So this may be a deleted key that has returned after its tombstone was purged. The key is stored anyway, but
        // its prefix stops being complete until the source fills it again. With `NEVER`, a mark of any age ends.
        let is_older_than_purge = entry.version().unix_ms() <= self.horizon.purged_ms;
        if is_new_key && is_older_than_purge && !entry.is_tombstone() && !entry.is_mark() {
            self.accounting.stats.returned += 1;
            self.end_marks(&entry, NEVER, Unfilled::ReturnedKey, cx);
            merged = Merged::CreatedTombstone;
        }
        self.insert(entry, cx);
        merged
    }

    /// The tombstone that this table would have made itself, if `entry` is the plain end of a value that only amnesia
    /// ends. The peer's clock has reached that end first.
    fn lost_in_place_of(&self, entry: &Entry, limits: &ValueLimits) -> Option<Entry> {
        if !entry.is_tombstone() || entry.is_lost_content() {
            return None;
        }
        let value = self.store.get(entry.key_bytes()).filter(|held| held.stamp() == entry.stamp())?;
        lost_tombstone(value, limits)
    }

    /// Takes note of an offered version. If it has lost, it is never merged, but its request may still be
    /// repeated.
    pub(crate) fn handle_offered(&mut self, key: &[u8], version: Version) {
        if self.store.get(key).is_some_and(|held| version < held.version()) {
            self.remember_superseded(version);
        }
    }

    fn remember_superseded(&mut self, version: Version) {
        self.superseded.put(version.tag, version.clock);
    }

    /// Adds a note, which comes from a peer or from a client's request.
    pub(crate) fn add_note(&mut self, note: Note, cx: TableContext<'_>) {
        match note {
            Note::Receipt { tag, clock } => self.notes.add_receipt(tag, clock),
            Note::Prefix(prefix, clocks) => self.add_prefix_note(&prefix, clocks, cx),
        }
    }

    /// Merges the note on a prefix, and applies its cutoff if that has risen.
    fn add_prefix_note(&mut self, prefix: &TopicFilter, mut clocks: PrefixClocks, cx: TableContext<'_>) {
        let known = self.notes.prefix(prefix);
        if known.is_none() {
            // The prefix had no note, so there is no record of which purges have removed tombstones under it. All
            // earlier purges are assumed to have done so.
            clocks.outdated_ms = clocks.outdated_ms.max(self.horizon.purged_ms);
        }
        if clocks.cutoff > known.map_or(0, |known| known.cutoff) {
            self.apply_cutoff(prefix, clocks.cutoff, cx);
        }
        // An expired note is not created anew, since `expire` would remove it at once.
        if known.is_some() || !has_note_expired(clocks, cx) {
            self.notes.add_prefix(prefix, clocks);
        }
    }

    /// Deletes the entries under a prefix that are older than a replace.
    fn apply_cutoff(&mut self, prefix: &TopicFilter, cutoff: u64, cx: TableContext<'_>) {
        let entries = self.store.replaceable(prefix);
        let tombstones: Vec<Entry> = entries.filter_map(|entry| entry.cut_off(cutoff, cx.now_ms)).collect();
        for tombstone in tombstones {
            self.insert(tombstone, cx);
        }
        // The tombstones that were kept for this replace may go now.
        self.next_expiry_ms = 0;
    }

    /// Stores an entry that supersedes the one of its key.
    pub(crate) fn insert(&mut self, entry: Entry, cx: TableContext<'_>) {
        // A prefix that has lost a value is no longer complete, unless its source has filled it since the loss.
        if entry.kind() == Kind::Forgotten {
            let cause = if entry.is_lost_content() { Unfilled::LostContent } else { Unfilled::Lifetime };
            self.end_marks(&entry, entry.stamp().at_ms, cause, cx);
        }
        self.next_expiry_ms = self.next_expiry_ms.min(self.ends_ms(&entry, cx));
        if let Some(old) = self.store.insert(entry.clone()) {
            self.remember_superseded(old.version());
            self.accounting.remove(&old, cx.limits);
        }
        self.accounting.add(&entry, cx.limits);
    }

    /// Forgets a value whose object no daemon has. Nothing happens if the key has a later version by now.
    pub(crate) fn forget_content(&mut self, value: &Entry, cx: TableContext<'_>) {
        let Some(held) = self.accounting.objects.get(value.key_bytes()) else { return };
        if held.version() == value.version() {
            let until_ms = unknown_until_ms(held, cx.limits).unwrap_or(held.stamp().at_ms);
            self.insert(held.lost(cx.now_ms, until_ms), cx);
        }
    }

    /// Evicts a report to make room for another application's. The report expires, because a deletion would tell
    /// readers that its follower has stopped.
    pub(crate) fn evict_report(&mut self, report: &Entry, cx: TableContext<'_>) {
        self.accounting.stats.report_evictions += 1;
        self.insert(report.ended(Kind::Expired, cx.now_ms), cx);
    }

    /// Ends the mark of each source whose prefix contains this entry, so that the prefix is no longer complete. A mark
    /// from after `until_ms` stays.
    fn end_marks(&mut self, entry: &Entry, until_ms: u64, cause: Unfilled, cx: TableContext<'_>) {
        for source in cx.limits.source_prefixes().filter(|source| entry.matches(source)) {
            let Some(mark) = self.store.get(source.as_str().as_bytes()) else { continue };
            if !mark.is_tombstone() && mark.version().unix_ms() <= until_ms {
                self.insert(mark.forgotten(cx.now_ms, cause.remark()), cx);
            }
        }
    }

    /// Updates what depends on the limits, after they have changed.
    pub(crate) fn handle_limits(&mut self, limits: &ValueLimits) {
        self.next_expiry_ms = 0;
        self.accounting.handle_limits(&self.store, limits);
    }

    /// Changes the agreement on a purge. If that releases the fence, the tombstones up to it are removed.
    pub(crate) fn change_purge(&mut self, cx: TableContext<'_>, change: impl FnOnce(&mut PurgeAgreement)) {
        let released_before = self.purge.released();
        change(&mut self.purge);
        if self.purge.released() != released_before {
            self.next_expiry_ms = 0;
            self.expire(cx);
        }
    }

    /// Until when a tombstone is kept for a source that began to read before the deletion. Without the tombstone, that
    /// source's replace would bring the key back. It is 0 if there is no such source.
    fn kept_until_ms(&self, tombstone: &Entry) -> u64 {
        let mut until_ms = 0;
        for (_, clocks) in self.notes.covering(tombstone.key_bytes()) {
            let begun_ms = Version::ms_of(clocks.begun);
            if clocks.awaits_replace() && begun_ms <= tombstone.version().unix_ms() {
                until_ms = until_ms.max(begun_ms + MAX_REPLACE_MS);
            }
        }
        until_ms
    }

    /// The tombstones that a purge could remove now.
    ///
    /// A `Watermark` covers the tombstones whose version and whose beginning are both no later than its times. So a
    /// tombstone that is ahead of the clock is left out.
    pub(crate) fn purgeable_tombstones(&self, now_ms: u64) -> impl Iterator<Item = &Entry> {
        let present = Watermark { version_ms: now_ms, ended_ms: now_ms };
        self.store.iter().filter(move |entry| {
            is_purgeable(entry) && present.covers(Watermark::of(entry)) && self.kept_until_ms(entry) <= now_ms
        })
    }

    /// When a value expires, or when a tombstone is to be removed.
    fn ends_ms(&self, entry: &Entry, cx: TableContext<'_>) -> u64 {
        if !entry.is_tombstone() {
            return entry.stamp().at_ms;
        }
        if !is_purgeable(entry) {
            // The tombstone of a lost content names its own end. That of a mark stays until the next fill replaces it.
            return entry.lost_until_ms().unwrap_or(NEVER);
        }
        // An ordinary tombstone goes once a purge has released it or its lifetime is over. A replace that is under way
        // can still hold it back: `kept_until_ms` is 0 otherwise, which means at once.
        let is_released = self.purge.released().covers(Watermark::of(entry));
        let lifetime_ends_ms = entry.stamp().at_ms.saturating_add(cx.limits.tombstone_ms);
        if is_released || lifetime_ends_ms <= cx.now_ms { self.kept_until_ms(entry) } else { lifetime_ends_ms }
    }

    /// Expires the values, and removes the tombstones and notes, whose time is over.
    pub(crate) fn expire(&mut self, cx: TableContext<'_>) {
        self.notes.remove_prefixes(|clocks| has_note_expired(clocks, cx));
        if cx.now_ms < self.next_expiry_ms {
            return;
        }
        let mut due = Vec::new();
        let mut next_expiry_ms = NEVER;
        for entry in self.store.iter() {
            let ends_ms = self.ends_ms(entry, cx);
            if ends_ms <= cx.now_ms {
                due.push(entry.clone());
            } else {
                next_expiry_ms = next_expiry_ms.min(ends_ms);
            }
        }
        self.next_expiry_ms = next_expiry_ms;
        for entry in due {
            if is_purgeable(&entry) {
                self.remove_tombstone(&entry, cx);
            } else {
                // A value or a mark has expired, or the tombstone of a lost content becomes an ordinary tombstone.
                self.insert(tombstone_of_expired(&entry, cx.limits), cx);
            }
        }
    }

    /// Removes a tombstone, and records its time in the horizon and in the notes on its prefixes. Writes up to that
    /// time are refused from now on, and so are replaces of these prefixes, because the tombstone can no longer beat
    /// them.
    fn remove_tombstone(&mut self, tombstone: &Entry, cx: TableContext<'_>) {
        self.store.remove(tombstone.key_bytes());
        self.accounting.remove(tombstone, cx.limits);
        // The version may be far in the future, if its writer's clock was wrong. That must not make all new keys look
        // old, so the time at which the tombstone began is the upper bound.
        let purged_ms = tombstone.version().unix_ms().min(tombstone.stamp().at_ms);
        self.horizon.purged_ms = self.horizon.purged_ms.max(purged_ms);
        // A replace that began before this deletion could now bring the key back.
        let covering = self.notes.covering(tombstone.key_bytes());
        let prefixes: Vec<TopicFilter> = covering.map(|(prefix, _)| prefix.clone()).collect();
        for prefix in prefixes {
            self.notes.add_prefix(&prefix, PrefixClocks { outdated_ms: purged_ms, ..PrefixClocks::default() });
        }
    }
}

/// Whether an entry is a tombstone that may be removed. Two kinds of tombstones may not:
///
/// - The tombstone of a mark has the time at which its prefix stopped being complete. The next fill deletes the
///   unlisted keys from before that time.
/// - The tombstone of a lost content lets readers see its key as unknown, and not as absent.
fn is_purgeable(entry: &Entry) -> bool {
    entry.is_tombstone() && !entry.is_mark() && !entry.is_lost_content()
}

fn has_note_expired(clocks: PrefixClocks, cx: TableContext<'_>) -> bool {
    Version::ms_of(clocks.last_clock()).saturating_add(cx.prefix_note_lifetime_ms()) < cx.now_ms
}

/// The tombstone of an entry whose lifetime is over. It says *forgotten* unless somebody has meant the value to end.
fn tombstone_of_expired(entry: &Entry, limits: &ValueLimits) -> Entry {
    if let Some(tombstone) = lost_tombstone(entry, limits) {
        return tombstone;
    }
    let has_source = entry.is_mark() || marks::has_source(entry, limits);
    // The entry is the tombstone of a lost content. Its successor needs a higher version to win over it.
    if let Some(until_ms) = entry.lost_until_ms() {
        let kind = if has_source { Kind::Forgotten } else { Kind::Expired };
        let min_clock = 0;
        return entry.superseding_tombstone(kind, min_clock, until_ms);
    }
    // A lifetime that the writer has chosen is meant to end the value. The default lifetime is only the mesh's limit.
    let kind = if has_source && entry.has_default_lifetime() { Kind::Forgotten } else { Kind::Expired };
    entry.ended(kind, entry.stamp().at_ms)
}

#[cfg(test)]
mod tests {
    use overlay_protocol::grant::REPORT_PREFIX;
    use overlay_protocol::values::model::entry::Stamp;

    use super::*;

    fn entry(key: &str, bytes: usize) -> Entry {
        let stamp = Stamp { version: Version { clock: Version::clock_at(1), tag: 1 }, at_ms: NEVER };
        Entry::new(Kind::Bytes, key, "", &vec![0; bytes], None).unwrap().stamped(stamp)
    }

    #[test]
    fn a_flood_of_reports_from_peers_is_bounded_and_leaves_all_room_to_other_values() {
        let limits = ValueLimits {
            memory_bytes: 40_000,
            max_keys: 2,
            max_ttl_ms: NEVER,
            imposed_ttl_ms: None,
            tombstone_ms: 1,
            sources: Vec::new(),
        };
        let cx = TableContext { limits: &limits, others: Usage::default(), now_ms: 2 };
        let mut table = ValueTable::new();
        for number in 0..100 {
            assert_eq!(table.merge(entry(&format!("{REPORT_PREFIX}{number}"), 1_000), cx), Merged::Done);
        }
        assert!((18_000..=20_000).contains(&table.usage().report_bytes), "{:?}", table.usage());
        assert_eq!(table.stats().without_source, 0);

        let shortfall = |entry: Entry| {
            let mut growth = Growth::default();
            growth.count(&entry, None);
            growth.shortfall(table.usage(), &limits)
        };
        assert!(shortfall(entry("flags/a", 39_000)).is_zero());
        assert!(shortfall(entry(&format!("{REPORT_PREFIX}new"), 1)).report_bytes > 0);
    }
}
