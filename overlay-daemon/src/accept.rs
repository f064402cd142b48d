//! The accept loops for TCP, QUIC and the Unix socket. Each owns the handshakes and sessions of the
//! connections that it accepted.

use std::future::{pending, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use overlay_protocol::time::Millis;
use overlay_transport::credentials::{KeySet, Keys};
use overlay_transport::system::clock::Clock;
use overlay_transport::{
    AcceptError, Connection, HandshakeError, IncomingQuic, IncomingTls, LocalListener, QuicListener, TlsListener,
};
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::metrics::Metrics;
use crate::runtime::SessionRuntimes;
use crate::session::{self, SessionContext};

/// Stops the accept loops, in two steps.
#[derive(Clone, Default)]
pub struct Shutdown {
    /// Accept no new connections. Sessions go on.
    pub accepting: CancellationToken,
    /// End all handshakes and sessions.
    pub all: CancellationToken,
}

/// Whether connections can be accepted, for readiness. All listeners share it.
#[derive(Clone, Debug)]
pub struct AcceptHealth {
    /// When an accept last failed, or `u64::MAX`.
    failed_at: Arc<AtomicU64>,
}

impl Default for AcceptHealth {
    fn default() -> Self {
        Self { failed_at: Arc::new(AtomicU64::new(u64::MAX)) }
    }
}

impl AcceptHealth {
    /// How long a failure counts: longer than the pause of an accept loop after it, so that readiness does
    /// not flicker, and short enough to recover within two seconds (S3).
    const FAILING_MS: u64 = 1_000;

    /// Records that the system lacked a resource for another connection.
    pub fn handle_failure(&self, now: Millis) {
        self.failed_at.store(now.0, Ordering::Relaxed);
    }

    /// Whether there was no failure recently.
    #[must_use]
    pub fn is_good(&self, now: Millis) -> bool {
        let at = self.failed_at.load(Ordering::Relaxed);
        at == u64::MAX || now.since(Millis(at)) >= Self::FAILING_MS
    }
}

/// The result of a handshake, the client's address, and the digest of the trust bundle that verified it.
/// A session does not get the keys themselves, or it would keep replaced keys in memory.
type HandshakeResult = (Result<Connection, HandshakeError>, SocketAddr, blake3::Hash);

/// The connections that one accept loop has accepted. Handshakes run on the loop's runtime, and sessions
/// on another one, so that clients that are not authenticated yet do not delay sessions.
struct AcceptedConnections {
    handshakes: JoinSet<HandshakeResult>,
    sessions: JoinSet<()>,
    runtimes: SessionRuntimes,
    context: SessionContext,
}

impl AcceptedConnections {
    fn new(context: SessionContext, runtimes: SessionRuntimes) -> Self {
        Self { handshakes: JoinSet::new(), sessions: JoinSet::new(), runtimes, context }
    }

    fn is_empty(&self) -> bool {
        self.handshakes.is_empty() && self.sessions.is_empty()
    }

    /// Waits until a handshake or session ends, and starts the session of a successful handshake. Cancel
    /// safe.
    async fn handle_next(&mut self) {
        let Self { handshakes, sessions, runtimes, context } = self;
        tokio::select! {
            Some(ended) = sessions.join_next() => count_panic(&context.metrics, &ended),
            Some(result) = handshakes.join_next() => match result {
                Ok((Ok(connection), address, trust_digest)) => {
                    let session = run_session(connection, address, trust_digest, context.clone());
                    sessions.spawn_on(session, runtimes.next(sessions.len()));
                }
                Ok((Err(error), address, _)) => count_rejection(&error, address, &context.metrics),
                Err(_) => count_panic(&context.metrics, &result),
            },
            else => pending().await,
        }
    }

    async fn shutdown(mut self) {
        self.handshakes.shutdown().await;
        self.sessions.shutdown().await;
    }
}

/// Accepts TLS connections until `shutdown.accepting`, and then waits for their sessions. Runs handshakes on
/// the current runtime, and sessions on `runtimes`.
pub async fn accept_tls(
    listener: TlsListener,
    keys: Arc<Keys>,
    context: SessionContext,
    health: AcceptHealth,
    shutdown: Shutdown,
    runtimes: SessionRuntimes,
) {
    let mut listener = Some(listener);
    let mut connections = AcceptedConnections::new(context, runtimes);
    while listener.is_some() || !connections.is_empty() {
        tokio::select! {
            () = shutdown.all.cancelled() => break,
            () = shutdown.accepting.cancelled(), if listener.is_some() => drop(listener.take()),
            () = connections.handle_next() => {}
            accepted = accept_next(&mut listener) => match accepted {
                Ok(incoming) => {
                    let handshake = handshake_tls(incoming, keys.current());
                    connections.handshakes.spawn(yield_between_steps(handshake, connections.context.clock));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    count_accept_error(&error, &connections.context, &health);
                }
            },
        }
    }
    connections.shutdown().await;
}

async fn accept_next(listener: &mut Option<TlsListener>) -> Result<IncomingTls, AcceptError> {
    match listener {
        Some(listener) => listener.accept().await,
        None => pending().await,
    }
}

fn count_accept_error(error: &AcceptError, context: &SessionContext, health: &AcceptHealth) {
    match error.reason() {
        Some(reason) => context.metrics.rejected(reason).inc(),
        None => context.metrics.sessions.count_accept_error(),
    }
    if error.is_exhaustion() {
        health.handle_failure(context.clock.now());
    }
}

async fn handshake_tls(incoming: IncomingTls, keys: Arc<KeySet>) -> HandshakeResult {
    let address = incoming.address();
    (incoming.handshake(&keys).await, address, keys.trust_digest())
}

/// A poll that takes longer than this has computed for a handshake, and not only read some bytes.
const COSTLY_POLL: Duration = Duration::from_micros(50);

/// Runs a handshake, and offers the processor to other threads after each [costly poll](COSTLY_POLL)
/// (sched_yield(2)).
///
/// A low priority is not enough: it decides how often a thread gets the processor, not for how long. Linux
/// then runs it for milliseconds, which is several handshakes, while sessions wait (S4). Yielding after every
/// poll would be too much: clients that send single bytes (T1) would delay all handshakes. QUIC handshakes
/// do not yield, see [`crate::runtime`].
async fn yield_between_steps<F: Future>(handshake: F, clock: Clock) -> F::Output {
    let mut handshake = pin!(handshake);
    poll_fn(|context| {
        let began = clock.instant();
        let polled = handshake.as_mut().poll(context);
        if began.elapsed() > COSTLY_POLL {
            thread::yield_now();
        }
        polled
    })
    .await
}

/// Accepts QUIC connections until `shutdown.accepting`, and then refuses new ones until `shutdown.all`, as a
/// closed TCP port would. Also returns when the socket has failed for good.
pub async fn accept_quic(
    mut listener: QuicListener,
    keys: Arc<Keys>,
    context: SessionContext,
    shutdown: Shutdown,
    runtimes: SessionRuntimes,
) {
    let mut connections = AcceptedConnections::new(context, runtimes);
    loop {
        tokio::select! {
            () = shutdown.all.cancelled() => break,
            () = connections.handle_next() => {}
            accepted = listener.accept() => match accepted {
                Some(incoming) if shutdown.accepting.is_cancelled() => incoming.refuse(),
                Some(incoming) => { connections.handshakes.spawn(handshake_quic(incoming, keys.current())); }
                None => return,
            },
        }
    }
    connections.shutdown().await;
    listener.close().await;
}

async fn handshake_quic(incoming: IncomingQuic, keys: Arc<KeySet>) -> HandshakeResult {
    let address = incoming.address();
    (incoming.handshake(&keys).await, address, keys.trust_digest())
}

async fn run_session(
    mut connection: Connection,
    address: SocketAddr,
    trust_digest: blake3::Hash,
    context: SessionContext,
) {
    if let Err(error) = connection.stream.move_to_current_runtime() {
        return count_rejection(&error.into(), address, &context.metrics);
    }
    context.metrics.sessions.count_handshake(connection.group);
    session::run(&context, connection, session::Opened::Accepted(address), trust_digest).await;
}

fn count_rejection(error: &HandshakeError, address: SocketAddr, metrics: &Metrics) {
    // Level debug, because anybody who can connect can cause it.
    tracing::debug!(%address, %error, "handshake failed");
    if let Some(reason) = error.reason() {
        metrics.rejected(reason).inc();
    }
}

/// Accepts local clients until `shutdown.accepting`, and then waits for their sessions.
pub async fn accept_local(
    mut listener: LocalListener,
    context: SessionContext,
    health: AcceptHealth,
    shutdown: Shutdown,
) {
    let mut sessions = JoinSet::new();
    loop {
        tokio::select! {
            () = shutdown.accepting.cancelled() => break,
            Some(ended) = sessions.join_next() => count_panic(&context.metrics, &ended),
            accepted = listener.accept() => match accepted {
                Ok(connection) => {
                    let context = context.clone();
                    sessions.spawn(async move { session::run_local(&context, connection).await });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a local client");
                    count_accept_error(&error, &context, &health);
                }
            },
        }
    }
    drop(listener);
    tokio::select! {
        () = shutdown.all.cancelled() => sessions.shutdown().await,
        () = async { while sessions.join_next().await.is_some() {} } => {}
    }
}

/// Counts a session or handshake that panicked. Nothing else ended with it (S6).
fn count_panic<T>(metrics: &Metrics, ended: &Result<T, JoinError>) {
    if ended.as_ref().is_err_and(JoinError::is_panic) {
        metrics.sessions.count_panic();
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config::KeyExchange;
    use overlay_transport::credentials::QuicKeys;
    use overlay_transport::testing::TestCa;
    use overlay_transport::testing::{CONFIG, keys};
    use overlay_transport::{DialError, QuicEndpoints, dial_quic};
    use tokio::runtime::Handle;
    use tokio::sync::mpsc;

    use super::*;

    /// Dials an accept loop over QUIC.
    async fn dial(shutdown: Shutdown, session_runtime: Handle) -> Result<(), DialError> {
        let keys = Arc::new(keys(&TestCa::new(), KeyExchange::RequireHybrid));
        let clock = Clock::start();
        let current = keys.current();
        let any_port = "127.0.0.1:0".parse().unwrap();
        let listener = QuicListener::bind(any_port, current.quic().unwrap(), CONFIG, clock).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let endpoints = QuicEndpoints::default();
        let hub = mpsc::channel(1).0;
        let idle_writers = mpsc::channel(1).0;
        let metrics = Arc::new(Metrics::new(true, "").unwrap());
        let context = SessionContext::new(hub, idle_writers, keys.verifier(), CONFIG.into(), clock, metrics);
        let runtimes = SessionRuntimes { hub: session_runtime.clone(), workers: session_runtime };
        tokio::select! {
            dialed = dial_quic(&address, current.quic().map(QuicKeys::client), &CONFIG, clock, &endpoints) => dialed.map(drop),
            () = accept_quic(listener, Arc::clone(&keys), context, shutdown, runtimes) => {
                panic!("the accept loop ended");
            }
        }
    }

    /// On the threads of sessions, they would delay messages by up to a millisecond.
    #[tokio::test]
    async fn quic_handshakes_do_not_need_the_runtime_of_sessions() {
        let idle_runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let dialed = dial(Shutdown::default(), idle_runtime.handle().clone()).await;
        idle_runtime.shutdown_background();
        dialed.unwrap();
    }

    /// The client gets an answer at once, instead of waiting for its timeout.
    #[tokio::test]
    async fn quic_connections_are_refused_during_a_drain() {
        let shutdown = Shutdown::default();
        shutdown.accepting.cancel();
        let error = dial(shutdown, Handle::current()).await.unwrap_err().to_string();
        assert!(error.contains("refused"), "{error}");
    }
}
