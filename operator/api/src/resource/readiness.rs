//! `spec.readiness` and `spec.drain`: when a daemon takes traffic, and how it stops.

use overlay_protocol::config::{self, bounds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};

/// When a daemon is ready, and when it rejects writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Readiness {
    /// Peers to which a daemon must be connected to be ready. The operator caps this setting at the number of peers
    /// minus one, so that one pod can always be replaced. status.effective.minPeers shows the result. Default: 0.
    /// Range: 0 to 500. A change applies without a restart.
    #[schemars(range(min = bounds::MIN_PEERS.min, max = bounds::MIN_PEERS.max))]
    pub min_peers: u32,
    /// How long a daemon stays ready after it lost peers and has fewer than minPeers. Default: 10s. Range:
    /// 0s to 10m. A change applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::GRACE_MS.min }, { bounds::GRACE_MS.max }>")]
    pub peer_loss_grace: Duration,
    /// Utilization in percent at which the daemon starts to reject writes of messages, values and objects, with 503 and
    /// a time to retry. Reads go on, and so do deletions if only memory is short. Default: 80. Range: 1 to 100. A
    /// change applies without a restart.
    #[schemars(range(min = bounds::PRESSURE.min, max = bounds::PRESSURE.max))]
    pub shed_at_percent: u8,
    /// Utilization in percent at which the daemon becomes unready. Default: 90. Range: 1 to 100. A change
    /// applies without a restart.
    #[schemars(range(min = bounds::PRESSURE.min, max = bounds::PRESSURE.max))]
    pub unready_at_percent: u8,
    /// An overloaded daemon recovers as soon as its utilization is below this percentage, or after 30 s below
    /// shedAtPercent. It then accepts writes and is ready again. Default: 60. Range: 0 to 99. A change applies without
    /// a restart.
    #[schemars(range(min = bounds::RECOVERY.min, max = bounds::RECOVERY.max))]
    pub recover_at_percent: u8,
}

/// What a daemon does between SIGTERM and its exit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Drain {
    /// How long the daemon still serves its clients after SIGTERM. It is unready from the start, so that
    /// Services stop sending it new ones. Default: 5s. Range: 0s to 10m. A change restarts the pods.
    #[schemars(schema_with = "within::<{ bounds::GRACE_MS.min }, { bounds::GRACE_MS.max }>")]
    pub delay: Duration,
    /// How long the daemon may take after that to deliver what it has accepted. The pod's termination grace
    /// period is delay and timeout and 5 seconds. Default: 30s. Range: 0s to 10m. A change restarts the
    /// pods.
    #[schemars(schema_with = "within::<{ bounds::GRACE_MS.min }, { bounds::GRACE_MS.max }>")]
    pub timeout: Duration,
}

impl Default for Readiness {
    fn default() -> Self {
        let daemon = config::Readiness::default();
        Self {
            min_peers: daemon.min_peers,
            peer_loss_grace: Duration::from_millis(daemon.peer_loss_grace_ms),
            shed_at_percent: daemon.shed_at_percent,
            unready_at_percent: daemon.unready_at_percent,
            recover_at_percent: daemon.recover_at_percent,
        }
    }
}

impl Default for Drain {
    fn default() -> Self {
        let daemon = config::Drain::default();
        Self { delay: Duration::from_millis(daemon.delay_ms), timeout: Duration::from_millis(daemon.timeout_ms) }
    }
}
