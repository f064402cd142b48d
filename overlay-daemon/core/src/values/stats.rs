//! The figures of values.

use serde::{Deserialize, Serialize};

use super::marks::Fill;
use super::replica::Replica;
use crate::config::ValueLimits;

/// What metrics and `status` say about values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the help texts of the metrics describe them")]
pub struct ValueStats {
    pub values: u64,
    pub tombstones: u64,
    pub without_source: u64,
    pub lost_contents: u64,
    pub max_keys: u64,
    pub bytes: u64,
    pub tombstone_bytes: u64,
    pub report_bytes: u64,
    pub max_bytes: u64,
    pub watchers: u64,
    pub writes: u64,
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
    pub(super) fn add(&mut self, replica: &Replica, limits: &ValueLimits) {
        let table = &replica.table;
        let counts = table.counts();
        self.values += counts.values;
        self.tombstones += counts.tombstones;
        self.without_source += counts.without_source;
        self.lost_contents += table.lost().len() as u64;
        self.bytes += table.usage().bytes;
        self.tombstone_bytes += counts.tombstone_bytes;
        self.report_bytes += counts.report_bytes;
        self.returned += counts.returned;
        self.losses += replica.losses();
        self.differing_peers += replica.differing_peers();
        let unknown = limits.sources.iter().filter(|source| matches!(table.fill(source), Fill::Unknown { .. }));
        self.unknown_sources += unknown.count() as u64;
        if replica.admit_read().is_ok() {
            self.remembers_since_ms = self.remembers_since_ms.max(table.horizon.remembers_since_ms());
        }
        let standing = replica.standing(limits);
        self.is_current &= standing.doubt.is_none();
        self.is_full |= standing.is_full;
        self.has_wrong_clock |= replica.clock().is_far();
    }
}
