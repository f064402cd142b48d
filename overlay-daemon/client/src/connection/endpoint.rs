//! Where the daemons are, and how to reach one of them.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use overlay_protocol::compress::MAX_RATIO;
use overlay_protocol::config::Tls;
use overlay_protocol::identity::{Incarnation, SpiffeId};
use overlay_transport::credentials::{ClientKeyReader, ClientKeys, KmsError};
use overlay_transport::system::clock::Clock;
use overlay_transport::{
    DialError, DialStage, QuicEndpoints, Target, TransportConfig, dial, dial_quic, first_success, resolve_or_stale,
};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::attempts::{Attempts, FailedAttempt};
use super::caps::CapReporter;
use super::pool::SessionPool;
use super::session::{AnySession, ByteStream, Session};
use super::tunnel::Tunnel;
use crate::error::SessionError;
use crate::timeouts;

/// A client that leaves a daemon dials its only address so often, and the attempts overlap if one is slow. It may be a
/// balancer's, which can lead to the same frozen daemon again, and each such attempt takes the whole timeout.
const ATTEMPTS_AT_ONE_ADDRESS: usize = 3;

/// The daemons that a client may use. It has a session with one of them at a time.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// The daemon on this machine that listens on this Unix socket.
    Unix(PathBuf),
    /// The daemons of a mesh, over TLS.
    Mesh(MeshEndpoint),
}

impl From<&Path> for Endpoint {
    fn from(socket: &Path) -> Self {
        Self::Unix(socket.to_owned())
    }
}

/// The daemons of a mesh, and the client's credentials for it.
#[derive(Clone, Debug)]
pub struct MeshEndpoint {
    /// `HOST:PORT` of each daemon. A host name with several addresses stands for several daemons.
    pub addresses: Vec<String>,
    /// Files with the client's certificate, its private key and the CAs, and the key exchange. They are read
    /// again for every connection, so they may be replaced at any time. While certificate and key
    /// don't match, the last pair that did is used.
    pub tls: Tls,
    /// The identity that every daemon must have, or a prefix of it in whole path segments.
    pub identity: SpiffeId,
    /// Whether to use QUIC instead of TCP.
    pub quic: bool,
}

/// Why there is no session with a daemon.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing accepts connections on the socket.
    #[error("cannot connect to the daemon at {}: {source}", path.display())]
    Socket {
        /// The socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A host name has no address, or a sidecar gives no connection.
    #[error("{address}: {source}")]
    Lookup {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// The connection or the TLS handshake failed.
    #[error(transparent)]
    Transport(#[from] DialError),
    /// The client's certificate, key or CA bundle cannot be used.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Keys(Vec<KmsError>),
    /// The daemon has another identity than expected.
    #[error("the daemon at {address} is {actual}, expected {expected}")]
    Identity {
        /// Where the daemon accepts connections.
        address: String,
        /// Its identity.
        actual: SpiffeId,
        /// The identity that it should have, or one above it.
        expected: SpiffeId,
    },
    /// The client was closed meanwhile.
    #[error("the client was closed")]
    Interrupted,
    /// The daemon did not establish the session.
    #[error("{address}: {source}")]
    Hello {
        /// The address or socket.
        address: String,
        /// The cause.
        source: SessionError,
    },
}

impl ConnectError {
    /// Whether a daemon has rejected the client, and will do so until its configuration changes.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Hello { source: SessionError::Rejected(rejection), .. } if rejection.retry_after.is_none())
    }

    fn stage(&self) -> DialStage {
        match self {
            Self::Socket { .. } | Self::Lookup { .. } | Self::Keys(_) | Self::Interrupted => DialStage::Socket,
            Self::Transport(error) => DialStage::of(error),
            Self::Identity { .. } => DialStage::Authentication,
            Self::Hello { .. } => DialStage::Hello,
        }
    }

    fn to_attempt(&self) -> FailedAttempt {
        FailedAttempt {
            reason: self.to_string(),
            is_refusal: self.is_refusal(),
            is_lookup_failure: matches!(self, Self::Lookup { .. }),
        }
    }
}

/// How a client reaches its daemons.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    Direct(Endpoint),
    Sidecar(Tunnel),
    /// There is no daemon.
    InMemory,
}

