//! The figures that metrics and `status` show about values, summed over all tenants.
//!
//! Reports are not part of `values`, `tombstones` or `bytes`.

use serde::{Deserialize, Serialize};

use crate::values::model::entry::MAX_CONTENT_BYTES;

/// What metrics and `status` say about values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the help texts of the metrics describe them")]
pub struct ValueStats {
    /// Keys that have a value.
    pub values: u64,
    /// Keys that were deleted or have expired, and still count against the limits.
    pub tombstones: u64,
    /// The part of `values` that is under no prefix with a source.
    pub without_source: u64,
    /// The part of `without_source` in which the operator tells followers which version to use.
    pub targets: u64,
    /// The Unix time at which the first value without a source ends by a lifetime that nobody has chosen, rounded down
    /// to the hour. 0 if there is no such value.
    pub default_expiry_ms: u64,
    /// The part of `tombstones` whose keys are unknown, because their content is lost. They can't be evicted.
    pub lost_contents: u64,
    /// The most keys for which the daemon accepts writes.
    pub max_keys: u64,
    /// The memory that values and tombstones take.
    pub bytes: u64,
    /// The part of `bytes` that an eviction of tombstones can free.
    pub tombstone_bytes: u64,
    pub report_bytes: u64,
    /// The most `bytes` for which the daemon accepts writes.
    pub max_bytes: u64,
    /// Open streams on which clients follow values.
    pub watchers: u64,
    /// How many keys the clients of this daemon have set or deleted since its start.
    pub writes: u64,
    /// The part of `writes` that were reports.
    pub reports: u64,
    /// How many reports were evicted to make room for those of another application.
    pub report_evictions: u64,
    /// How many keys have come from a peer although they are older than a removed tombstone. Such a key may have been
    /// deleted before.
    pub returned: u64,
    /// How often this daemon has concluded that the mesh may have lost accepted writes.
    pub losses: u64,
    /// How many writes were refused because the limits left no room.
    pub capacity_refusals: u64,
    /// The Unix time since which the mesh has lost no write of any tenant. 0 until a tenant has loaded its values.
    pub remembers_since_ms: u64,
    /// Peers whose entries differed from this daemon's in the same way at two periodic comparisons in a row.
    pub differing_peers: u64,
    /// Prefixes and single keys that wait for their source.
    pub unknown_sources: u64,
    /// Whether the daemon has all writes that were accepted more than 10 s ago.
    pub is_current: bool,
    /// Whether the daemon has dropped entries of its peers for lack of room, and still lacks them.
    pub is_full: bool,
    /// Whether the daemon refuses writes because its clock is far from those of most peers.
    pub has_wrong_clock: bool,
}

/// How long before a value ends by the default lifetime its users are warned. The alert `OverlayValuesExpiring` has the
/// same time.
const EXPIRY_NOTICE_MS: u64 = 7 * 86_400_000;

impl ValueStats {
    /// Whether values end within seven days, by a lifetime that nobody has chosen.
    #[must_use]
    pub fn has_expiring_values(&self, now_ms: u64) -> bool {
        self.default_expiry_ms > 0 && self.default_expiry_ms.saturating_sub(now_ms) <= EXPIRY_NOTICE_MS
    }

    /// Whether a new key can be refused for lack of capacity. `sources` is the number of prefixes with a source.
    #[must_use]
    pub fn lacks_capacity(&self, sources: u64) -> bool {
        /// The memory that the largest inline value takes, with its key and content type.
        const LARGEST_ENTRY_BYTES: u64 = MAX_CONTENT_BYTES as u64 + 1_024;
        // Other tombstones can be evicted. Each source that has filled its prefix takes one more key.
        let marks = sources.saturating_sub(self.unknown_sources);
        let keys = self.values.saturating_add(self.lost_contents).saturating_add(marks);
        let bytes = self.bytes.saturating_sub(self.tombstone_bytes);
        self.is_full || keys >= self.max_keys || bytes.saturating_add(LARGEST_ENTRY_BYTES) > self.max_bytes
    }
}
