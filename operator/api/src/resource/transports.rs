//! `spec.transports`: TCP, QUIC and Tor.

use overlay_protocol::config::{self, bounds};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::address;
use super::duration::{Duration, within};

/// The transports that a mesh accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Transports {
    /// TLS over TCP. Always enabled.
    pub tcp: Tcp,
    /// QUIC over UDP, in addition to TCP. It uses the same certificates.
    pub quic: Quic,
    /// Tor, in addition to TCP, through a Tor proxy that you run. The daemons themselves contain no Tor.
    pub tor: Tor,
}

/// TLS over TCP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tcp {
    /// TCP port of the pods and their Services. Default: 9500. Range: 1 to 65535, except 9600, the
    /// daemon's port for metrics and probes. `overlay-operator local` ignores it and picks a free port. A
    /// change restarts the pods.
    #[schemars(schema_with = "tcp_port")]
    pub port: u16,
}

/// QUIC over UDP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Quic {
    /// Accept QUIC sessions. Needs tls.keyExchange RequireHybrid. Default: false. A change restarts the
    /// pods.
    pub enabled: bool,
    /// UDP port of the pods and their Services. It may have the same number as the TCP port. Default:
    /// 9500. Range: 1 to 65535. `overlay-operator local` ignores it and uses the number of the daemon's
    /// TCP port. A change restarts the pods.
    #[schemars(schema_with = "udp_port")]
    pub port: u16,
}

/// Tor, through a SOCKS proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tor {
    /// Allow transport Tor in peers.static, and open `port` if it is set. Default: false. A change applies
    /// without a restart, unless `port` is set.
    pub enabled: bool,
    /// HOST:PORT of the Tor SOCKS5 proxy, as the daemons reach it. Each peer gets its own circuit.
    /// Default: 127.0.0.1:9050. A change applies without a restart.
    #[schemars(schema_with = "address::socks_proxy")]
    pub socks_address: String,
    /// TCP port of the pods to which an onion service forwards its connections. Their sessions are
    /// reported as Tor and use `timeouts` below. If it is not set, let the onion service forward to
    /// transports.tcp.port. Range: 1 to 65535, except 9600. `overlay-operator local` ignores it. A change
    /// restarts the pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "tcp_port")]
    pub port: Option<u16>,
    /// Timeouts of sessions over Tor. They replace limits.timeouts. Changes apply without a restart.
    pub timeouts: TorTimeouts,
}

/// Timeouts of sessions over Tor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TorTimeouts {
    /// Longest time from dialing, which includes building a circuit, until the session is established.
    /// Default: 1m. Range: 100ms to 10m. A change applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::TIMEOUT_MS.min }, { bounds::TIMEOUT_MS.max }>")]
    pub handshake: Duration,
    /// Longest time from a frame's first byte to its last. Default: 15s. Range: 100ms to 10m. A change
    /// applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::TIMEOUT_MS.min }, { bounds::TIMEOUT_MS.max }>")]
    pub read: Duration,
    /// Longest time that queued bytes may wait to be sent. Default: 15s. Range: 100ms to 10m. A change
    /// applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::TIMEOUT_MS.min }, { bounds::TIMEOUT_MS.max }>")]
    pub write: Duration,
    /// A session without a frame for this long is closed. The side that dialed sends a ping after a third
    /// of it. Default: 30s. Range: 300ms to 1h. A change applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::IDLE_TIMEOUT_MS.min }, { bounds::IDLE_TIMEOUT_MS.max }>")]
    pub idle: Duration,
}

impl Default for Tcp {
    fn default() -> Self {
        Self { port: config::DEFAULT_LISTEN.port() }
    }
}

impl Default for Quic {
    fn default() -> Self {
        Self { enabled: false, port: config::DEFAULT_LISTEN.port() }
    }
}

impl Default for Tor {
    fn default() -> Self {
        let daemon = config::Tor::default();
        Self { enabled: false, socks_address: daemon.socks, port: None, timeouts: TorTimeouts::default() }
    }
}

impl Default for TorTimeouts {
    fn default() -> Self {
        let daemon = config::Tor::default();
        Self {
            handshake: Duration::from_millis(daemon.handshake_timeout_ms),
            read: Duration::from_millis(daemon.read_timeout_ms),
            write: Duration::from_millis(daemon.write_timeout_ms),
            idle: Duration::from_millis(daemon.idle_timeout_ms),
        }
    }
}

/// The admin server listens on TCP port 9600 of the same pod.
fn tcp_port(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "integer", "format": "int32", "minimum": 1, "maximum": 65_535,
        "x-kubernetes-validations": [{
            "rule": "self != 9600",
            "message": "must not be 9600, the daemon's port for metrics and probes",
        }],
    })
}

fn udp_port(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "integer", "format": "int32", "minimum": 1, "maximum": 65_535 })
}