/// Establishes sessions. It prefers the daemon that it used last.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    route: Route,
    pub(crate) clock: Clock,
    pub(crate) keys: Arc<ClientKeyReader>,
    pub(crate) pool: SessionPool,
    quic: Arc<QuicEndpoints>,
    last: Arc<Mutex<Option<LastUsed>>>,
    /// How the last attempt ended.
    failure: watch::Sender<Option<FailedAttempt>>,
    pub(crate) caps: CapReporter,
    /// The most that the kernel may hold of what a daemon has sent over TCP. None leaves that to the kernel.
    receive_buffer: Option<usize>,
}

/// One of the addresses of a name in [`MeshEndpoint::addresses`].
#[derive(Clone, Copy, Debug)]
struct Resolved<'a> {
    name: &'a str,
    address: SocketAddr,
}

/// The daemon that was used last.
#[derive(Clone, Copy, Debug)]
struct LastUsed {
    address: SocketAddr,
    daemon: Option<Incarnation>,
    /// It had no time for this client.
    is_unavailable: bool,
}

impl LastUsed {
    /// Which addresses to try first: that of this daemon, or all others if it is unavailable.
    fn rank(&self, address: SocketAddr) -> u8 {
        match (self.address == address, self.is_unavailable) {
            (true, false) => 0,
            (false, _) => 1,
            (true, true) => 2,
        }
    }
}

impl Connector {
    pub(crate) fn new(route: Route) -> Self {
        let failure = watch::Sender::new(None);
        let clock = Clock::start();
        let keys = Arc::new(ClientKeyReader::default());
        if let Route::Direct(Endpoint::Mesh(mesh)) = &route {
            // The first connection may come while the files are being replaced. It reports any error.
            let _ = keys.read(&mesh.tls, clock.unix_ms());
        }
        Self {
            route,
            clock,
            keys,
            pool: SessionPool::default(),
            quic: Arc::default(),
            last: Arc::default(),
            failure,
            caps: CapReporter::default(),
            receive_buffer: None,
        }
    }

    /// A connector whose sessions have this receive buffer. It shares everything else.
    pub(crate) fn with_receive_buffer(&self, receive_buffer: Option<usize>) -> Self {
        Self { receive_buffer, ..self.clone() }
    }

    pub(crate) fn attempts(&self) -> Attempts {
        Attempts(self.failure.subscribe())
    }

    /// Establishes a session with the daemon, or with one of the mesh.
    pub(crate) async fn connect(&self) -> Result<AnySession, ConnectError> {
        let result = self.attempt().await;
        self.failure.send_replace(result.as_ref().err().map(ConnectError::to_attempt));
        result
    }

    async fn attempt(&self) -> Result<AnySession, ConnectError> {
        let name = match &self.route {
            Route::Direct(Endpoint::Mesh(mesh)) => return self.connect_mesh(mesh, None).await,
            Route::Direct(Endpoint::Unix(path)) => path.display().to_string(),
            Route::Sidecar(tunnel) => tunnel.url.clone(),
            Route::InMemory => String::new(),
        };
        self.establish(self.connect_any().await?, name).await
    }

    /// A connection to a daemon that is chosen at random, before HELLO.
    pub(crate) async fn connect_any(&self) -> Result<Box<dyn ByteStream>, ConnectError> {
        let late = || io::Error::from(io::ErrorKind::TimedOut);
        match &self.route {
            Route::Direct(Endpoint::Unix(path)) => {
                let connection =
                    timeout(timeouts::HELLO, UnixStream::connect(path)).await.unwrap_or_else(|_| Err(late()));
                Ok(Box::new(connection.map_err(|source| ConnectError::Socket { path: path.clone(), source })?))
            }
            Route::Sidecar(tunnel) => {
                let connection = tunnel.open().await;
                Ok(Box::new(connection.map_err(|source| ConnectError::Lookup { address: tunnel.url.clone(), source })?))
            }
            Route::InMemory => Err(ConnectError::Lookup {
                address: "Client::in_memory".to_owned(),
                source: io::Error::other("it has only caches: run this test under 'overlay-operator local -- COMMAND'"),
            }),
            Route::Direct(Endpoint::Mesh(mesh)) => {
                let (keys, addresses) = self.prepare(mesh).await?;
                let attempt = |address| self.dial(mesh, &keys, address);
                let connected = first_success(addresses.into_iter(), attempt, ConnectError::stage).await;
                connected.ok_or_else(|| no_address(mesh))?
            }
        }
    }

