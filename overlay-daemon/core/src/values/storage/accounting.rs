//! Everything that can be derived from the entries of a table: digests, totals, and indexes of large values. It is
//! updated with each entry that comes or goes, because a walk through millions of entries would take too long.

use overlay_protocol::config::ValueLimits;
use overlay_protocol::grant::{TARGET_PREFIX, is_target};
use overlay_protocol::values::model::entry::{Entry, Kind, Version};
use overlay_protocol::values::model::reports::is_report;
use overlay_protocol::values::model::store::Store;

use super::default_expiries::DefaultExpiries;
use super::report_shares::ReportShares;

/// Daemons usually compare their entries in this many buckets.
pub(crate) const BUCKETS: usize = 1_024;
/// The most buckets of a comparison. Their digests fill a record.
pub(crate) const MAX_BUCKETS: usize = 8_192;
/// The entries in each bucket that a fine comparison aims at. Its digests then take at most 4 bytes for each entry.
const FINE_BUCKET_ENTRIES: usize = 4;

/// The number of buckets for a comparison that expects many differences. A thousand changes touch most of the usual
/// buckets, and all keys in those would be offered.
pub(crate) fn fine_buckets(store: &Store) -> usize {
    (store.len() / FINE_BUCKET_ENTRIES).next_power_of_two().clamp(BUCKETS, MAX_BUCKETS)
}

/// Computes the digests for any number of buckets, by a walk through all entries.
pub(crate) fn compute_digests(store: &Store, buckets: usize) -> Vec<u64> {
    let mut digests = vec![0; buckets];
    for entry in store.iter() {
        Direction::Added.update_sum(&mut digests[bucket(entry, buckets)], hash(entry));
    }
    digests
}

/// The bucket of an entry. The tag selects it, and not the key. So if two daemons have different versions of a key,
/// mostly two buckets differ.
pub(crate) fn bucket(entry: &Entry, buckets: usize) -> usize {
    (entry.version().tag % buckets as u64) as usize
}

/// What an entry adds to the digest of its bucket. It differs between a value and its tombstone, and is never 0.
fn hash(entry: &Entry) -> u64 {
    let Version { clock, tag } = entry.version();
    let of_version = tag ^ clock.rotate_left(32);
    // A value that expires becomes a tombstone of the same version, so the version alone is not enough.
    let factor = if entry.is_tombstone() { 3 } else { 1 };
    of_version.wrapping_mul(factor) | 1
}

/// The totals of a table. Marks count in none of them, and reports only in their own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TableStats {
    pub(crate) values: u64,
    /// The values under no prefix with a source. The operator reads this number before it stops a daemon. It subtracts
    /// the single keys of its ConfigMaps itself, since only it knows whether it can write them again.
    pub(crate) without_source: u64,
    /// The targets among `without_source`. The operator writes them again, so it doesn't count them as a risk.
    pub(crate) targets: u64,
    pub(crate) tombstones: u64,
    /// The part of `tombstones` whose content is lost. No purge removes them.
    pub(crate) lost_tombstones: u64,
    /// The memory of the other tombstones.
    pub(crate) tombstone_bytes: u64,
    /// Reports and their tombstones.
    pub(crate) report_entries: u64,
    pub(crate) report_bytes: u64,
    pub(crate) report_tombstone_bytes: u64,
    /// How many reports were evicted for those of another application. The table counts this itself.
    pub(crate) report_evictions: u64,
    /// How often a large value has come or gone. A reader of `Accounting::objects` can tell from it when to look again.
    pub(crate) object_changes: u64,
    /// How often the tombstone of a value whose content is lost has come or gone. Watches are updated when this changes.
    pub(crate) lost_changes: u64,
    /// How many keys have come from a peer although they are older than a purged tombstone. Each may be a deleted key
    /// that has returned. The table counts this itself.
    pub(crate) returned: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Accounting {
    /// The sum of the hashes in each bucket. It is empty until the first entry comes.
    pub(crate) digests: Vec<u64>,
    pub(crate) stats: TableStats,
    /// The bytes that each application's reports use. They decide whose reports are evicted when capacity runs out.
    pub(crate) report_shares: ReportShares,
    /// The large values.
    pub(crate) objects: Store,
    /// The tombstones of the values whose content is lost.
    pub(crate) lost: Store,
    pub(super) default_expiries: DefaultExpiries,
}

