//! Accepts TLS connections over TCP. A connection takes a file descriptor. Once its ClientHello is
//! complete, it also takes one of a limited number of handshakes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use overlay_protocol::transport::Transport;
use rustls::server::Acceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

use super::accept_backoff::AcceptBackoff;
use super::config::LiveConfig;
use super::connection::Connection;
use super::descriptors::DescriptorLimit;
use super::dial::TLS_BUFFER_BYTES;
use super::error::{AcceptError, HandshakeError};
use super::handshakes::HandshakeLimiter;
use super::pending::{PendingConnections, PendingSlot};
use crate::credentials::{ALPN, KeySet};
use crate::listen;
use crate::system::clock::Clock;

/// A listening TCP socket.
pub struct TlsListener {
    socket: TcpListener,
    config: LiveConfig,
    clock: Clock,
    handshakes: Arc<HandshakeLimiter>,
    pending: PendingConnections,
    descriptors: DescriptorLimit,
    backoff: AcceptBackoff,
}

impl TlsListener {
    /// Listens on `address`, for sessions of the transport of `config`.
    ///
    /// # Errors
    /// The system rejects the address.
    pub async fn bind(
        address: SocketAddr,
        config: impl Into<LiveConfig>,
        descriptors: DescriptorLimit,
        clock: Clock,
    ) -> io::Result<Self> {
        let config = config.into();
        let handshakes = HandshakeLimiter::new(config.get().max_handshakes, usize::MAX);
        Ok(Self {
            socket: listen::tcp(address)?,
            config,
            clock,
            handshakes,
            pending: PendingConnections::default(),
            descriptors,
            backoff: AcceptBackoff::default(),
        })
    }

    /// The address that it listens on, with the actual port if port 0 was configured.
    ///
    /// # Errors
    /// The system does not report it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    #[cfg(test)]
    pub(super) fn pending(&self) -> &PendingConnections {
        &self.pending
    }

    /// Accepts the next connection. Cancel safe. After an error, call it again: it pauses by itself.
    ///
    /// # Errors
    /// No connection was accepted. The listener stays usable.
    pub async fn accept(&mut self) -> Result<IncomingTls, AcceptError> {
        self.backoff.wait().await;
        let accepted = self.socket.accept().await;
        let (stream, address) = accepted.inspect_err(|error| self.backoff.handle_error(error, self.clock))?;
        // The writer already combines frames. This fails only if the client has closed the connection,
        // which the handshake notices.
        let _closed = stream.set_nodelay(true);
        let config = self.config.get();
        if config.max_handshakes != self.handshakes.max_running() {
            self.handshakes = HandshakeLimiter::new(config.max_handshakes, usize::MAX);
        }
        let slot = self.pending.insert(config.max_pending, self.descriptors.try_acquire());
        Ok(IncomingTls {
            stream,
            address: listen::canonical(address),
            transport: self.config.transport(),
            deadline: self.clock.deadline(config.handshake_timeout),
            slot: slot.ok_or(AcceptError::NoDescriptor)?,
            handshakes: Arc::clone(&self.handshakes),
        })
    }
}

/// A TCP connection before its TLS handshake.
pub struct IncomingTls {
    stream: TcpStream,
    address: SocketAddr,
    transport: Transport,
    deadline: Instant,
    slot: PendingSlot,
    handshakes: Arc<HandshakeLimiter>,
}

impl IncomingTls {
    /// The client's address, for logs only.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Performs the TLS handshake. The timeout began with the accept.
    ///
    /// # Errors
    /// [`HandshakeError::reason`] returns what to count.
    pub async fn handshake(self, keys: &KeySet) -> Result<Connection, HandshakeError> {
        let deadline = self.deadline;
        timeout_at(deadline, self.run(keys)).await.map_err(|_| HandshakeError::Timeout)?
    }

    async fn run(self, keys: &KeySet) -> Result<Connection, HandshakeError> {
        let Self { stream, transport, deadline, mut slot, handshakes, .. } = self;
        let hello = async {
            stream.readable().await?;
            // The state of TLS is allocated with the first byte: a silent connection takes less than
            // 1 KiB.
            Box::pin(LazyConfigAcceptor::new(Acceptor::default(), stream)).await
        };
        let hello = tokio::select! {
            hello = hello => Box::new(hello?),
            () = slot.evicted() => return Err(HandshakeError::Evicted),
        };
        let descriptor = slot.complete().ok_or(HandshakeError::Evicted)?;
        // rustls accepts clients that offer no ALPN at all.
        if !hello.client_hello().alpn().is_some_and(|mut offered| offered.any(|name| name == ALPN)) {
            return Err(HandshakeError::Alpn);
        }
        let permit = handshakes.acquire().await?;
        let mut buffered = Ok(());
        let handshake = hello.into_stream_with(Arc::clone(keys.server()), |tls| {
            buffered = tls.process_new_packets().map(drop);
        });
        // Data that arrived together with the ClientHello is processed now. rustls would wait for more,
        // and a client that had closed the connection (T2) would keep its permit until the deadline.
        buffered.map_err(HandshakeError::Tls)?;
        let mut stream = Box::pin(handshake).await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        drop(permit);
        let connection = Connection::from_tls(TlsStream::from(stream), transport, deadline)?;
        Ok(Connection { descriptor: Some(descriptor), ..connection })
    }
}
