//! The values of one tenant: which entry wins, what fits, what expires, and which prefixes are complete.

use std::num::NonZeroUsize;

use lru::LruCache;

use super::entry::{Entry, Kind, NEVER, STAMP_BYTES, Stamp, Version};
use super::peer_record::BUCKETS;
use super::store::Store;
use super::wire::Horizon;
use crate::config::ValueLimits;
use crate::identity::TopicFilter;
use crate::status::{Refusal, Rejection, Status};

/// Replaced versions that are remembered, so that a request which is repeated does not bring one back.
const MAX_REPLACED: NonZeroUsize = NonZeroUsize::MIN.saturating_add(16_383);
/// What peers send may exceed the limits by this factor, since two sides of a partition can both fill them.
const HARD_CAP: u64 = 2;

const NO_ROOM: Rejection = Rejection::retry_after(Status::QuotaExhausted, "the mesh has no room for the value", 30_000);

/// A number of entries, and their bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// What a table needs to know for any change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules<'a> {
    pub(super) limits: &'a ValueLimits,
    /// What the other tenants take of them.
    pub(super) others: Usage,
    /// The time of the mesh, in milliseconds since 1970.
    pub(super) now_ms: u64,
}

/// What a table has counted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) values: u64,
    pub(super) tombstones: u64,
    pub(super) tombstone_bytes: u64,
    pub(super) object_changes: u64,
    pub(super) capacity_refusals: u64,
    /// Keys that came from a peer although they are older than a purged tombstone.
    pub(super) returned: u64,
}

#[derive(Debug)]
pub(super) struct Table {
    store: Store,
    /// The entries that name an object.
    objects: Store,
    /// The sum of the hashes in each bucket. It is empty until there is an entry.
    digests: Vec<u64>,
    /// The clock of each replaced version, by its tag.
    replaced: LruCache<u64, u64>,
    pub(super) horizon: Horizon,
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
        let (store, objects, replaced) = (Store::default(), Store::default(), LruCache::sparse(MAX_REPLACED));
        let (digests, counts) = (Vec::new(), Counts::default());
        Self { store, objects, digests, replaced, horizon: Horizon::NONE, due_ms: NEVER, counts }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &Entry> {
        self.objects.iter()
    }