impl Accounting {
    pub(crate) fn add(&mut self, entry: &Entry, limits: &ValueLimits) {
        self.update(entry, Direction::Added, limits);
        self.default_expiries.add(entry, limits);
    }

    pub(crate) fn remove(&mut self, entry: &Entry, limits: &ValueLimits) {
        self.update(entry, Direction::Removed, limits);
        self.default_expiries.remove(entry, limits);
    }

    fn update(&mut self, entry: &Entry, direction: Direction, limits: &ValueLimits) {
        self.digests.resize(BUCKETS, 0);
        direction.update_sum(&mut self.digests[bucket(entry, BUCKETS)], hash(entry));
        // Marks are replicated, so they count in the digests, but in nothing else.
        if entry.is_mark() {
            return;
        }
        let stats = &mut self.stats;
        if is_report(entry) {
            match direction {
                Direction::Added => self.report_shares.add(entry),
                Direction::Removed => self.report_shares.remove(entry),
            }
            direction.update_sum(&mut stats.report_entries, 1);
            direction.update_sum(&mut stats.report_bytes, entry.memory());
            if entry.is_tombstone() {
                direction.update_sum(&mut stats.report_tombstone_bytes, entry.memory());
            }
        } else if entry.is_tombstone() {
            direction.update_sum(&mut stats.tombstones, 1);
            if entry.is_lost_content() {
                direction.update_sum(&mut stats.lost_tombstones, 1);
            } else {
                direction.update_sum(&mut stats.tombstone_bytes, entry.memory());
            }
        } else {
            direction.update_sum(&mut stats.values, 1);
            if !is_under_source(entry, limits) {
                direction.update_sum(&mut stats.without_source, 1);
                direction.update_sum(&mut stats.targets, is_target(entry.key_bytes()).into());
            }
        }
        if entry.kind() == Kind::Object {
            stats.object_changes += 1;
            direction.update_index(&mut self.objects, entry);
        } else if entry.is_lost_content() {
            stats.lost_changes += 1;
            direction.update_index(&mut self.lost, entry);
        }
    }

    /// Counts the values without a source again, after the sources have changed.
    pub(crate) fn handle_limits(&mut self, store: &Store, limits: &ValueLimits) {
        // No entry counts twice, because the configuration refuses sources that overlap. `matching` skips marks.
        let under_sources = limits.source_prefixes().flat_map(|source| store.matching(source));
        let with_source = under_sources.filter(|entry| !entry.is_tombstone() && !is_report(entry)).count() as u64;
        self.stats.without_source = self.stats.values.saturating_sub(with_source);
        // The text is a constant and a valid filter, so parsing doesn't fail.
        if let Ok(prefix) = format!("{TARGET_PREFIX}*").parse() {
            let targets =
                store.matching(&prefix).filter(|entry| !entry.is_tombstone() && !is_under_source(entry, limits));
            self.stats.targets = targets.count() as u64;
        }
        self.default_expiries = DefaultExpiries::default();
        for entry in store.iter() {
            self.default_expiries.add(entry, limits);
        }
    }
}

fn is_under_source(entry: &Entry, limits: &ValueLimits) -> bool {
    limits.source_prefixes().any(|prefix| entry.matches(prefix))
}

#[derive(Clone, Copy)]
enum Direction {
    Added,
    Removed,
}

impl Direction {
    /// Adds or subtracts `amount`. The arithmetic wraps, because a digest is a sum of 64-bit hashes.
    fn update_sum(self, sum: &mut u64, amount: u64) {
        *sum = match self {
            Self::Added => sum.wrapping_add(amount),
            Self::Removed => sum.wrapping_sub(amount),
        };
    }

    fn update_index(self, index: &mut Store, entry: &Entry) {
        match self {
            Self::Added => index.insert(entry.clone()),
            Self::Removed => index.remove(entry.key_bytes()),
        };
    }
}
