//! Sums up the figures that metrics and `status` show about values.

use overlay_protocol::config::ValueLimits;
use overlay_protocol::values::model::stats::ValueStats;

use crate::values::replication::replica::Replica;

/// Adds the figures of one tenant. The caller, `Engine::stats`, starts with `is_current` set, and fills in the
/// limits, `watchers` and `capacity_refusals` itself.
pub(crate) fn add_tenant(total: &mut ValueStats, replica: &Replica, limits: &ValueLimits) {
    let table = &replica.table;
    let stats = table.stats();
    total.values += stats.values;
    total.tombstones += stats.tombstones;
    total.without_source += stats.without_source;
    total.targets += stats.targets;
    if let Some(ends_ms) = table.default_expiry_ms()
        && (total.default_expiry_ms == 0 || ends_ms < total.default_expiry_ms)
    {
        total.default_expiry_ms = ends_ms;
    }
    total.lost_contents += table.lost().len() as u64;
    total.bytes += table.usage().bytes;
    total.tombstone_bytes += stats.tombstone_bytes;
    total.report_bytes += stats.report_bytes;
    total.writes += replica.written_keys.all;
    total.reports += replica.written_keys.reports;
    total.report_evictions += stats.report_evictions;
    total.returned += stats.returned;
    total.losses += replica.losses();
    let differing = replica.peers().working().filter(|link| link.outbound.has_lasting_mismatch());
    total.differing_peers += differing.count() as u64;
    total.unknown_sources += table.count_unknown(limits.sources.iter()) as u64;
    // A starting daemon knows how far back the mesh remembers only once its peers have sent their entries.
    if replica.is_loaded() {
        total.remembers_since_ms = total.remembers_since_ms.max(table.horizon.remembers_since_ms());
    }
    total.is_current &= replica.is_current();
    total.is_full |= replica.is_full();
    total.has_wrong_clock |= replica.clock().is_far_from_peers();
}
