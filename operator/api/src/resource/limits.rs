//! `spec.limits`: what one daemon accepts, and its timeouts.

use overlay_protocol::config::{self, bounds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};
use super::size::Size;

/// Limits of one daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Limits {
    /// Sessions that a daemon holds at once, with peers and clients. Default: 1024 with profile Micronode,
    /// 16384 with Macronode. Range: 1 to 1000000. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::SESSIONS.min, max = bounds::SESSIONS.max))]
    pub max_sessions: Option<u32>,
    /// TLS handshakes that a daemon performs at once. A limited number of others wait. Default: 64 with profile
    /// Micronode, 256 with Macronode. Range: 1 to 65536. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::CONNECTIONS.min, max = bounds::CONNECTIONS.max))]
    pub max_handshakes_in_flight: Option<u32>,
    /// Open connections that have not started a TLS handshake. When there are more, the oldest is closed.
    /// Default: 4096. Range: 1 to 65536. A change applies without a restart.
    #[schemars(range(min = bounds::CONNECTIONS.min, max = bounds::CONNECTIONS.max))]
    pub max_pending: u32,
    /// The memory budget of a daemon, such as 128Mi or 2Gi. Values and objects have their own shares of it, which are
    /// values.memory and cache.memory. The rest is for sessions, queues, uploads and the history of messages. When that
    /// rest is nearly full, the daemon rejects writes. Set the container's resources.limits.memory higher than the
    /// budget, or the kernel may kill the daemon first. Default: 128Mi with profile Micronode, 1Gi with Macronode.
    /// Range: 8Mi to 999Gi. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Size>,
    /// How many requests may wait for a daemon's answer at once, from all sessions together. Publishing, subscribing,
    /// and writing values and objects count. Reads and watches don't. Default: 512. Range: 1 to 1000000. A change
    /// applies without a restart.
    #[schemars(range(min = bounds::INFLIGHT.min, max = bounds::INFLIGHT.max))]
    pub inflight: u32,
    /// How many requests for messages, values and objects a daemon accepts per second, from all sessions together. A
    /// sidecar keeps a copy of the values that its pod reads, and neither fetching a key for that copy nor reading from
    /// it counts. Default: 500. Range: 1 to 10000000. A change applies without a restart.
    #[schemars(range(min = bounds::RATE.min, max = bounds::RATE.max))]
    pub requests_per_second: u32,
    /// The same limit as `inflight`, but for one session of a peer or client. It must not exceed `inflight`. Default:
    /// 32 with profile Micronode, 128 with Macronode. Range: 1 to 1000000. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::INFLIGHT.min, max = bounds::INFLIGHT.max))]
    pub per_peer_inflight: Option<u32>,
    /// The same limit as `requestsPerSecond`, but for one session of a peer or client. It must not exceed
    /// `requestsPerSecond`. A sidecar publishes in one session, but uses several for values and objects. So to limit an
    /// application as a whole, set its requestsPerSecond in sidecar.applications. Default: 200 with profile Micronode,
    /// 500 with Macronode. Range: 1 to 10000000. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::RATE.min, max = bounds::RATE.max))]
    pub per_peer_requests_per_second: Option<u32>,
    /// How many times larger a compressed payload may get when it is decompressed. A larger one is
    /// rejected. Default: 10. Range: 1 to 10. A change applies without a restart.
    #[schemars(range(min = bounds::DECOMPRESSION_RATIO.min, max = bounds::DECOMPRESSION_RATIO.max))]
    pub decompression_ratio: u8,
    /// Timeouts of sessions over TCP and QUIC. Sessions over Tor have transports.tor.timeouts. Changes
    /// apply without a restart.
    pub timeouts: Timeouts,
}

/// Timeouts of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Timeouts {
    /// Longest time from accepting a connection until the session is established. Default: 3s. Range:
    /// 100ms to 10m. A change applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::TIMEOUT_MS.min }, { bounds::TIMEOUT_MS.max }>")]
    pub handshake: Duration,
    /// Longest time from a frame's first byte to its last. Default: 5s. Range: 100ms to 10m. A change
    /// applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::TIMEOUT_MS.min }, { bounds::TIMEOUT_MS.max }>")]
    pub read: Duration,
    /// Longest time that queued bytes may wait to be sent. Default: 5s. Range: 100ms to 10m. A change
    /// applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::TIMEOUT_MS.min }, { bounds::TIMEOUT_MS.max }>")]
    pub write: Duration,
    /// A session without a frame for this long is closed. The side that dialed sends a ping after a third
    /// of it. Default: 15s. Range: 300ms to 1h. A change applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::IDLE_TIMEOUT_MS.min }, { bounds::IDLE_TIMEOUT_MS.max }>")]
    pub idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let daemon = config::Overlay::defaults(config::Profile::Micronode, config::DEFAULT_LISTEN);
        Self {
            max_sessions: None,
            max_handshakes_in_flight: None,
            max_pending: daemon.max_pending,
            memory: None,
            inflight: daemon.inflight,
            requests_per_second: daemon.rps,
            per_peer_inflight: None,
            per_peer_requests_per_second: None,
            decompression_ratio: daemon.decompression_ratio,
            timeouts: Timeouts::default(),
        }
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        let daemon = config::Overlay::defaults(config::Profile::Micronode, config::DEFAULT_LISTEN);
        Self {
            handshake: Duration::from_millis(daemon.handshake_timeout_ms),
            read: Duration::from_millis(daemon.read_timeout_ms),
            write: Duration::from_millis(daemon.write_timeout_ms),
            idle: Duration::from_millis(daemon.idle_timeout_ms),
        }
    }
}
