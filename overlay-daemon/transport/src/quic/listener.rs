//! Accepts QUIC connections. A client costs nothing but its first datagram until it is answered. When
//! half of the allowed handshakes are running, clients must first prove their address (Retry, which takes
//! no memory). A client that is slow to complete its ClientHello gives way as soon as another one waits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Endpoint, EndpointConfig, Incoming, TokioRuntime};
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::parameters;
use crate::config::{LiveConfig, TransportConfig};
use crate::connection::Connection;
use crate::credentials::{KeySet, QuicKeys};
use crate::error::HandshakeError;
use crate::handshakes::HandshakeLimiter;
use crate::listen;
use crate::stream::QuicStream;
use crate::system::clock::Clock;

/// Bytes that a client may send before it is answered, beyond its first datagram: the rest of a
/// ClientHello.
const INCOMING_BYTES: u64 = 4 * 1024;
/// How long a ClientHello may stay incomplete while others wait, as a fraction of the handshake timeout.
/// At most 16 handshakes wait for each running one, so the last of them starts within half of its timeout.
const CLIENT_HELLO_FRACTION: u32 = 32;
/// How long a client may take to open its stream while others wait, as a fraction of the handshake
/// timeout. A lost packet is sent again within that time.
const STREAM_FRACTION: u32 = 8;
/// How long closing the endpoint may take.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A UDP socket that accepts QUIC connections.
pub struct QuicListener {
    endpoint: Endpoint,
    server_config: quinn::ServerConfig,
    config: LiveConfig,
    clock: Clock,
    handshakes: Arc<HandshakeLimiter>,
    max_pending: usize,
}

/// Limits the clients that are not answered yet, and the bytes that they may have sent.
fn limit_incoming(server_config: &mut quinn::ServerConfig, config: &TransportConfig) {
    server_config
        .max_incoming(config.max_pending)
        .incoming_buffer_size(INCOMING_BYTES)
        .incoming_buffer_size_total(INCOMING_BYTES.saturating_mul(config.max_pending as u64) / 4);
}

impl QuicListener {
    /// Listens on `address`. Must be called on the runtime that will serve the packets.
    ///
    /// # Errors
    /// The system rejects the address.
    pub fn bind(address: SocketAddr, keys: &QuicKeys, config: impl Into<LiveConfig>, clock: Clock) -> io::Result<Self> {
        let config = config.into();
        let current = config.get();
        let mut server_config = quinn::ServerConfig::with_crypto(keys.server().clone());
        // Daemons keep their addresses. A client whose address changes dials again.
        server_config.transport_config(parameters(1)).migration(false);
        limit_incoming(&mut server_config, &current);
        let socket = listen::udp(address)?;
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new(EndpointConfig::default(), Some(server_config.clone()), socket, runtime)?;
        let handshakes = HandshakeLimiter::new(current.max_handshakes, current.max_pending);
        Ok(Self { endpoint, server_config, config, clock, handshakes, max_pending: current.max_pending })
    }

    /// The address that it listens on.
    ///
    /// # Errors
    /// The system does not report it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }

    /// Accepts the next client, or returns `None` when the socket has failed for good. Cancel safe.
    pub async fn accept(&mut self) -> Option<IncomingQuic> {
        loop {
            let incoming = self.endpoint.accept().await?;
            let config = self.config.get();
            self.update_limits(&config);
            if self.handshakes.is_busy() && !incoming.remote_address_validated() {
                // Never fails: the address is not validated yet.
                let _sent = incoming.retry();
                // Lets other tasks run while clients arrive faster than this loop answers them.
                consume_budget().await;
                continue;
            }
            return Some(IncomingQuic {
                address: listen::canonical(incoming.remote_address()),
                incoming,
                server_config: self.server_config.clone(),
                deadline: self.clock.deadline(config.handshake_timeout),
                config,
                handshakes: Arc::clone(&self.handshakes),
            });
        }
    }

    /// Applies limits that changed with a reload.
    fn update_limits(&mut self, config: &TransportConfig) {
        if (config.max_handshakes, config.max_pending) != (self.handshakes.max_running(), self.max_pending) {
            self.max_pending = config.max_pending;
            self.handshakes = HandshakeLimiter::new(config.max_handshakes, config.max_pending);
            limit_incoming(&mut self.server_config, config);
            self.endpoint.set_server_config(Some(self.server_config.clone()));
        }
    }

    /// Waits until the other sides know that their connections are closed, or for a short while.
    pub async fn close(self) {
        self.endpoint.set_server_config(None);
        let _timed_out = timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

/// A client that has sent one datagram.
pub struct IncomingQuic {
    incoming: Incoming,
    address: SocketAddr,
    server_config: quinn::ServerConfig,
    config: TransportConfig,
    deadline: Instant,
    handshakes: Arc<HandshakeLimiter>,
}

impl IncomingQuic {
    /// The client's address, for logs only.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Rejects the connection with CONNECTION_REFUSED, in a datagram that is smaller than the client's.
    pub fn refuse(self) {
        self.incoming.refuse();
    }

    /// Performs the TLS handshake and accepts the session's stream. The timeout began with the first
    /// datagram.
    ///
    /// # Errors
    /// [`HandshakeError::reason`] returns what to count.
    pub async fn handshake(self, keys: &KeySet) -> Result<Connection, HandshakeError> {
        let deadline = self.deadline;
        timeout_at(deadline, self.run(keys)).await.map_err(|_| HandshakeError::Timeout)?
    }

    async fn run(self, keys: &KeySet) -> Result<Connection, HandshakeError> {
        let Self { incoming, mut server_config, config, deadline, handshakes, .. } = self;
        // An error here drops `incoming`, which refuses the connection.
        server_config.crypto = keys.quic().ok_or(HandshakeError::QuicNeedsHybrid)?.server().clone();
        let permit = handshakes.acquire().await?;
        let mut connecting = incoming.accept_with(Arc::new(server_config))?;
        let give_way = async |fraction: u32| {
            sleep(config.handshake_timeout / fraction).await;
            handshakes.contended().await;
        };
        tokio::select! {
            hello = connecting.handshake_data() => drop(hello?),
            () = give_way(CLIENT_HELLO_FRACTION) => return Err(HandshakeError::Evicted),
        }
        let connection = connecting.await?;
        // The connection is not a session yet, so no other limit counts it. Dialers send HELLO at once:
        // the stream arrives with the end of the handshake unless a packet is lost.
        let stream = tokio::select! {
            stream = connection.accept_bi() => QuicStream::new(&connection, stream?),
            () = give_way(STREAM_FRACTION) => return Err(HandshakeError::Evicted),
        };
        drop(permit);
        Connection::from_quic(&connection, stream, deadline)
    }
}
