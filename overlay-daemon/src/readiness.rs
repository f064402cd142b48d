//! Monitors whether the daemon is ready, five times a second. It runs beside the hub, so that it notices
//! when the hub hangs.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::config::Readiness;
use overlay_core::readiness::{Observations, ReadinessReport, ReadinessTracker};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::accept::AcceptHealth;
use crate::expiry::ExpiryMonitor;
use crate::hub::{Heartbeat, ReadinessState};
use crate::metrics::Metrics;
use overlay_transport::clock::Clock;
use overlay_transport::credentials::Keys;
use overlay_transport::{DescriptorLimit, ProxyHealth};

const INTERVAL: Duration = Duration::from_millis(200);

/// The reason shown for the condition `config`. The condition stays ok, because the old configuration
/// still works, and a typo must not make a whole mesh unready.
const CONFIG_NOT_APPLIED: &str = "the configuration files contain changes that were not applied, see the log";

/// The same for the condition `kms`.
const KEYS_NOT_USED: &str = "the key files have changed and can't be used, see the log: the previous ones stay in use";

/// Collects what readiness depends on, and publishes the result.
pub struct ReadinessMonitor {
    /// The current thresholds.
    pub config: watch::Receiver<Readiness>,
    /// The hub's state.
    pub heartbeat: watch::Receiver<Heartbeat>,
    /// Whether the daemon is draining.
    pub draining: watch::Receiver<bool>,
    /// Whether connections can be accepted.
    pub accept_health: AcceptHealth,
    /// File descriptors.
    pub descriptors: DescriptorLimit,
    /// Whether the configuration files were applied completely.
    pub config_applied: watch::Receiver<bool>,
    /// Tor's proxy.
    pub proxy_health: ProxyHealth,
    /// The daemon's certificate.
    pub keys: Arc<Keys>,
    /// The daemon's clock.
    pub clock: Clock,
    /// The result for `/readyz`.
    pub report: watch::Sender<ReadinessReport>,
    /// The result for the hub.
    pub state: watch::Sender<ReadinessState>,
    /// The result for Prometheus.
    pub metrics: Arc<Metrics>,
}

impl ReadinessMonitor {
    /// Runs until it is dropped.
    pub async fn run(mut self) {
        let mut tracker = ReadinessTracker::new(self.config.borrow().clone());
        let mut expiry_monitor = ExpiryMonitor::default();
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                // Without a delay: `/readyz` must fail as soon as the drain begins.
                Ok(()) = self.draining.changed() => {}
            }
            tracker.handle_config(&self.config.borrow());
            let report = tracker.handle_observations(&self.observe(), self.clock.time());
            self.metrics.set_ready(report.ready);
            log_change(&self.report.borrow(), &report);
            self.report.send_replace(report.clone());
            let expiry = expiry_monitor.check(&self.keys.current(), &self.metrics.reloads, self.clock.unix_ms());
            let state = ReadinessState { report, shedding: tracker.is_shedding(), expiry };
            // Only changes wake the hub.
            self.state.send_if_modified(|current| {
                let changed = *current != state;
                if changed {
                    *current = state;
                }
                changed
            });
        }
    }

    fn observe(&self) -> Observations {
        let (heartbeat, now) = (*self.heartbeat.borrow(), self.clock.now());
        let expired = self.keys.current().not_after_ms() <= self.clock.unix_ms();
        Observations {
            // Every listener is bound before this runs, and the process ends if an accept loop does.
            listeners: self.accept_health.is_good(now),
            hub_silence_ms: now.since(heartbeat.at),
            credentials_error: expired.then_some("this daemon's certificate has expired"),
            keys_error: self.keys.are_outdated().then_some(KEYS_NOT_USED),
            proxy_error: self.proxy_health.error(now),
            config_error: (!*self.config_applied.borrow()).then_some(CONFIG_NOT_APPLIED),
            queues_percent: heartbeat.queue_utilization,
            memory_percent: heartbeat.memory_utilization,
            descriptors_percent: self.descriptors.utilization(),
            ready_peers: heartbeat.ready_peers,
            has_configured_peers: heartbeat.has_configured_peers,
            is_starting: heartbeat.is_starting,
            draining: *self.draining.borrow(),
        }
    }
}

fn log_change(old: &ReadinessReport, new: &ReadinessReport) {
    if old.ready == new.ready {
        return;
    }
    if new.ready {
        tracing::info!("ready");
        return;
    }
    let failed: Vec<_> = new.conditions.iter().filter(|c| !c.ok).map(|c| format!("{}: {}", c.name, c.reason)).collect();
    tracing::warn!(failed = failed.join("; "), "not ready");
}
