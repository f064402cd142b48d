//! Metrics of objects.

use overlay_protocol::report::ObjectStats;
use overlay_protocol::report::metric_names;

use prometheus::{Error, IntCounter, IntGauge};

use super::registry::MetricsRegistry;

/// The statistic that a series shows.
type Figure = fn(ObjectStats) -> u64;

/// Metrics of objects.
pub struct ObjectMetrics {
    gauges: [(IntGauge, Figure); 7],
    counters: [(IntCounter, Figure); 4],
}

impl ObjectMetrics {
    pub(super) fn new(registry: &MetricsRegistry) -> Result<Self, Error> {
        let objects = registry.gauges(
            metric_names::OBJECTS,
            "Objects that the daemon keeps for their lifetime, or caches.",
            metric_names::ROLE_LABEL,
        )?;
        let unpaired = registry.gauge(metric_names::OBJECTS_UNPAIRED, "Kept objects that lack their second keeper.")?;
        let for_values = registry
            .gauge(metric_names::OBJECTS_KEPT_FOR_VALUES, "Objects that are kept only as the content of values.")?;
        let spare =
            registry.gauge(metric_names::OBJECTS_SPARE, "Kept objects that are only the former content of values.")?;
        let bytes =
            registry.gauges("overlay_object_bytes", "Bytes that objects take, in memory or on disk.", "medium")?;
        let transferred = registry.counters(
            "overlay_object_transferred_bytes_total",
            "Bytes of objects, by direction: sent to peers (tx) or received from them (rx).",
            "dir",
        )?;
        let false_pieces = registry.counter(
            "overlay_object_false_pieces_total",
            "Pieces from peers or the disk that didn't match their name.",
        )?;
        let abandoned = registry
            .counter("overlay_objects_abandoned_total", "Objects of which a peer had the only copy when it stopped.")?;
        Ok(Self {
            gauges: [
                (objects.with_label_values(&[metric_names::KEPT_ROLE]), |stats| stats.kept),
                (objects.with_label_values(&["cached"]), |stats| stats.cached),
                (for_values, |stats| stats.kept_for_values),
                (spare, |stats| stats.spare),
                (unpaired, |stats| stats.unpaired),
                (bytes.with_label_values(&["memory"]), |stats| stats.memory_bytes),
                (bytes.with_label_values(&["disk"]), |stats| stats.disk_bytes),
            ],
            counters: [
                (transferred.with_label_values(&["tx"]), |stats| stats.sent_bytes),
                (transferred.with_label_values(&["rx"]), |stats| stats.received_bytes),
                (false_pieces, |stats| stats.false_pieces),
                (abandoned, |stats| stats.abandoned),
            ],
        })
    }

    /// Takes over what has changed between two readings of the core's statistics.
    pub fn update(&self, before: ObjectStats, after: ObjectStats) {
        self.gauges.iter().for_each(|(gauge, figure)| gauge.set(i64::try_from(figure(after)).unwrap_or(i64::MAX)));
        self.counters.iter().for_each(|(counter, figure)| counter.inc_by(figure(after).saturating_sub(figure(before))));
    }
}