    /// Whether there may be more than one daemon.
    pub(crate) fn is_mesh(&self) -> bool {
        !matches!(self.route, Route::Direct(Endpoint::Unix(_)))
    }

    /// Establishes a session with any daemon process but this one.
    pub(crate) async fn connect_to_another(&self, daemon: Option<Incarnation>) -> Option<AnySession> {
        self.handle_unavailable(daemon);
        match &self.route {
            Route::Direct(Endpoint::Mesh(mesh)) => self.connect_mesh(mesh, daemon).await.ok(),
            Route::Direct(Endpoint::Unix(_)) | Route::InMemory => None,
            Route::Sidecar(_) => self.attempt().await.ok().filter(|session| session.daemon() != daemon),
        }
    }

    /// Starts to connect to each daemon of the mesh, or to `max` of them. Nothing if there is no choice.
    pub(crate) async fn connect_to_each(&self, max: usize) -> Vec<impl Future<Output = Option<AnySession>>> {
        let Route::Direct(Endpoint::Mesh(mesh)) = &self.route else { return Vec::new() };
        let mut addresses = lookup(&mesh.addresses).await.ok().filter(|all| all.len() > 1).unwrap_or_default();
        fastrand::shuffle(&mut addresses);
        let connect = |address| async move {
            let keys = self.keys.read(&mesh.tls, self.clock.unix_ms()).ok()?;
            Some(self.connect_address(mesh, &keys, address).await.ok()?.1)
        };
        addresses.into_iter().take(max).map(connect).collect()
    }

    /// This daemon has no time for the client: tries others first. It closes the idle sessions, since they are probably
    /// with the same one.
    pub(crate) fn handle_unavailable(&self, daemon: Option<Incarnation>) {
        self.pool.shrink_to(0);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(last) = last.as_mut().filter(|last| last.daemon == daemon) {
            last.is_unavailable = true;
        }
    }

    async fn connect_mesh(&self, mesh: &MeshEndpoint, except: Option<Incarnation>) -> Result<AnySession, ConnectError> {
        let (keys, mut addresses) = self.prepare(mesh).await?;
        if let Some(last) = *self.last.lock().unwrap_or_else(PoisonError::into_inner) {
            addresses.sort_by_key(|resolved| last.rank(resolved.address));
        }
        if except.is_some() && addresses.len() == 1 {
            addresses = addresses.repeat(ATTEMPTS_AT_ONE_ADDRESS);
        }
        let attempt = |address| {
            self.connect_address(mesh, &keys, address).map(move |connected| match connected {
                // Several addresses may lead to one daemon. Nobody sees this error.
                Ok((_, session)) if except.is_some() && session.daemon() == except => Err(ConnectError::Interrupted),
                other => other,
            })
        };
        let connected = first_success(addresses.into_iter(), attempt, ConnectError::stage).await;
        let (address, session) = connected.ok_or_else(|| no_address(mesh))??;
        let last = LastUsed { address, daemon: session.daemon(), is_unavailable: false };
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
        Ok(session)
    }

