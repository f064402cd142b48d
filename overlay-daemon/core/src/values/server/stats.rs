//! The figures that metrics and `status` show about values, summed over all tenants.

use serde::{Deserialize, Serialize};

use crate::config::ValueLimits;
use crate::values::replication::replica::Replica;
use crate::values::storage::marks::FillState;

/// What metrics and `status` say about values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the help texts of the metrics describe them")]
pub struct ValueStats {
    pub values: u64,
    pub tombstones: u64,
    pub without_source: u64,
    pub targets: u64,
    pub lost_contents: u64,
    pub max_keys: u64,
    pub bytes: u64,
    pub tombstone_bytes: u64,
    pub report_bytes: u64,
    pub max_bytes: u64,
    pub watchers: u64,
    pub writes: u64,
    pub reports: u64,
    pub report_evictions: u64,
    pub returned: u64,
    pub losses: u64,
    pub capacity_refusals: u64,
    pub remembers_since_ms: u64,
    pub differing_peers: u64,
    pub unknown_sources: u64,
    pub is_current: bool,
    pub is_full: bool,
    pub has_wrong_clock: bool,
}

impl ValueStats {
    /// Adds the figures of one tenant.
    pub(crate) fn add(&mut self, replica: &Replica, limits: &ValueLimits) {
        let table = &replica.table;
        let stats = table.stats();
        self.values += stats.values;
        self.tombstones += stats.tombstones;
        self.without_source += stats.without_source;
        self.targets += stats.targets;
        self.lost_contents += table.lost().len() as u64;
        self.bytes += table.usage().bytes;
        self.tombstone_bytes += stats.tombstone_bytes;
        self.report_bytes += stats.report_bytes;
        self.writes += replica.written_keys.all;
        self.reports += replica.written_keys.reports;
        self.report_evictions += stats.report_evictions;
        self.returned += stats.returned;
        self.losses += replica.losses();
        let differing = replica.peers().working().filter(|link| link.outbound.has_lasting_mismatch());
        self.differing_peers += differing.count() as u64;
        let unknown = limits.sources.iter().filter(|source| matches!(table.fill(source), FillState::Unknown { .. }));
        self.unknown_sources += unknown.count() as u64;
        if replica.is_loaded() {
            self.remembers_since_ms = self.remembers_since_ms.max(table.horizon.remembers_since_ms());
        }
        self.is_current &= replica.is_current();
        self.is_full |= replica.is_full();
        self.has_wrong_clock |= replica.clock().is_far_from_peers();
    }
}
