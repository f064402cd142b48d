//! Monitors whether the daemon is ready. It has no timer: it looks after each heartbeat of the hub, and for each request to
//! the admin server, whose thread notices when the hub hangs.

use std::sync::{Arc, Mutex, PoisonError};

use overlay_core::readiness::{Observations, ReadinessReport, ReadinessTracker};
use overlay_protocol::config::Readiness;
use overlay_transport::credentials::Keys;
use overlay_transport::system::clock::Clock;
use overlay_transport::{DescriptorLimit, ProxyHealth};
use tokio::sync::watch;

use crate::accept::AcceptHealth;
use crate::expiry::ExpiryMonitor;
use crate::hub::{Heartbeat, ReadinessState};
use crate::metrics::Metrics;

/// The reason shown for the condition `config`. The condition stays ok, because the old configuration
/// still works, and a typo must not make a whole mesh unready.
const CONFIG_NOT_APPLIED: &str = "the configuration files contain changes that were not applied, see the log";

/// The same for the condition `kms`.
const KEYS_NOT_USED: &str = "the key files have changed and can't be used, see the log: the previous ones stay in use";

/// What readiness depends on.
pub struct Sources {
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
}

/// Decides whether the daemon is ready, and tells the hub, Prometheus and the log.
pub struct ReadinessMonitor {
    sources: Sources,
    trackers: Mutex<(ReadinessTracker, ExpiryMonitor)>,
    state: watch::Sender<ReadinessState>,
    metrics: Arc<Metrics>,
}

impl ReadinessMonitor {
    /// A monitor that has not looked yet. `state` takes the results for the hub.
    #[must_use]
    pub fn new(sources: Sources, state: watch::Sender<ReadinessState>, metrics: Arc<Metrics>) -> Self {
        let trackers = Mutex::new((ReadinessTracker::new(sources.config.borrow().clone()), ExpiryMonitor::default()));
        Self { sources, trackers, state, metrics }
    }

    /// Checks after each heartbeat, and when the drain begins. Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let mut heartbeat = self.sources.heartbeat.clone();
        let mut draining = self.sources.draining.clone();
        loop {
            tokio::select! {
                Ok(()) = heartbeat.changed() => {}
                Ok(()) = draining.changed() => {}
                else => return,
            }
            self.update();
        }
    }

    /// Whether the daemon is ready now.
    #[must_use]
    pub fn check(&self) -> ReadinessReport {
        self.update();
        self.state.borrow().report.clone()
    }

    fn update(&self) {
        // Held to the end, so that an older result never replaces a newer one.
        let (tracker, expiry) = &mut *self.trackers.lock().unwrap_or_else(PoisonError::into_inner);
        let time = self.sources.clock.time();
        let thresholds = self.sources.config.borrow().clone();
        let observed = self.sources.observe();
        tracker.handle_config(&thresholds);
        let report = tracker.handle_observations(&observed, time);
        let shedding = tracker.shedding();
        self.metrics.saturation.set_pressure(&observed, &thresholds, shedding);
        self.metrics.set_ready(report.ready);
        log_change(&self.state.borrow().report, &report);
        let expiry = expiry.check(&self.sources.keys.current(), &self.metrics.reloads, time.unix_ms);
        let state = ReadinessState { report, shedding, expiry };
        if *self.state.borrow() != state {
            self.state.send_replace(state);
        }
    }
}

impl Sources {
    fn observe(&self) -> Observations {
        let heartbeat = *self.heartbeat.borrow();
        let now = self.clock.now();
        let expired = self.keys.current().not_after_ms() <= self.clock.unix_ms();
        Observations {
            // Every listener is bound before this runs, and the process ends if an accept loop does.
            listeners: self.accept_health.is_good(now),
            hub_silence_ms: heartbeat.silence_ms(now),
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
            lacks_session: heartbeat.lacks_session,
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
    let failed = || new.conditions.iter().filter(|condition| !condition.ok);
    let text = failed().map(|c| format!("{}: {}", c.name, c.reason)).collect::<Vec<_>>().join("; ");
    // Scaling takes peers away for a moment. The hub warns of those that stay away.
    if new.is_stopping() || failed().all(|condition| ["peers", "history"].contains(&&*condition.name)) {
        tracing::info!(failed = text, "not ready");
    } else {
        tracing::warn!(failed = text, "not ready");
    }
}
