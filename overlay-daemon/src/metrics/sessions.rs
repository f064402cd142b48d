//! Metrics of sessions and of the connections that become sessions.

use prometheus::{Error, IntCounter, IntGauge};

use super::registry::MetricsRegistry;
use overlay_protocol::report::metric_names;
use overlay_transport::credentials::KeyExchangeGroup;

/// Metrics of sessions.
pub struct SessionMetrics {
    opened: IntCounter,
    closed: IntCounter,
    active: [IntGauge; KeyExchangeGroup::ALL.len()],
    active_local: IntGauge,
    panics: IntCounter,
    handshakes: [IntCounter; KeyExchangeGroup::ALL.len()],
    accept_errors: IntCounter,
}

impl SessionMetrics {
    pub(super) fn new(registry: &MetricsRegistry) -> Result<Self, Error> {
        let active = registry.gauges(
            metric_names::SESSIONS_ACTIVE,
            "Open sessions, by key exchange group. Sessions over the Unix socket have the group none.",
            "group",
        )?;
        let handshakes = registry.counters(
            "overlay_key_exchange_total",
            "Completed TLS handshakes, by key exchange group.",
            "group",
        )?;
        Ok(Self {
            opened: registry.counter("session_open_total", "Sessions that became active.")?,
            closed: registry.counter("session_close_total", "Active sessions that ended.")?,
            active: KeyExchangeGroup::ALL.map(|group| active.with_label_values(&[group.label()])),
            active_local: active.with_label_values(&["none"]),
            panics: registry.counter("overlay_session_panics_total", "Sessions that ended by a bug in the daemon.")?,
            handshakes: KeyExchangeGroup::ALL.map(|group| handshakes.with_label_values(&[group.label()])),
            accept_errors: registry
                .counter("overlay_accept_errors_total", "Failed attempts to accept a connection.")?,
        })
    }

    /// Counts a session as active until the guard is dropped. `group` is `None` on the Unix socket.
    pub fn activate(&self, group: Option<KeyExchangeGroup>) -> ActiveSession {
        let active = group.map_or(&self.active_local, |group| &self.active[group as usize]).clone();
        self.opened.inc();
        active.inc();
        ActiveSession { active, closed: self.closed.clone() }
    }

    /// Counts a session that ended by a panic.
    pub fn count_panic(&self) {
        self.panics.inc();
    }

    /// Counts a completed TLS handshake.
    pub fn count_handshake(&self, group: KeyExchangeGroup) {
        self.handshakes[group as usize].inc();
    }

    /// Counts a failed attempt to accept a connection.
    pub fn count_accept_error(&self) {
        self.accept_errors.inc();
    }
}

/// An active session in the metrics.
#[must_use]
pub struct ActiveSession {
    active: IntGauge,
    closed: IntCounter,
}

impl Drop for ActiveSession {
    fn drop(&mut self) {
        self.active.dec();
        self.closed.inc();
    }
}
