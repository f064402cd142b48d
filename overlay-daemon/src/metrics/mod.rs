//! The metrics of a daemon: the golden set (C-5, I-10) and more. All series are created at startup, so
//! that updates are cheap. Label values come from closed enums, except `peer` and `application`, whose
//! values are configured.

use overlay_core::route::Route;
use overlay_process::stderr;
use overlay_protocol::report::metric_names;
use overlay_protocol::status::Reason;
use prometheus::{Error, Histogram, IntCounter, IntGauge, IntGaugeVec};

use self::registry::MetricsRegistry;
use crate::confine::{Confinement, Measure};

mod applications;
mod gossip;
mod objects;
mod registry;
mod reloads;
mod route;
mod saturation;
mod sessions;
mod values;
#[cfg(test)]
mod tests;

pub use applications::ApplicationMetrics;
pub use gossip::GossipMetrics;
pub use objects::ObjectMetrics;
pub use reloads::ReloadMetrics;
pub use route::AdminRoute;
pub use saturation::SaturationMetrics;
pub use sessions::{ActiveSession, SessionMetrics};
pub use values::ValueMetrics;

/// The media type of [`Metrics::render`].
pub const TEXT_FORMAT: &str = prometheus::TEXT_FORMAT;

/// The metrics of a daemon.
pub struct Metrics {
    /// Sessions.
    pub sessions: SessionMetrics,
    /// Applications.
    pub applications: ApplicationMetrics,
    /// Gossip.
    pub gossip: GossipMetrics,
    /// Objects.
    pub objects: ObjectMetrics,
    /// Values.
    pub values: ValueMetrics,
    /// Configuration and keys.
    pub reloads: ReloadMetrics,
    /// Memory, limits and shedding.
    pub saturation: SaturationMetrics,
    inflight: IntGaugeVec,
    rejected: [IntCounter; Reason::ALL.len()],
    latency: [Histogram; Route::ALL.len()],
    admin_latency: [Histogram; AdminRoute::ALL.len()],
    ready: IntGauge,
    zone_known: IntGauge,
    confined: [IntGauge; Measure::ALL.len()],
    log_suppressed: IntCounter,
    log_dropped: IntCounter,
    registry: MetricsRegistry,
}

impl Metrics {
    /// Creates all series at 0. [`Self::inflight`] creates those of peers.
    ///
    /// # Errors
    /// The text format cannot express a label's value.
    pub fn new(amnesia: bool, config_hash: &str) -> Result<Self, Error> {
        let registry = MetricsRegistry::new(amnesia)?;
        registry.info(
            metric_names::BUILD_INFO,
            "The version of the running program.",
            metric_names::VERSION_LABEL,
            env!("CARGO_PKG_VERSION"),
        )?;
        let rejected = registry.counters(
            "overlay_rejected_total",
            "Rejected connections, streams and requests, by reason.",
            "reason",
        )?;
        // From 64 µs, doubling to 16.8 s.
        let buckets = prometheus::exponential_buckets(64e-6, 2.0, 19)?;
        let latency = registry.histograms(
            "request_latency_seconds",
            "Seconds from a complete request to its answer, by route.",
            "route",
            buckets,
        )?;
        let confined = registry.gauges(
            "overlay_confined",
            "Whether the system enforces a restriction on dumping memory (dump), swapping (swap) or writing files (landlock).",
            "measure",
        )?;
        Ok(Self {
            sessions: SessionMetrics::new(&registry)?,
            applications: ApplicationMetrics::new(&registry)?,
            gossip: GossipMetrics::new(&registry)?,
            objects: ObjectMetrics::new(&registry)?,
            values: ValueMetrics::new(&registry)?,
            reloads: ReloadMetrics::new(&registry, config_hash)?,
            saturation: SaturationMetrics::new(&registry)?,
            inflight: registry.gauges(
                metric_names::INFLIGHT,
                "Requests without a response yet, by peer. Sessions of other clients count as other.",
                metric_names::PEER_LABEL,
            )?,
            rejected: Reason::ALL.map(|reason| rejected.with_label_values(&[reason.label()])),
            latency: Route::ALL.map(|route| latency.with_label_values(&[route.label()])),
            admin_latency: AdminRoute::ALL.map(|route| latency.with_label_values(&[route.label()])),
            ready: registry.gauge("overlay_ready", "Whether /readyz returns 200.")?,
            zone_known: registry.gauge(metric_names::ZONE_KNOWN, "Whether the daemon was told its zone.")?,
            confined: Measure::ALL.map(|measure| confined.with_label_values(&[measure.label()])),
            log_suppressed: registry.counter(
                "overlay_log_suppressed_total",
                "Log lines that were dropped because one log statement wrote too many in a second.",
            )?,
            log_dropped: registry.counter("overlay_log_dropped_total", stderr::DROPPED_HELP)?,
            registry,
        })
    }

    /// The requests of a peer that have no response yet, or, with `None`, those of all other sessions.
    /// Creates the series.
    #[must_use]
    pub fn inflight(&self, peer: Option<&str>) -> IntGauge {
        self.inflight.with_label_values(&[peer.unwrap_or(metric_names::OTHER_PEER)])
    }

    /// Removes the series of a peer that is no longer configured.
    pub fn remove_peer(&self, peer: &str) {
        // Fails if a peers file lists the same name twice, and the series is already gone.
        let _ = self.inflight.remove_label_values(&[peer]);
    }

    /// What was rejected for `reason`.
    #[must_use]
    pub fn rejected(&self, reason: Reason) -> &IntCounter {
        &self.rejected[reason as usize]
    }

    /// The seconds from request to response on `route`.
    #[must_use]
    pub fn latency(&self, route: Route) -> &Histogram {
        &self.latency[route as usize]
    }

    /// The seconds from request to response on a route of the admin server.
    #[must_use]
    pub fn admin_latency(&self, route: AdminRoute) -> &Histogram {
        &self.admin_latency[route as usize]
    }

    /// Sets whether `/readyz` returns 200.
    pub fn set_ready(&self, ready: bool) {
        self.ready.set(i64::from(ready));
    }

    /// Sets whether the daemon has a zone.
    pub fn set_zone_known(&self, is_known: bool) {
        self.zone_known.set(i64::from(is_known));
    }

    /// Sets which restrictions are in force.
    pub fn set_confinement(&self, confinement: &Confinement) {
        for (measure, gauge) in Measure::ALL.into_iter().zip(&self.confined) {
            gauge.set(i64::from(confinement.is_active(measure)));
        }
    }

    /// Counts the log lines beyond the rate limit.
    #[must_use]
    pub fn log_suppressed(&self) -> &IntCounter {
        &self.log_suppressed
    }

    /// All metrics in Prometheus' text format.
    ///
    /// # Errors
    /// None in practice: every metric has a help text and at least one series.
    pub fn render(&self) -> Result<Vec<u8>, Error> {
        self.log_dropped.inc_by(stderr::take_dropped());
        self.registry.render()
    }
}
