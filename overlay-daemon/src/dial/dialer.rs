//! The task that keeps a session with one peer.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::daemon::ConnectionProblem;
use overlay_core::dial_schedule::DialSchedule;
use overlay_protocol::backoff::Jitter;
use overlay_protocol::config::{Peer, PeerIndex};
use overlay_protocol::identity::SpiffeId;
use overlay_protocol::status::Reason;
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;
use overlay_transport::credentials::{KeySet, Keys, QuicKeys};
use overlay_transport::system::clock::Clock;
use overlay_transport::system::restart::{self, catch_panic};
use overlay_transport::{
    CircuitIsolation, Connection, DialError, ProxyHealth, QuicEndpoints, TorRoute, dial, dial_quic, dial_tor,
};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::hub::Input;
use crate::session::{self, Opened, SessionContext};

/// The least time between two dials for objects.
const TRANSFER_DIAL_INTERVAL: Duration = Duration::from_millis(250);

/// What all dialers share.
#[derive(Clone)]
pub struct DialContext {
    /// This daemon's identity and name, which tell it from others that use the same Tor proxy.
    pub own_name: Arc<str>,
    /// The daemon's keys.
    pub keys: Arc<Keys>,
    /// The sockets for QUIC.
    pub quic_endpoints: Arc<QuicEndpoints>,
    /// Collects errors of Tor's proxy.
    pub proxy_health: ProxyHealth,
    /// What the dialed sessions need.
    pub sessions: SessionContext,
}

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("the daemon there is {actual}, expected {expected}")]
    Identity { expected: SpiffeId, actual: SpiffeId },
}

impl From<PeerError> for ConnectionProblem {
    fn from(error: PeerError) -> Self {
        let text = error.to_string().into();
        match error {
            PeerError::Dial(DialError::Handshake { source, .. }) if source.refuses_certificate() => {
                Self::Certificate(text)
            }
            // Another identity can be the result of an outdated DNS answer.
            PeerError::Dial(_) | PeerError::Identity { .. } => Self::Other(text),
        }
    }
}

/// Dials one peer.
#[derive(Clone)]
pub(super) struct Dialer {
    /// The peer's index in the table of peers.
    pub(super) index: PeerIndex,
    pub(super) peer: Peer,
    /// Whether there is a session with the peer, whichever side dialed it.
    pub(super) connected: watch::Receiver<bool>,
    /// Stops dialing. Open sessions go on.
    pub(super) retired: CancellationToken,
    pub(super) context: DialContext,
}

impl Dialer {
    /// Dials until it is retired, and then waits for the open sessions. Dropping the task ends them.
    pub(super) async fn run(mut self) {
        let mut sessions = JoinSet::new();
        let mut schedule = DialSchedule::default();
        // The open sessions outlast a panic.
        while catch_panic(self.keep_dialing(&mut schedule, &mut sessions)).await.is_err() {
            tokio::time::sleep(restart::DELAY).await;
        }
        while sessions.join_next().await.is_some() {}
    }

    async fn keep_dialing(&mut self, schedule: &mut DialSchedule, sessions: &mut JoinSet<u64>) {
        let retired = self.retired.clone();
        let clock = self.context.sessions.clock;
        let mut jitter = Jitter::new(fastrand::u64(..));
        loop {
            match next_step(schedule, clock, &mut self.connected, &retired, sessions).await {
                Step::Stop => break,
                Step::SessionEnded(number) => {
                    schedule.handle_end(number, sessions.len(), clock.now(), &mut jitter);
                    continue;
                }
                Step::Dial => {}
            }
            let Some(result) = retired.run_until_cancelled(self.connect()).await else { break };
            match result {
                Ok((connection, keys)) => {
                    self.start_session(connection, &keys, schedule, &mut jitter, sessions);
                    continue;
                }
                Err(error) => {
                    tracing::debug!(peer = %self.peer.name, %error, "dialing failed");
                    // The hub logs the first failure of an outage as a warning.
                    let failed = Input::DialFailed(self.index, error.into());
                    if let Some(Err(_)) | None =
                        retired.run_until_cancelled(self.context.sessions.hub.send(failed)).await
                    {
                        break;
                    }
                }
            }
            schedule.handle_failure(clock.now(), &mut jitter);
        }
    }

    /// Dials a session for objects whenever the hub wants one, until it is retired.
    pub(super) async fn run_transfers(self, wanted: Arc<Notify>) {
        restart::after_panics(|| self.keep_dialing_for_transfers(&wanted)).await;
    }

    async fn keep_dialing_for_transfers(&self, wanted: &Notify) {
        while self.retired.run_until_cancelled(wanted.notified()).await.is_some() {
            let pause = tokio::time::sleep(TRANSFER_DIAL_INTERVAL);
            match self.connect().await {
                Ok((connection, keys)) => {
                    let trust_digest = keys.trust_digest();
                    drop(keys); // a session must not keep replaced keys in memory
                    session::run(&self.context.sessions, connection, Opened::ForTransfers(self.index), trust_digest)
                        .await;
                }
                Err(error) => tracing::debug!(peer = %self.peer.name, %error, "dialing for objects failed"),
            }
            pause.await;
        }
    }

