//! The state of one daemon's copy of the mesh's key-value store, read from its metrics.
//!
//! Values live in memory, so a mesh that loses all its daemons loses them. It then matters which values come back:
//! - A source writes the keys under its prefix again after a loss. Until it has done so, the prefix is *unknown*.
//! - The operator writes its [targets](overlay_files::target) again.

use k8s_openapi::jiff::Timestamp;
use overlay_protocol::report::metric_names;
use overlay_protocol::values::ValueStats;

use crate::daemon_admin::daemon_metrics::DaemonMetrics;
use crate::resource::{ConfigMapState, ConfigMapStatus, OverlayNode};

/// What a daemon says about its values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueReport {
    // Counts of keys.
    /// Keys that have a value.
    pub values: u64,
    /// The part of `values` that no source covers.
    pub without_source: u64,
    /// The part of `without_source` that are targets, which the operator writes again.
    pub targets: u64,
    /// Deleted keys that the daemon still remembers.
    pub tombstones: u64,

    // Memory and limits.
    /// The memory of values and tombstones.
    pub bytes: u64,
    /// The part of `bytes` that evictable tombstones take.
    pub tombstone_bytes: u64,
    /// The most keys that the daemon keeps.
    pub max_keys: u64,
    /// The limit of `bytes`.
    pub max_bytes: u64,

    // Health.
    /// The Unix time in seconds since which the mesh has lost no write. 0 while the daemon loads its peers' values.
    pub remembers_since: u64,
    /// Prefixes and keys that wait for their source.
    pub unknown_sources: u64,
    /// The part of `tombstones` whose keys are unknown, because their content is lost.
    pub lost_contents: u64,
    /// The Unix time in seconds from which values without a source end by a lifetime that nobody has chosen, or 0.
    pub default_expiry: u64,
    /// The daemon has every write that was accepted more than 10 s ago, unless it has dropped some.
    pub is_current: bool,
    /// The daemon has dropped values of its peers for lack of capacity.
    pub has_dropped: bool,
    /// The daemon's clock is far from its peers' clocks.
    pub has_wrong_clock: bool,
}

/// The number of single keys that the operator writes from ConfigMaps. Daemons count these keys as having no source,
/// since they can't tell whether the ConfigMap still exists.
pub fn restored_keys(node: &OverlayNode) -> u64 {
    let config_maps = node.status.iter().flat_map(|status| &status.config_maps);
    let sources: Vec<_> = node.spec.values.iter().flat_map(|values| values.source_prefixes()).collect();
    // The field `target` is the key or prefix to which a ConfigMap is written, and not a follower's target.
    let keys = config_maps.filter(|config_map| is_in_mesh(config_map)).map(|config_map| &config_map.target);
    keys.filter(|key| key.prefix().is_none() && !sources.iter().any(|source| source.covers(key))).count() as u64
}

/// Whether the mesh has some version of the ConfigMap. In a rollout and after a rollback, it has the last good one.
fn is_in_mesh(config_map: &ConfigMapStatus) -> bool {
    config_map.state == ConfigMapState::Written || config_map.trial().is_some()
}

impl ValueReport {
    /// None if a metric is missing. Taking it for 0 could hide the only copy of a value.
    pub fn parse(metrics: DaemonMetrics<'_>) -> Option<Self> {
        Some(Self {
            values: metrics.value(metric_names::VALUES)?,
            without_source: metrics.value(metric_names::VALUES_WITHOUT_SOURCE)?,
            targets: metrics.value(metric_names::VALUE_TARGETS)?,
            tombstones: metrics.value(metric_names::VALUE_TOMBSTONES)?,
            bytes: metrics.value(metric_names::VALUE_BYTES)?,
            tombstone_bytes: metrics.value(metric_names::VALUE_TOMBSTONE_BYTES)?,
            max_keys: metrics.value(metric_names::VALUE_KEYS_LIMIT)?,
            max_bytes: metrics.value(metric_names::VALUE_BYTES_LIMIT)?,
            remembers_since: metrics.value(metric_names::VALUES_REMEMBERS_SINCE_SECONDS)?,
            unknown_sources: metrics.value(metric_names::VALUE_UNKNOWN_SOURCES)?,
            lost_contents: metrics.value(metric_names::VALUES_LOST_CONTENTS)?,
            default_expiry: metrics.value(metric_names::VALUES_DEFAULT_EXPIRY_SECONDS)?,
            is_current: metrics.value(metric_names::VALUES_CURRENT)? == 1,
            has_dropped: metrics.value(metric_names::VALUES_FULL)? == 1,
            has_wrong_clock: metrics.value(metric_names::VALUES_WRONG_CLOCK)? == 1,
        })
    }

    /// Whether the daemon has values that no source brings back.
    pub fn has_values_without_source(&self) -> bool {
        self.without_source > self.targets
    }

    /// The same report, in which `restored` more keys have a source. See [`restored_keys`].
    pub fn with_restored_keys(self, restored: u64) -> Self {
        Self { without_source: self.without_source.saturating_sub(restored), ..self }
    }

    /// Keys with a value or a tombstone.
    pub fn entries(&self) -> u64 {
        self.values.saturating_add(self.tombstones)
    }

    /// Whether the daemon has got the values of its peers since it started.
    pub fn has_loaded(&self) -> bool {
        self.remembers_since > 0
    }

    /// Whether the daemon has all values of the mesh, as far as it can tell.
    pub fn is_complete(&self) -> bool {
        self.has_loaded() && self.is_current && !self.has_dropped
    }

    /// When values begin to end by a lifetime that nobody has chosen, if that is within seven days.
    pub(super) fn expires_soon(&self, now: Timestamp) -> Option<Timestamp> {
        let stats =
            ValueStats { default_expiry_ms: self.default_expiry.saturating_mul(1_000), ..ValueStats::default() };
        if !stats.has_expiring_values(now.as_millisecond().try_into().ok()?) {
            return None;
        }
        Timestamp::from_second(self.default_expiry.try_into().ok()?).ok()
    }

    /// Whether a new key can be refused for lack of capacity. `sources` is the number of prefixes with a source.
    pub(super) fn is_full(&self, sources: u64) -> bool {
        let stats = ValueStats {
            values: self.values,
            bytes: self.bytes,
            tombstone_bytes: self.tombstone_bytes,
            max_keys: self.max_keys,
            max_bytes: self.max_bytes,
            unknown_sources: self.unknown_sources,
            lost_contents: self.lost_contents,
            is_full: self.has_dropped,
            ..ValueStats::default()
        };
        stats.lacks_capacity(sources)
    }
}

#[cfg(test)]
impl ValueReport {
    /// A daemon that has ten values without a source, and no trouble.
    pub(super) fn healthy() -> Self {
        Self {
            values: 10,
            without_source: 10,
            bytes: 2_000,
            tombstone_bytes: 0,
            max_keys: 100_000,
            max_bytes: 8 << 20,
            remembers_since: 1_000,
            is_current: true,
            ..Self::default()
        }
    }
}
