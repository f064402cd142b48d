//! A session over one connection. It has a reader task and a writer task. All decisions are the hub's.
//!
//! ```text
//! socket → reader → Input::Frame → hub → Batch → writer → socket
//! ```
//!
//! When the hub closes a session, the writer closes its direction first, and the reader reads until the
//! other side has closed too. Closing a socket with unread data would reset the connection, and the last
//! frames could be lost (S5). When the other side closes first, the daemon also closes properly: TLS
//! libraries report anything else as an attack (RFC 8446, section 6.1).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::daemon::{ConnectionProblem, NewSession, SessionId};
use overlay_protocol::config::PeerIndex;
use overlay_protocol::grant::Principal;
use overlay_protocol::quic_window::Borrower;
use overlay_protocol::transport::Transport;
use overlay_transport::credentials::KeyExchangeGroup;
use overlay_transport::{Connection, LocalConnection, ReceiveQueue};
use rustls::Side;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};
use tracing::Instrument;

use crate::hub::Input;

mod context;
mod gathering;
mod reader;
mod task_end;
mod writer;
#[cfg(test)]
mod tests;

pub use context::SessionContext;
use reader::Reader;
use task_end::{CONNECTION_LOST, TaskEnd};

/// How long the other side of a closed session may go on sending.
const LINGER: Duration = Duration::from_secs(1);

/// How a connection came about.
#[derive(Clone, Copy, Debug)]
pub enum Opened {
    /// The other side dialed, from this address.
    Accepted(SocketAddr),
    /// This daemon dialed a configured peer, for gossip.
    ForGossip(PeerIndex),
    /// The same for objects.
    ForTransfers(PeerIndex),
}

/// What a connection over the network has beyond one over the Unix socket.
struct Network {
    group: KeyExchangeGroup,
    receive_queue: Option<Arc<ReceiveQueue>>,
}

/// Runs a session with a peer or client until one side closes it, the other side's certificate expires, or
/// its CA is removed from the trust bundle.
///
/// `trust_digest` is that of the trust bundle in the handshake.
pub async fn run(context: &SessionContext, mut connection: Connection, opened: Opened, trust_digest: blake3::Hash) {
    let borrower = if connection.peer.is_client() { Borrower::Client } else { Borrower::Peer };
    connection.stream.borrow_from(&context.window_memory, borrower);
    let clock = context.clock;
    let dialed = match opened {
        Opened::Accepted(_) => None,
        Opened::ForGossip(peer) | Opened::ForTransfers(peer) => Some(peer),
    };
    let session = NewSession {
        principal: Principal::Certificate(connection.peer),
        address: if let Opened::Accepted(address) = opened { Some(address) } else { None },
        dialed_peer: dialed,
        is_for_transfers: matches!(opened, Opened::ForTransfers(_)),
        transport: Some(connection.transport),
        key_exchange: connection.group.label(),
        handshake_deadline: clock.millis_at(connection.handshake_deadline),
    };
    let remaining_ms = connection.peer_not_after_ms.saturating_sub(clock.unix_ms());
    let expiry = clock.instant_at(clock.now().after(remaining_ms));
    let side = if dialed.is_some() { Side::Server } else { Side::Client };
    // Boxed, because it would otherwise be part of several futures that pass it on.
    let not_trusted = Box::pin(async {
        tokio::select! {
            () = sleep_until(expiry) => {}
            () = ca_removed(context, connection.chain, side, trust_digest) => {}
        }
    });
    let context = context.with_transport(connection.transport);
    let network = Network { group: connection.group, receive_queue: connection.stream.receive_queue() };
    run_tasks(&context, connection.stream, session, Some(network), not_trusted).await;
    drop(connection.descriptor);
}

/// Runs a session with a local client until one side closes it.
pub async fn run_local(context: &SessionContext, connection: LocalConnection) {
    let session = NewSession::local(context.clock.millis_at(connection.handshake_deadline));
    run_tasks(context, connection.stream, session, None, std::future::pending()).await;
    drop(connection.descriptor);
}