    fn start_session(
        &self,
        connection: Connection,
        keys: &KeySet,
        schedule: &mut DialSchedule,
        jitter: &mut Jitter,
        sessions: &mut JoinSet<u64>,
    ) {
        let ends_ms = connection.peer_not_after_ms.min(keys.not_after_ms());
        let clock = self.context.sessions.clock;
        let lifetime_ms = ends_ms.saturating_sub(clock.unix_ms());
        let handshake_deadline = clock.millis_at(connection.handshake_deadline);
        let number = schedule.handle_session(lifetime_ms, handshake_deadline, clock.now(), jitter);
        // Only the digest is passed on: a session must not keep replaced keys in memory.
        let context = self.context.sessions.clone();
        let index = self.index;
        let trust_digest = keys.trust_digest();
        sessions.spawn(async move {
            session::run(&context, connection, Opened::ForGossip(index), trust_digest).await;
            number
        });
    }

    /// Connects to the peer. Also returns the keys that the handshake used.
    async fn connect(&self) -> Result<(Connection, Arc<KeySet>), PeerError> {
        let keys = self.context.keys.current();
        let connection = self.dial(&keys).await?;
        let metrics = &self.context.sessions.metrics;
        metrics.sessions.count_handshake(connection.group);
        if !self.peer.identity.covers(&connection.peer) {
            metrics.rejected(Reason::Auth).inc();
            return Err(PeerError::Identity { expected: self.peer.identity.clone(), actual: connection.peer });
        }
        Ok((connection, keys))
    }

    async fn dial(&self, keys: &KeySet) -> Result<Connection, DialError> {
        let address = &self.peer.address;
        let clock = self.context.sessions.clock;
        let config = self.context.sessions.config.of(self.peer.transport);
        match self.peer.transport {
            Transport::Tcp => dial(address, keys.client(), &config.get(), clock).await,
            Transport::Quic => {
                let keys = keys.quic().map(QuicKeys::client);
                let endpoints = &self.context.quic_endpoints;
                dial_quic(address, keys, &config.get(), clock, endpoints).await
            }
            Transport::Tor => {
                let isolation = CircuitIsolation::new(&self.context.own_name, &self.peer.name);
                let route = TorRoute { proxy: &config.socks_proxy(), isolation: &isolation };
                let result = dial_tor(address, route, keys.client(), &config.get(), clock).await;
                self.context.proxy_health.handle_dial(&result, clock.now());
                result
            }
        }
    }
}

/// What a dialer does next.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Dial,
    /// A dialed session has ended. Its number is `None` if its task panicked.
    SessionEnded(Option<u64>),
    /// Stop dialing.
    Stop,
}

async fn next_step(
    schedule: &DialSchedule,
    clock: Clock,
    connected: &mut watch::Receiver<bool>,
    retired: &CancellationToken,
    sessions: &mut JoinSet<u64>,
) -> Step {
    loop {
        let is_connected = *connected.borrow_and_update();
        let due = schedule.next_dial(is_connected).unwrap_or(Millis::NEVER);
        tokio::select! {
            biased;
            () = retired.cancelled() => return Step::Stop,
            Some(ended) = sessions.join_next() => return Step::SessionEnded(ended.ok()),
            // An error means that the sender of `connected` is gone, because the peer was removed.
            changed = connected.changed() => if changed.is_err() { return Step::Stop },
            () = tokio::time::sleep_until(clock.instant_at(due)) => return Step::Dial,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_dialed_when_the_session_that_it_has_dialed_ends() {
        let schedule = DialSchedule::default();
        let (sender, mut connected) = watch::channel(true);
        let retired = CancellationToken::new();
        let mut sessions = JoinSet::new();
        let mut step = std::pin::pin!(next_step(&schedule, Clock::start(), &mut connected, &retired, &mut sessions));
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(step.as_mut().now_or_never(), None);
        sender.send_replace(false);
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), step).await, Ok(Step::Dial));
    }

    /// Removing a peer cancels `retired` and drops the sender of `connected`, in any order.
    #[tokio::test(start_paused = true)]
    async fn the_sessions_of_a_removed_peer_go_on() {
        let clock = Clock::start();
        let mut schedule = DialSchedule::default();
        schedule.handle_session(3_600_000, clock.now().after(3_000), clock.now(), &mut Jitter::new(1));
        tokio::time::advance(Duration::from_secs(4)).await;
        for (cancelled, dropped) in [(true, false), (false, true), (true, true)] {
            let (sender, mut connected) = watch::channel(true);
            let retired = CancellationToken::new();
            let mut sessions = JoinSet::new();
            sessions.spawn(std::future::pending());
            if cancelled {
                retired.cancel();
            }
            let _kept = (!dropped).then_some(sender);
            assert_eq!(next_step(&schedule, clock, &mut connected, &retired, &mut sessions).await, Step::Stop);
            assert_eq!(sessions.len(), 1);
        }
    }
}
