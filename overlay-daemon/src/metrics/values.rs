//! Metrics of values.

use overlay_protocol::report::metric_names;
use overlay_protocol::values::ValueStats;
use prometheus::{Error, IntCounter, IntGauge};

use super::registry::MetricsRegistry;

/// The name of a series, its help text, and the statistic that it shows.
type Series = (&'static str, &'static str, Figure);
type Figure = fn(ValueStats) -> u64;

const GAUGES: [Series; 18] = [
    (metric_names::VALUES, "Keys that have a value.", |it| it.values),
    (
        metric_names::VALUE_TOMBSTONES,
        "Keys that were deleted or have expired, and still count against the limits.",
        |it| it.tombstones,
    ),
    (metric_names::VALUES_WITHOUT_SOURCE, "Keys that have a value, and no source that could set it again.", |it| {
        it.without_source
    }),
    (metric_names::VALUE_TARGETS, "The part of overlay_values_without_source that is the operator's targets.", |it| {
        it.targets
    }),
    (
        metric_names::VALUES_DEFAULT_EXPIRY_SECONDS,
        "The Unix time of the hour in which the first value without a source ends by a lifetime that nobody chose, or 0.",
        |it| it.default_expiry_ms / 1_000,
    ),
    (metric_names::VALUES_LOST_CONTENTS, "Keys that are unknown because their content is lost.", |it| it.lost_contents),
    (
        metric_names::VALUES_REMEMBERS_SINCE_SECONDS,
        "The Unix time since which the mesh has lost no write, or 0 while the daemon loads its values.",
        |it| it.remembers_since_ms / 1_000,
    ),
    (metric_names::VALUE_TOMBSTONE_BYTES, "The part of overlay_value_bytes that evictable tombstones take.", |it| {
        it.tombstone_bytes
    }),
    ("overlay_value_report_bytes", "Bytes that followers' reports take, besides overlay_value_bytes.", |it| {
        it.report_bytes
    }),
    (metric_names::VALUE_KEYS_LIMIT, "The most keys for which the daemon accepts writes.", |it| it.max_keys),
    (metric_names::VALUE_BYTES, "Bytes that values take in memory.", |it| it.bytes),
    (metric_names::VALUE_BYTES_LIMIT, "The most bytes for which the daemon accepts writes.", |it| it.max_bytes),
    ("overlay_value_watchers", "Open watches.", |it| it.watchers),
    (metric_names::VALUES_CURRENT, "1 if the daemon has all writes that were accepted more than 10 s ago.", |it| {
        it.is_current.into()
    }),
    (metric_names::VALUES_FULL, "1 if the daemon has dropped values of its peers for lack of room.", |it| {
        it.is_full.into()
    }),
    (
        metric_names::VALUES_WRONG_CLOCK,
        "1 if the daemon refuses writes, because its clock is far from its peers' clocks.",
        |it| it.has_wrong_clock.into(),
    ),
    (
        "overlay_value_differing_peers",
        "Peers whose values differed in the same way at two comparisons in a row.",
        |it| it.differing_peers,
    ),
    (metric_names::VALUE_UNKNOWN_SOURCES, "Prefixes and keys that wait for their source.", |it| it.unknown_sources),
];
const COUNTERS: [Series; 6] = [
    ("overlay_value_writes_total", "Keys that clients of this daemon have set or deleted.", |it| it.writes),
    ("overlay_value_reports_total", "The part of overlay_value_writes_total that is followers' reports.", |it| {
        it.reports
    }),
    ("overlay_value_report_evictions_total", "Reports that were evicted for those of another application.", |it| {
        it.report_evictions
    }),
    (
        "overlay_value_capacity_refusals_total",
        "Writes that were refused because the limits for values left no room.",
        |it| it.capacity_refusals,
    ),
    (
        "overlay_values_returned_total",
        "Keys that came from a peer after a separation longer than deletions are remembered.",
        |it| it.returned,
    ),
    (
        "overlay_value_losses_total",
        "Times this daemon found that accepted writes may have ended with the daemons that had them.",
        |it| it.losses,
    ),
];

/// Metrics of values.
pub struct ValueMetrics {
    gauges: Vec<(IntGauge, Figure)>,
    counters: Vec<(IntCounter, Figure)>,
}

impl ValueMetrics {
    pub(super) fn new(registry: &MetricsRegistry) -> Result<Self, Error> {
        let gauges = GAUGES.into_iter().map(|(name, help, figure)| Ok((registry.gauge(name, help)?, figure)));
        let counters = COUNTERS.into_iter().map(|(name, help, figure)| Ok((registry.counter(name, help)?, figure)));
        Ok(Self { gauges: gauges.collect::<Result<_, Error>>()?, counters: counters.collect::<Result<_, Error>>()? })
    }

    /// Takes over a reading of the core's statistics.
    pub fn update(&self, stats: ValueStats) {
        self.gauges.iter().for_each(|(gauge, figure)| gauge.set(i64::try_from(figure(stats)).unwrap_or(i64::MAX)));
        self.counters.iter().for_each(|(counter, figure)| counter.inc_by(figure(stats).saturating_sub(counter.get())));
    }
}
