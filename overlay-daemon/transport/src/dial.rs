//! Dials over TCP, and performs the TLS handshake of dialed connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use overlay_protocol::config::is_onion;
use overlay_protocol::limits::WRITE_BYTES;
use overlay_protocol::transport::Transport;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::{TlsConnector, TlsStream};

use super::config::TransportConfig;
use super::connection::Connection;
use super::error::{DialError, HandshakeError, timed_out};
use super::happy_eyeballs;
use super::target::Target;
use crate::system::clock::Clock;

/// Bytes that TLS buffers before they must be written: one write of a session. With rustls' default of
/// 64 KiB, the end of each large message would take a TLS record, packet and system call of its own.
pub(super) const TLS_BUFFER_BYTES: usize = WRITE_BYTES + 8 * 1024;

/// Connects to `target`. The caller compares the identity of the other side.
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
    target: impl Into<Target<'_>>,
    tls: &Arc<ClientConfig>,
    config: &TransportConfig,
    clock: Clock,
) -> Result<Connection, DialError> {
    let target = target.into();
    let address = target.address;
    let connect_error = |source| DialError::Connect { address: address.to_owned(), source };
    // A lookup would reveal the name to DNS resolvers (RFC 7686).
    if is_onion(address) {
        let message = "an onion address requires transport Tor";
        return Err(connect_error(io::Error::new(io::ErrorKind::InvalidInput, message)));
    }
    // The race includes the handshake, because a path that loses large packets still connects.
    let attempt = |socket_address: SocketAddr| async move {
        let connected = timeout(config.handshake_timeout, TcpStream::connect(socket_address)).await;
        let stream = connected.unwrap_or_else(|_| Err(no_answer())).map_err(connect_error)?;
        let deadline = clock.deadline(config.handshake_timeout);
        handshake(stream, Transport::Tcp, address, target.server_name(), tls, deadline).await
    };
    let connection = happy_eyeballs::connect(address, attempt).await?;
    Ok(Connection { handshake_deadline: clock.deadline(config.handshake_timeout), ..connection })
}

/// A machine that needs a proxy usually drops direct connections without a word.
fn no_answer() -> io::Error {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let Some(variable) = ["HTTPS_PROXY", "https_proxy"].into_iter().find(is_set) else { return timed_out() };
    let message = format!("{} ({variable} is set, but sessions use no proxy: allow a direct connection)", timed_out());
    io::Error::new(io::ErrorKind::TimedOut, message)
}

/// Performs the TLS handshake on a connection to `address`.
pub(super) async fn handshake(
    stream: TcpStream,
    transport: Transport,
    address: &str,
    name: ServerName<'static>,
    tls: &Arc<ClientConfig>,
    deadline: Instant,
) -> Result<Connection, DialError> {
    let handshake = async {
        stream.set_nodelay(true)?;
        let mut stream = TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        Connection::from_tls(TlsStream::from(stream), transport, deadline)
    };
    let result = timeout_at(deadline, handshake).await.unwrap_or(Err(HandshakeError::Timeout));
    result.map_err(|source| DialError::Handshake { address: address.to_owned(), source })
}
