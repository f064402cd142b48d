//! The settings of Tor, and how they differ from those of other transports.

use std::net::SocketAddr;

use serde::Serialize;

use super::DaemonConfig;
use crate::transport::Transport;

/// `[tor]`. Its timeouts are longer than TCP's, since a circuit has six relays and may have to be built first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Tor {
    /// `HOST:PORT` of the SOCKS5 proxy that peers with [`Transport::Tor`] are dialed through. A host name is
    /// resolved for every dial.
    pub socks: String,
    /// The address that an onion service forwards to. Sessions that are accepted there have these timeouts.
    /// Without it, let the onion service forward to `overlay.listen`: then they count as TCP sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// Milliseconds from dialing to the answer to HELLO, circuits included; 100 to 600,000.
    pub handshake_timeout_ms: u64,
    /// Milliseconds from the first byte of a frame to its last; 100 to 600,000.
    pub read_timeout_ms: u64,
    /// Milliseconds in which the other side must take what is sent; 100 to 600,000.
    pub write_timeout_ms: u64,
    /// Milliseconds without a frame in either direction after which a session ends; 300 to 3,600,000.
    pub idle_timeout_ms: u64,
}

impl Default for Tor {
    /// A dial may need the descriptor of the service, its introduction point and two circuits. With slow relays
    /// that takes half a minute; C-tor allows two. A third of `idle_timeout_ms`, after which the dialer sends a
    /// ping, is less than TCP's idle timeout, which the acceptor may have.
    fn default() -> Self {
        Self {
            socks: "127.0.0.1:9050".to_owned(),
            listen: None,
            handshake_timeout_ms: 60_000,
            read_timeout_ms: 15_000,
            write_timeout_ms: 15_000,
            idle_timeout_ms: 30_000,
        }
    }
}

impl DaemonConfig {
    /// The transports on which sessions are accepted.
    #[must_use]
    pub fn accepted_transports(&self) -> Vec<Transport> {
        let quic = self.overlay.listen_quic.map(|_| Transport::Quic);
        let tor = self.tor.listen.map(|_| Transport::Tor);
        [Some(Transport::Tcp), quic, tor].into_iter().flatten().collect()
    }

    /// The idle timeout of a transport, in milliseconds. None is the Unix socket.
    #[must_use]
    pub fn idle_timeout_ms(&self, transport: Option<Transport>) -> u64 {
        match transport {
            Some(Transport::Tor) => self.tor.idle_timeout_ms,
            Some(Transport::Tcp | Transport::Quic) | None => self.overlay.idle_timeout_ms,
        }
    }

    /// The read timeout of a transport, in milliseconds: for a frame, and between the chunks of an upload.
    #[must_use]
    pub fn read_timeout_ms(&self, transport: Option<Transport>) -> u64 {
        match transport {
            Some(Transport::Tor) => self.tor.read_timeout_ms,
            Some(Transport::Tcp | Transport::Quic) | None => self.overlay.read_timeout_ms,
        }
    }
}

/// Whether `address` (`HOST:PORT`) is that of an onion service, which only Tor reaches.
#[must_use]
pub fn is_onion(address: &str) -> bool {
    onion(address).is_some()
}

/// Whether `address` is that of an onion service of version 3 (rend-spec-v3, section 6): 35 bytes in base32. They
/// end with the version, which makes the last character a `d`.
pub(super) fn is_valid_onion(address: &str) -> bool {
    let Some(name) = onion(address) else { return false };
    let service = name.rsplit('.').next().unwrap_or(name);
    service.len() == 56 && service.bytes().all(|b| matches!(b, b'a'..=b'z' | b'2'..=b'7')) && service.ends_with('d')
}

/// The part of an address before `.onion`.
fn onion(address: &str) -> Option<&str> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.strip_suffix('.').unwrap_or(host);
    let (name, top) = host.rsplit_once('.')?;
    top.eq_ignore_ascii_case("onion").then_some(name)
}
