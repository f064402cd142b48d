//! Timeouts and limits of connections, which may change while the daemon runs.

use std::sync::Arc;
use std::time::Duration;

use overlay_protocol::config::DaemonConfig;
use overlay_protocol::transport::Transport;
use tokio::sync::watch;

/// The timeouts and limits of a transport (I-2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransportConfig {
    /// From the accept until HELLO is answered. A [dialer](crate::dial) has this time for each round trip, except over Tor.
    pub handshake_timeout: Duration,
    /// From the first byte of a frame to its last.
    pub read_timeout: Duration,
    /// How long a write may take.
    pub write_timeout: Duration,
    /// How long a session may last without a frame in either direction. The core enforces it.
    pub idle_timeout: Duration,
    /// TLS handshakes at the same time, counted from a complete ClientHello.
    pub max_handshakes: usize,
    /// Connections without a complete ClientHello.
    pub max_pending: usize,
    /// Bytes in the read buffers of all sessions, and in the kernel's queues from clients. Beyond it, frames over 64 KiB
    /// are rejected.
    pub max_read_bytes: u64,
    /// The largest size of a decompressed payload, as a multiple of its compressed size.
    pub decompression_ratio: u8,
    /// How many frames can wait for a session's writer in one lane. The core enforces it.
    pub lane_depth_frames: u32,
}

impl TransportConfig {
    /// The configuration of TCP, which QUIC and the Unix socket use too.
    #[must_use]
    pub fn tcp(config: &DaemonConfig) -> Self {
        let overlay = &config.overlay;
        Self {
            handshake_timeout: Duration::from_millis(overlay.handshake_timeout_ms),
            read_timeout: Duration::from_millis(overlay.read_timeout_ms),
            write_timeout: Duration::from_millis(overlay.write_timeout_ms),
            idle_timeout: Duration::from_millis(overlay.idle_timeout_ms),
            max_handshakes: usize::try_from(overlay.max_handshakes_in_flight).unwrap_or(usize::MAX),
            max_pending: usize::try_from(overlay.max_pending).unwrap_or(usize::MAX),
            // A quarter of the budget: the rest is for messages, queues and the sessions.
            max_read_bytes: overlay.memory_bytes / 4,
            decompression_ratio: overlay.decompression_ratio,
            lane_depth_frames: config.gossip.lane_depth_frames,
        }
    }
}

/// The configuration of all transports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransportConfigs {
    tcp: TransportConfig,
    tor: TransportConfig,
    /// The address of Tor's SOCKS proxy, `HOST:PORT`.
    socks_proxy: Arc<str>,
}

impl From<&DaemonConfig> for TransportConfigs {
    fn from(config: &DaemonConfig) -> Self {
        let tcp = TransportConfig::tcp(config);
        let tor = &config.tor;
        let tor_config = TransportConfig {
            handshake_timeout: Duration::from_millis(tor.handshake_timeout_ms),
            read_timeout: Duration::from_millis(tor.read_timeout_ms),
            write_timeout: Duration::from_millis(tor.write_timeout_ms),
            idle_timeout: Duration::from_millis(tor.idle_timeout_ms),
            ..tcp
        };
        Self { tcp, tor: tor_config, socks_proxy: tor.socks.as_str().into() }
    }
}

/// The current [`TransportConfig`] of one transport. It follows reloads.
#[derive(Clone, Debug)]
pub struct LiveConfig {
    all: watch::Receiver<TransportConfigs>,
    transport: Transport,
}

impl LiveConfig {
    /// The current configuration.
    #[must_use]
    pub fn get(&self) -> TransportConfig {
        let all = self.all.borrow();
        match self.transport {
            Transport::Tcp | Transport::Quic => all.tcp,
            Transport::Tor => all.tor,
        }
    }

    /// The current address of Tor's SOCKS proxy, `HOST:PORT`.
    #[must_use]
    pub fn socks_proxy(&self) -> Arc<str> {
        Arc::clone(&self.all.borrow().socks_proxy)
    }

    /// The transport to which this configuration applies.
    #[must_use]
    pub fn transport(&self) -> Transport {
        self.transport
    }

    /// The configuration of another transport.
    #[must_use]
    pub fn of(&self, transport: Transport) -> Self {
        Self { transport, ..self.clone() }
    }
}

/// The configuration of TCP.
impl From<watch::Receiver<TransportConfigs>> for LiveConfig {
    fn from(all: watch::Receiver<TransportConfigs>) -> Self {
        Self { all, transport: Transport::Tcp }
    }
}

/// A configuration that never changes and is the same for every transport.
impl From<TransportConfig> for LiveConfig {
    fn from(config: TransportConfig) -> Self {
        let all = TransportConfigs { tcp: config, tor: config, socks_proxy: Arc::from("") };
        Self::from(watch::channel(all).1)
    }
}
