//! Metrics of gossip between daemons.

use std::time::Duration;

use overlay_core::daemon::{GossipFrames, Overload};
use overlay_core::gossip::{Bottleneck, GossipStats};
use overlay_protocol::counts::Cause;
use overlay_protocol::report::metric_names;
use prometheus::{Error, Gauge, IntCounter, IntGauge};

use super::registry::MetricsRegistry;

/// Metrics of gossip.
pub struct GossipMetrics {
    sent: IntCounter,
    received: IntCounter,
    duplicates: IntCounter,
    grafts: IntCounter,
    lost: IntCounter,
    throttled: [IntCounter; Bottleneck::ALL.len()],
    cap_utilization: Gauge,
    gossip_throttled_time: Gauge,
    requests_throttled_time: Gauge,
    lagging: IntGauge,
    history: Gauge,
    lag: Gauge,
    not_current: [(Cause, IntGauge); 4],
    configured_peers: IntGauge,
    connected_peers: IntGauge,
}

impl GossipMetrics {
    pub(super) fn new(registry: &MetricsRegistry) -> Result<Self, Error> {
        let frames = registry.counters(
            "overlay_gossip_frames_total",
            "Gossip frames of messages and values, by direction: sent to peers (tx) or received from them (rx).",
            "dir",
        )?;
        let not_current = registry.gauges(
            metric_names::NOT_CURRENT,
            "1 for the reason for which the daemon may lack messages that were accepted more than 10 s ago.",
            metric_names::REASON_LABEL,
        )?;
        let throttled = registry.counters(
            "overlay_gossip_throttled_total",
            "Messages that got 429 because this daemon's links were full (links) or too many daemons lagged (mesh).",
            "bottleneck",
        )?;
        let causes = [Cause::Starting, Cause::Isolated, Cause::Partition, Cause::Behind];
        Ok(Self {
            not_current: causes.map(|cause| (cause, not_current.with_label_values(&[cause.label()]))),
            sent: frames.with_label_values(&["tx"]),
            received: frames.with_label_values(&["rx"]),
            duplicates: registry
                .counter("overlay_gossip_duplicates_total", "Messages from peers that the daemon already had.")?,
            grafts: registry.counter(
                "overlay_gossip_grafts_total",
                "Requests to peers for missing messages.",
            )?,
            lost: registry.counter(
                "overlay_gossip_lost_total",
                "Losses since the start that subscribers got as gaps. Each is at least one message that is lost, or may be.",
            )?,
            throttled: Bottleneck::ALL.map(|bottleneck| throttled.with_label_values(&[bottleneck.label()])),
            cap_utilization: registry.ratio(
                "overlay_gossip_cap_utilization_ratio",
                "The part of gossip.burst_frames that the busiest link has used in the last 5 s.",
            )?,
            gossip_throttled_time: registry.ratio(
                metric_names::GOSSIP_THROTTLED_TIME_RATIO,
                "The part of the last minute in which a link was at the cap, or messages got 429 because of full links.",
            )?,
            requests_throttled_time: registry.ratio(
                "overlay_requests_throttled_time_ratio",
                "The part of the last minute in which clients got 429, for any reason.",
            )?,
            lagging: registry
                .gauge("overlay_gossip_lagging_daemons", "Daemons of the mesh that can't keep up with its publishers.")?,
            history: registry.seconds(
                "overlay_history_seconds",
                "How far back subscribers can begin or resume without a gap, while the daemon is current.",
            )?,
            lag: registry.seconds(
                "overlay_subscription_lag_seconds",
                "How far the slowest subscription is behind. Above overlay_history_seconds, it loses messages.",
            )?,
            configured_peers: registry.gauge(metric_names::PEERS_CONFIGURED, "Peers in the daemon's peers file.")?,
            connected_peers: registry.gauge(metric_names::PEERS_CONNECTED, "Configured peers with a working session.")?,
        })
    }

    /// Sets how many peers are configured, and how many of them have a working session.
    pub fn set_peers(&self, configured: usize, connected: u32) {
        self.configured_peers.set(i64::try_from(configured).unwrap_or(i64::MAX));
        self.connected_peers.set(connected.into());
    }

    /// Sets how far the log goes back, and how far the slowest subscription is behind, both in milliseconds.
    pub fn set_history(&self, history_ms: u64, lag_ms: u64) {
        self.history.set(Duration::from_millis(history_ms).as_secs_f64());
        self.lag.set(Duration::from_millis(lag_ms).as_secs_f64());
    }

    /// Sets the use of the cap, and for how much of the time clients are slowed down.
    pub fn set_overload(&self, overload: Overload) {
        self.cap_utilization.set(overload.cap_utilization);
        self.gossip_throttled_time.set(overload.gossip_time);
        self.requests_throttled_time.set(overload.requests_time);
    }

    /// Sets why the daemon is not current.
    pub fn set_doubt(&self, doubt: Option<Cause>) {
        self.not_current.iter().for_each(|(cause, gauge)| gauge.set(i64::from(doubt == Some(*cause))));
    }

    /// Takes over a reading of the core's counters.
    pub fn update(&self, frames: GossipFrames, stats: GossipStats) {
        self.lagging.set(i64::try_from(stats.lagging).unwrap_or(i64::MAX));
        let totals = [
            (&self.sent, frames.sent),
            (&self.received, frames.received),
            (&self.duplicates, stats.duplicates),
            (&self.grafts, stats.grafts),
            (&self.lost, stats.lost),
        ];
        for (counter, total) in totals.into_iter().chain(self.throttled.iter().zip(stats.throttled)) {
            let added = total.saturating_sub(counter.get());
            if added > 0 {
                counter.inc_by(added);
            }
        }
    }
}
