//! Dials over QUIC.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::ConnectError;
use quinn::crypto::rustls::QuicClientConfig;
use tokio::time::timeout;

use super::endpoints::QuicEndpoints;
use super::parameters;
use crate::config::TransportConfig;
use crate::connection::Connection;
use crate::error::{DialError, HandshakeError, timed_out};
use crate::happy_eyeballs;
use crate::stream::QuicStream;
use crate::system::clock::Clock;
use crate::target::Target;

/// Connects to `target`, like [`crate::dial`]. Without `keys`, the policy allows other key exchanges than the hybrid
/// one, and dialing fails.
///
/// # Errors
/// Every error names the address.
pub async fn dial_quic(
    target: impl Into<Target<'_>>,
    keys: Option<&Arc<QuicClientConfig>>,
    config: &TransportConfig,
    clock: Clock,
    endpoints: &QuicEndpoints,
) -> Result<Connection, DialError> {
    let target = target.into();
    let address = target.address;
    let attempt = |socket_address| async move {
        let connected = async {
            let connection = handshake(endpoints, socket_address, &target.server_name().to_str(), keys).await?;
            let stream = QuicStream::new(&connection, connection.open_bi().await?);
            Connection::from_quic(&connection, stream, clock.deadline(config.handshake_timeout))
        };
        match timeout(config.handshake_timeout, connected).await {
            Ok(result) => result.map_err(|source| DialError::Handshake { address: address.to_owned(), source }),
            Err(_) => Err(DialError::Connect { address: address.to_owned(), source: no_answer() }),
        }
    };
    happy_eyeballs::connect(address, attempt).await
}

/// A closed UDP port is as silent as a machine that is down.
fn no_answer() -> io::Error {
    let message = format!("{} (QUIC needs overlay.listen_quic there, and UDP on the way)", timed_out());
    io::Error::new(io::ErrorKind::TimedOut, message)
}

async fn handshake(
    endpoints: &QuicEndpoints,
    address: SocketAddr,
    server_name: &str,
    keys: Option<&Arc<QuicClientConfig>>,
) -> Result<quinn::Connection, HandshakeError> {
    let keys = keys.ok_or(HandshakeError::QuicNeedsHybrid)?;
    let mut config = quinn::ClientConfig::new(Arc::<QuicClientConfig>::clone(keys));
    config.transport_config(parameters(0));
    let attempt = endpoints.attempt(address)?;
    let connecting = attempt.endpoint.connect_with(config, address, server_name).map_err(|error| match error {
        ConnectError::EndpointStopping => HandshakeError::Closed,
        error => HandshakeError::Io(io::Error::other(error)),
    })?;
    let connection = connecting.await?;
    attempt.handle_success();
    Ok(connection)
}
