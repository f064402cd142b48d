//! Transports (the seam `ron-transport`): from an address or a listening socket to an authenticated byte
//! stream, within a limited time.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! | | accepts | dials |
//! | --- | --- | --- |
//! | TCP | [`TlsListener`] | [`dial`] |
//! | QUIC | [`QuicListener`] | [`dial_quic`] |
//! | Tor | [`TlsListener`], behind an onion service | [`dial_tor`] |
//! | Unix socket | [`LocalListener`] | |
//!
//! Each of them but the Unix socket returns a [`Connection`] with the identity of the other side.
//!
//! The crate also has plain sockets ([`listen`], [`socket`]), and the rest of what a daemon and the client library both
//! need of the [`system`]. `overlay-client` depends on it, so it must not depend on an HTTP server or on a parser of
//! command lines.

pub mod system;
pub mod listen;
pub mod socket;
pub mod credentials;

mod config;
mod descriptors;
mod accept_backoff;
mod socks;
mod error;
mod alert;
mod pending;
mod handshakes;
mod stream;
mod connection;
mod resolver;
mod happy_eyeballs;
mod target;
mod dial;
mod tls_listener;
mod tor;
mod quic;
mod unix;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use alert::TlsAlert;
pub use config::{LiveConfig, TransportConfig, TransportConfigs};
pub use connection::Connection;
pub use descriptors::{DescriptorLimit, DescriptorPermit};
pub use dial::dial;
pub use error::{AcceptError, DialError, HandshakeError, is_closed};
pub use happy_eyeballs::{DialStage, connect_tcp, first_success};
pub use quic::{IncomingQuic, QuicEndpoints, QuicListener, dial_quic};
pub use resolver::{resolve, resolve_or_stale};
pub use socks::{CircuitIsolation, Reply, SocksError};
pub use stream::{QuicStream, ReceiveQueue, Stream, TcpTlsStream, WindowMemory};
pub use target::Target;
pub use tls_listener::{IncomingTls, TlsListener};
pub use tor::{ProxyHealth, TorRoute, dial_tor};
pub use unix::{LocalConnection, LocalError, LocalListener};
