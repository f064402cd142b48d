//! Dials over TCP, and performs the TLS handshake of dialed connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use overlay_core::config::is_onion;
use overlay_core::memory::WRITE_BYTES;
use overlay_core::transport::Transport;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::{TlsConnector, TlsStream};

use super::config::TransportConfig;
use super::connection::Connection;
use super::error::{DialError, HandshakeError, timed_out};
use super::happy_eyeballs;
use crate::clock::Clock;

/// The server name that TLS requires. It is neither sent nor checked: identities are in the URI SAN.
pub(super) const SERVER_NAME: &str = "overlay.invalid";

/// Bytes that TLS buffers before they must be written: one write of a session. With rustls' default of
/// 64 KiB, the end of each large message would take a TLS record, packet and system call of its own.
pub(super) const TLS_BUFFER_BYTES: usize = WRITE_BYTES + 8 * 1024;

/// Connects to `address` (`HOST:PORT`). The caller compares the identity of the other side.
///
/// Connecting, TLS and HELLO take one round trip each, and each has the whole handshake timeout. So a distant daemon is
/// reached, and a dead one still costs only one timeout.
///
/// With TLS 1.3 this side completes the handshake first. If the other side then rejects its
/// certificate, the first read fails.
///
/// # Errors
/// Each names the address.
pub async fn dial(
    address: &str,
    tls: &Arc<ClientConfig>,
    config: &TransportConfig,
    clock: Clock,
) -> Result<Connection, DialError> {
    let connect_error = |source| DialError::Connect { address: address.to_owned(), source };
    // A lookup would reveal the name to DNS resolvers (RFC 7686).
    if is_onion(address) {
        let message = "an onion address requires transport Tor";
        return Err(connect_error(io::Error::new(io::ErrorKind::InvalidInput, message)));
    }
    let attempt = |address| async move { TcpStream::connect::<SocketAddr>(address).await.map_err(connect_error) };
    let stream = happy_eyeballs::connect(address, config.handshake_timeout, timed_out, attempt).await?;
    let connection = handshake(stream, Transport::Tcp, address, tls, clock.deadline(config.handshake_timeout)).await?;
    Ok(Connection { handshake_deadline: clock.deadline(config.handshake_timeout), ..connection })
}

/// Performs the TLS handshake on a connection to `address`.
pub(super) async fn handshake(
    stream: TcpStream,
    transport: Transport,
    address: &str,
    tls: &Arc<ClientConfig>,
    deadline: Instant,
) -> Result<Connection, DialError> {
    let handshake = async {
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(SERVER_NAME).map_err(|error| HandshakeError::Io(io::Error::other(error)))?;
        let mut stream = TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        Connection::from_tls(TlsStream::from(stream), transport, deadline)
    };
    let result = timeout_at(deadline, handshake).await.unwrap_or(Err(HandshakeError::Timeout));
    result.map_err(|source| DialError::Handshake { address: address.to_owned(), source })
}