    pub(super) fn digests(&self) -> &[u64] {
        if self.store.len() == 0 { &[] } else { &self.digests }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    pub(super) fn usage(&self) -> Usage {
        Usage { keys: self.store.len() as u64, bytes: self.store.bytes() }
    }

    /// Whether peers could send a third more before the hard cap.
    pub(super) fn has_recovered(&self, rules: Rules<'_>) -> bool {
        let (own, Rules { limits, others, .. }) = (self.usage(), rules);
        4 * (own.keys + others.keys) <= 3 * HARD_CAP * limits.max_keys
            && 4 * (own.bytes + others.bytes) <= 3 * HARD_CAP * limits.memory_bytes
    }

    /// Names the limit that an entry would exceed so many times. What takes no more room always fits.
    fn check_room(&self, entry: &Entry, held: Option<&Entry>, rules: Rules<'_>, times: u64) -> Result<(), Refusal> {
        let (own, Rules { limits, others, .. }) = (self.usage(), rules);
        let more_bytes = entry.memory().saturating_sub(held.map_or(0, Entry::memory));
        let (limit, field) = if held.is_none() && own.keys + others.keys >= times * limits.max_keys {
            (format!("{} keys", limits.max_keys), "values.maxKeys")
        } else if more_bytes > 0 && own.bytes + others.bytes + more_bytes > times * limits.memory_bytes {
            (format!("{} MiB", limits.memory_bytes >> 20), "values.memory")
        } else {
            return Ok(());
        };
        let (deleted, seconds) = (self.counts.tombstones, limits.tombstone_ms / 1_000);
        let note = if deleted > 0 { format!(". {deleted} deleted keys count for {seconds} s") } else { String::new() };
        Err(Refusal(NO_ROOM, format!(" within its limit of {limit}: raise {field}{note}")))
    }

    /// Stamps and stores what a client writes in the request `id`. Its version is later than `after_ms`.
    pub(super) fn write(&mut self, draft: &Entry, id: u64, after_ms: u64, rules: Rules<'_>) -> Result<Stamp, Refusal> {
        let (ttl_ms, max_ttl_ms) = (draft.stamp().at_ms, rules.limits.max_ttl_ms);
        if ttl_ms > max_ttl_ms {
            let rejection = Rejection::new(Status::BadRequest, "the lifetime is too long");
            return Err(Refusal(rejection, format!(": values.maxLifetime is {} s", max_ttl_ms / 1_000)));
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(&id.to_be_bytes()).update(&ttl_ms.to_be_bytes()).update(&draft.encoded()[STAMP_BYTES..]);
        let tag = hasher.finalize().as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes);
        let held = self.store.get(draft.key_bytes());
        let repeated = held.map(Entry::stamp).filter(|stamp| stamp.version.tag == tag).or_else(|| {
            let clock = *self.replaced.peek(&tag).filter(|_| held.is_some())?;
            Some(Stamp { version: Version { clock, tag }, at_ms: rules.now_ms })
        });
        if let Some(stamp) = repeated.filter(|stamp| stamp.version.unix_ms() > after_ms) {
            return Ok(stamp);
        }
        if let Err(refusal) = self.check_room(draft, held, rules, 1) {
            self.counts.capacity_refusals += 1;
            return Err(refusal);
        }
        let earliest = held.map_or(0, |held| held.version().clock.saturating_add(1));
        let version =
            Version { clock: Version::clock_at(rules.now_ms.max(after_ms.saturating_add(1))).max(earliest), tag };
        let until = |ms| Stamp { version, at_ms: rules.now_ms.saturating_add(ms) };
        let entry = match ttl_ms {
            _ if draft.is_tombstone() => draft.stamped(until(0)),
            0 => draft.imposed(until(max_ttl_ms)),
            ttl_ms => draft.stamped(until(ttl_ms)),
        };
        let stamp = entry.stamp();
        self.insert(entry, rules);
        Ok(stamp)
    }

    /// Takes an entry of a peer if it is newer. Returns false if there is no room for it.
    pub(super) fn merge(&mut self, mut entry: Entry, rules: Rules<'_>) -> bool {
        if !entry.is_tombstone() && entry.stamp().at_ms <= rules.now_ms {
            entry = tombstone(&entry, rules);
        }
        let held = self.store.get(entry.key_bytes());
        let is_void = held.is_none() && ends_ms(&entry, rules) <= rules.now_ms;
        if is_void || held.is_some_and(|held| !entry.supersedes(held)) {
            if held.is_some_and(|held| held.version() != entry.version()) {
                self.replaced.put(entry.version().tag, entry.version().clock);
            }
            return true;
        }
        if self.check_room(&entry, held, rules, HARD_CAP).is_err() {
            return false;
        }
        // This daemon would have had the key, unless it was deleted or written during a very long separation.
        let is_old = entry.version().unix_ms() <= self.horizon.purged_ms;
        if held.is_none() && is_old && !entry.is_tombstone() && !entry.is_mark() {
            self.counts.returned += 1;
            self.void_marks(&entry, NEVER, rules);
        }
        self.insert(entry, rules);
        true
    }

    fn insert(&mut self, entry: Entry, rules: Rules<'_>) {
        if entry.kind() == Kind::Forgotten {
            self.void_marks(&entry, entry.stamp().at_ms, rules);
        }
        self.due_ms = self.due_ms.min(ends_ms(&entry, rules));
        if let Some(old) = self.store.insert(entry.clone()) {
            self.replaced.put(old.version().tag, old.version().clock);
            self.account(&old, false);
        }
        self.account(&entry, true);
    }

    fn account(&mut self, entry: &Entry, is_added: bool) {
        let Version { clock, tag } = entry.version();
        let hash = (tag ^ clock.rotate_left(32)).wrapping_mul(if entry.is_tombstone() { 3 } else { 1 }) | 1;
        let change = |sum: &mut u64, by| *sum = if is_added { sum.wrapping_add(by) } else { sum.wrapping_sub(by) };
        self.digests.resize(BUCKETS, 0);
        change(&mut self.digests[bucket(entry)], hash);
        match entry.kind() {
            _ if entry.is_mark() => {}
            Kind::Bytes | Kind::Object => change(&mut self.counts.values, 1),
            Kind::Deleted | Kind::Expired | Kind::Forgotten => {
                change(&mut self.counts.tombstones, 1);
                change(&mut self.counts.tombstone_bytes, entry.memory());
            }
        }
        if entry.kind() == Kind::Object {
            self.counts.object_changes += 1;
            drop(if is_added { self.objects.insert(entry.clone()) } else { self.objects.remove(entry.key_bytes()) });
        }
    }

    pub(super) fn forget_content(&mut self, value: &Entry, rules: Rules<'_>) {
        if self.store.get(value.key_bytes()) == Some(value) {
            self.insert(value.ended(Kind::Forgotten, rules.now_ms), rules);
        }
    }

    /// Makes the source of a key unknown, if it was marked as complete until `until_ms`.
    fn void_marks(&mut self, entry: &Entry, until_ms: u64, rules: Rules<'_>) {
        for source in rules.limits.sources.iter().filter(|source| entry.matches(source)) {
            let mark = self.store.get(source.as_str().as_bytes());
            if let Some(mark) = mark.filter(|mark| !mark.is_tombstone() && mark.version().unix_ms() <= until_ms) {
                self.insert(mark.ended(Kind::Forgotten, rules.now_ms), rules);
            }
        }
    }

    /// When a prefix was marked as complete. If it is unknown, the error says since when, or 0 if it always was.
    pub(super) fn filled_ms(&self, source: &TopicFilter) -> Result<u64, u64> {
        match self.store.get(source.as_str().as_bytes()) {
            Some(mark) if mark.is_tombstone() => Err(mark.stamp().at_ms.max(self.horizon.lost_ms)),
            Some(mark) if mark.version().unix_ms() > self.horizon.lost_ms => Ok(mark.version().unix_ms()),
            Some(_) | None => Err(self.horizon.lost_ms),
        }
    }

    /// Marks a prefix as complete. The source has just written all its keys, so those from until `stale_ms` are deleted.
    pub(super) fn complete(
        &mut self,
        source: &TopicFilter,
        id: u64,
        stale_ms: u64,
        rules: Rules<'_>,
    ) -> Result<(), Refusal> {
        let is_stale = |entry: &&Entry| match entry.kind() {
            Kind::Bytes | Kind::Object => entry.version().unix_ms() <= stale_ms,
            kind => kind == Kind::Forgotten,
        };
        let stale = self.store.matching(source).filter(is_stale);
        let deletions: Vec<_> =
            stale.filter_map(|entry| Entry::new(Kind::Deleted, entry.key(), "", &[], None)).collect();
        let mark = Entry::new(Kind::Bytes, source.as_str(), "", &[], None);
        deletions.iter().chain(&mark).try_for_each(|draft| self.write(draft, id, stale_ms, rules).map(drop))
    }

    /// Looks at all entries again, since the limits have changed.
    pub(super) fn handle_limits(&mut self) {
        self.due_ms = 0;
    }

    /// Ends the values and purges the tombstones whose time is over.
    pub(super) fn expire(&mut self, rules: Rules<'_>) {
        if rules.now_ms < self.due_ms {
            return;
        }
        let (mut due, mut next_ms) = (Vec::new(), NEVER);
        for entry in self.store.iter() {
            match ends_ms(entry, rules) {
                at_ms if at_ms <= rules.now_ms => due.push(entry.clone()),
                at_ms => next_ms = next_ms.min(at_ms),
            }
        }
        self.due_ms = next_ms;
        for entry in due {
            if !entry.is_tombstone() {
                self.insert(tombstone(&entry, rules), rules);
            } else if let Some(purged) = self.store.remove(entry.key_bytes()) {
                self.account(&purged, false);
                // A version that is ahead of the clocks must not make all new keys look old.
                self.horizon.purged_ms = self.horizon.purged_ms.max(entry.version().unix_ms().min(entry.stamp().at_ms));
            }
        }
    }
}

/// When a value expires, or a tombstone is purged. That of a mark stays, since it says which keys the next fill deletes.
fn ends_ms(entry: &Entry, rules: Rules<'_>) -> u64 {
    let stays_ms = if entry.is_mark() { NEVER } else { rules.limits.tombstone_ms };
    entry.stamp().at_ms.saturating_add(if entry.is_tombstone() { stays_ms } else { 0 })
}

/// What is left of a value that has expired. A source that has chosen no lifetime still has the key.
fn tombstone(entry: &Entry, rules: Rules<'_>) -> Entry {
    let has_source = entry.is_mark() || rules.limits.sources.iter().any(|source| entry.matches(source));
    entry.ended(if has_source && entry.is_imposed() { Kind::Forgotten } else { Kind::Expired }, entry.stamp().at_ms)
}