    async fn prepare<'a>(&self, mesh: &'a MeshEndpoint) -> Result<(ClientKeys, Vec<Resolved<'a>>), ConnectError> {
        let keys = self.keys.read(&mesh.tls, self.clock.unix_ms()).map_err(ConnectError::Keys)?;
        let mut addresses = lookup(&mesh.addresses).await?;
        // Resolvers sort addresses, and would send every client to the same daemon.
        fastrand::shuffle(&mut addresses);
        Ok((keys, addresses))
    }

    async fn connect_address(
        &self,
        mesh: &MeshEndpoint,
        keys: &ClientKeys,
        resolved: Resolved<'_>,
    ) -> Result<(SocketAddr, AnySession), ConnectError> {
        let address = resolved.address;
        Ok((address, self.establish(self.dial(mesh, keys, resolved).await?, address.to_string()).await?))
    }

    async fn establish(&self, connection: Box<dyn ByteStream>, address: String) -> Result<AnySession, ConnectError> {
        let session = Session::establish_reporting(connection, Some(self.caps.clone())).await;
        session.map_err(|source| ConnectError::Hello { address, source })
    }

    /// Nothing is sent to a daemon with another identity, so a token is safe with the one that is returned.
    async fn dial(
        &self,
        mesh: &MeshEndpoint,
        keys: &ClientKeys,
        resolved: Resolved<'_>,
    ) -> Result<Box<dyn ByteStream>, ConnectError> {
        let address = resolved.address.to_string();
        let target = Target { address: &address, name: resolved.name };
        let connection = if mesh.quic {
            dial_quic(target, keys.quic.as_ref(), &TRANSPORT, self.clock, &self.quic).await?
        } else {
            dial(target, &keys.tls, &TRANSPORT, self.clock).await?
        };
        if !mesh.identity.covers(&connection.peer) {
            let actual = connection.peer;
            let expected = mesh.identity.clone();
            return Err(ConnectError::Identity { address, actual, expected });
        }
        if let Some(bytes) = self.receive_buffer {
            connection.stream.limit_receive_buffer(bytes);
        }
        Ok(Box::new(connection.stream))
    }
}

const TRANSPORT: TransportConfig = TransportConfig {
    handshake_timeout: timeouts::HELLO,
    read_timeout: timeouts::ANSWER,
    write_timeout: timeouts::ANSWER,
    idle_timeout: timeouts::ANSWER,
    max_handshakes: 1,
    decompression_ratio: MAX_RATIO,
    lane_depth_frames: 0,
    max_pending: 1,
    max_read_bytes: u64::MAX,
};

fn no_address(mesh: &MeshEndpoint) -> ConnectError {
    let source = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    ConnectError::Lookup { address: mesh.addresses.join(", "), source }
}

/// The addresses of all names. Fails only if no name has one. A slow name delays the others by [`timeouts::HELLO`] at most.
async fn lookup(names: &[String]) -> Result<Vec<Resolved<'_>>, ConnectError> {
    let mut addresses = Vec::new();
    let mut error = None;
    let mut lookups = FuturesUnordered::new();
    for name in names {
        lookups.push(async move { (name, resolve_or_stale(name).await) });
    }
    let mut late = pin!(sleep(timeouts::HELLO));
    loop {
        let answer = tokio::select! {
            biased;
            answer = lookups.next() => answer,
            () = &mut late, if !addresses.is_empty() => None,
        };
        let Some((name, found)) = answer else { break };
        match found {
            Ok(found) => addresses.extend(found.into_iter().map(|address| Resolved { name, address })),
            Err(source) => error = Some(ConnectError::Lookup { address: name.clone(), source }),
        }
    }
    match error {
        Some(error) if addresses.is_empty() => Err(error),
        _ => Ok(addresses),
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config::KeyExchange;
    use overlay_transport::testing::{DAEMON, KeyVolume, LeafOptions, TestCa, TokenIssuer};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_frozen_daemon_behind_the_only_address_does_not_hold_up_further_attempts() {
        let volume = KeyVolume::new(&KeyVolume::files(&TestCa::new(), &TokenIssuer::new(), LeafOptions::default()));
        let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connector = Connector::new(Route::Direct(Endpoint::Mesh(MeshEndpoint {
            addresses: vec![balancer.local_addr().unwrap().to_string()],
            tls: volume.config(KeyExchange::RequireHybrid).0,
            identity: DAEMON.parse().unwrap(),
            quic: false,
        })));
        let unanswered = futures::future::join_all((0..3).map(|_| balancer.accept()));
        tokio::select! {
            biased;
            _ = unanswered => {}
            _ = connector.connect_to_another(Some(Incarnation(1))) => panic!("it has given up"),
        }
    }
}
