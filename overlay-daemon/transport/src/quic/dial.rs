//! Dials over QUIC.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectError, Connecting, Endpoint};
use tokio::time::{Instant, timeout};

use super::parameters;
use crate::clock::Clock;
use crate::config::TransportConfig;
use crate::connection::Connection;
use crate::dial::SERVER_NAME;
use crate::error::{DialError, HandshakeError};
use crate::happy_eyeballs;
use crate::stream::QuicStream;

/// How long closing an endpoint may take.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The UDP sockets for dialing: one for IPv4 and one for IPv6. Each is created when it is first needed,
/// because its receive buffer takes memory.
#[derive(Debug, Default)]
pub struct QuicEndpoints(Mutex<[Option<Endpoint>; 2]>);

impl QuicEndpoints {
    /// The endpoint for the address family of `address`.
    fn get(&self, address: SocketAddr) -> io::Result<Endpoint> {
        let mut endpoints = self.lock();
        let slot = &mut endpoints[usize::from(address.is_ipv6())];
        if let Some(endpoint) = slot {
            return Ok(endpoint.clone());
        }
        let local: SocketAddr =
            if address.is_ipv6() { (Ipv6Addr::UNSPECIFIED, 0).into() } else { (Ipv4Addr::UNSPECIFIED, 0).into() };
        Ok(slot.insert(Endpoint::client(local)?).clone())
    }

    /// Drops a failed endpoint. The next dial creates another.
    fn remove(&self, address: SocketAddr) {
        self.lock()[usize::from(address.is_ipv6())] = None;
    }

    /// Waits until the other sides know that their connections are closed, or for a short while.
    pub async fn close(&self) {
        let endpoints = self.lock().clone();
        for endpoint in endpoints.into_iter().flatten() {
            let _timed_out = timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, [Option<Endpoint>; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connects to `address`, like [`crate::dial`]. Without `keys`, the policy allows other key exchanges than the hybrid
/// one, and dialing fails.
///
/// # Errors
/// Every error names the address. If all attempts fail, returns the last error.
pub async fn dial_quic(
    address: &str,
    keys: Option<&Arc<QuicClientConfig>>,
    config: &TransportConfig,
    clock: Clock,
    endpoints: &QuicEndpoints,
) -> Result<Connection, DialError> {
    let deadline = clock.deadline(config.handshake_timeout);
    let attempt = |socket_address| {
        let connecting = start(endpoints, socket_address, keys);
        async move {
            let connected = async { handshake(connecting?, deadline).await };
            connected.await.map_err(|source| DialError::Handshake { address: address.to_owned(), source })
        }
    };
    happy_eyeballs::connect(address, deadline, attempt).await.map_err(|error| match error {
        // A closed UDP port is as silent as a machine that is down.
        DialError::Connect { address, source } if source.kind() == io::ErrorKind::TimedOut => {
            let message = format!("{source} (QUIC needs overlay.listen_quic there, and UDP on the way)");
            DialError::Connect { address, source: io::Error::new(source.kind(), message) }
        }
        other => other,
    })
}

fn start(
    endpoints: &QuicEndpoints,
    address: SocketAddr,
    keys: Option<&Arc<QuicClientConfig>>,
) -> Result<Connecting, HandshakeError> {
    let keys = keys.ok_or(HandshakeError::QuicNeedsHybrid)?;
    let mut config = quinn::ClientConfig::new(Arc::<QuicClientConfig>::clone(keys));
    config.transport_config(parameters(0));
    endpoints.get(address)?.connect_with(config, address, SERVER_NAME).map_err(|error| match error {
        ConnectError::EndpointStopping => {
            endpoints.remove(address);
            HandshakeError::Closed
        }
        error => HandshakeError::Io(io::Error::other(error)),
    })
}

async fn handshake(connecting: Connecting, deadline: Instant) -> Result<Connection, HandshakeError> {
    let connection = connecting.await?;
    let stream = QuicStream::new(&connection, connection.open_bi().await?);
    Connection::from_quic(&connection, stream, deadline)
}