/// Waits until the trust bundle no longer verifies a chain. `trust_digest` is that of the last bundle that
/// did.
async fn ca_removed(
    context: &SessionContext,
    chain: Vec<CertificateDer<'static>>,
    side: Side,
    mut trust_digest: blake3::Hash,
) {
    let mut keys = context.verifier.keys();
    loop {
        let current = Arc::clone(&keys.borrow_and_update());
        if current.trust_digest() != trust_digest && !current.trusts(&chain, side, context.clock.unix_ms()) {
            return;
        }
        trust_digest = current.trust_digest();
        drop(current);
        if keys.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Runs reader and writer over `stream`, at most until `not_trusted` resolves. The hub gets
/// [`Input::Connected`] first and [`Input::Disconnected`] last.
async fn run_tasks<S>(
    context: &SessionContext,
    stream: S,
    session: NewSession,
    network: Option<Network>,
    not_trusted: impl Future<Output = ()>,
) where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let id = context.next_id();
    let principal = session.principal.clone();
    let group = network.as_ref().map(|network| network.group);
    let receive_queue = network.and_then(|network| network.receive_queue);
    // Names the session in its log lines. The span has the level debug, like those lines, because the
    // memory of spans is never freed. A session that opened before debug logging was enabled has no span.
    let span = tracing::debug_span!("session", session = id.0);
    span.in_scope(|| {
        let transport = Transport::label_of(session.transport);
        let dialed = session.dialed_peer.is_some();
        tracing::debug!(identity = %principal, transport, group = session.key_exchange, dialed, "session opened");
    });
    let (writer, first_batch) = oneshot::channel();
    let read_control = Arc::<overlay_shared_state::ReadControl>::default();
    let Some(hub) = context.reserve().await else { return };
    hub.send(Input::Connected { id, session, group, writer, read_control: Arc::clone(&read_control) });
    let (read, write) = tokio::io::split(stream);
    let mut tasks = JoinSet::new();
    let reader = Reader { id, principal, read_control, receive_queue, context: context.clone() };
    tasks.spawn(reader.run(read).instrument(span.clone()));
    tasks.spawn(writer::send_batches(id, write, first_batch, context.clone()).instrument(span.clone()));
    let reason = tokio::select! {
        reason = wait_for_end(context, id, &mut tasks) => reason,
        () = not_trusted => {
            ConnectionProblem::Certificate("the other side's certificate has expired, or its CA was removed".into())
        }
    };
    span.in_scope(|| tracing::debug!(reason = reason.to_string(), "session closed"));
    tasks.shutdown().await;
    report_disconnect(context, id, reason).await;
}

async fn report_disconnect(context: &SessionContext, id: SessionId, reason: ConnectionProblem) {
    if let Some(hub) = context.reserve().await {
        hub.send(Input::Disconnected(id, reason));
    }
}

/// Waits until the session is over, and returns the reason. When one task ends, the other gets a moment
/// at most, to send or read the rest: a half-open session is of no use.
async fn wait_for_end(context: &SessionContext, id: SessionId, tasks: &mut JoinSet<TaskEnd>) -> ConnectionProblem {
    loop {
        match tasks.join_next().await {
            None => return "both sides closed it".into(),
            Some(Ok(TaskEnd::Failed(reason))) => return reason.into(),
            Some(Ok(TaskEnd::TlsAlert(alert))) => return alert,
            Some(Ok(TaskEnd::WriteFailed)) => {
                // The other side may have said why, and the reader finds it.
                return match timeout(LINGER, tasks.join_next()).await {
                    Ok(Some(Ok(TaskEnd::TlsAlert(alert)))) => alert,
                    _ => CONNECTION_LOST.into(),
                };
            }
            Some(Ok(TaskEnd::FramingError)) => {}
            Some(Ok(TaskEnd::ClosedByOtherSide)) => {
                const REASON: &str = "the other side closed it";
                // The hub drops its end of the writer's channel, and the writer closes the connection.
                report_disconnect(context, id, REASON.into()).await;
                drop(timeout(LINGER, tasks.join_next()).await);
                return REASON.into();
            }
            Some(Ok(TaskEnd::ClosedByHub)) => {
                drop(timeout(LINGER, tasks.join_next()).await);
                return "this side closed it".into();
            }
            Some(Err(error)) => {
                // Only this session ends (S6). The panic itself is already in the log.
                if error.is_panic() {
                    context.metrics.sessions.count_panic();
                }
                return "a bug in the daemon ended it".into();
            }
        }
    }
}
