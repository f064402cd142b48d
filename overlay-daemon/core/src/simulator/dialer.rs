//! How soon a mesh recovers depends on when its daemons dial again. That schedule is not part of the core, so this
//! module mirrors the daemon's `src/dial/schedule.rs`: exponential backoff with jitter, which a stable session resets.

use super::network::{Host, Network, Socket};

pub(super) const HANDSHAKE_TIMEOUT_MS: u64 = 3_000;
const MIN_BACKOFF_MS: u64 = 100;
const MAX_BACKOFF_MS: u64 = 10_000;
const STABLE_AFTER_MS: u64 = 10_000;

#[derive(Clone, Copy)]
struct DialedSession {
    socket: Socket,
    began_at: u64,
}

/// Dials one peer whenever there is no session with it.
pub(super) struct Dialer {
    pub(super) peer: Host,
    /// Whether there is a session with the peer, whichever side dialed it.
    pub(super) is_connected: bool,
    /// The deadline of the dial that is under way.
    dialing_until: Option<u64>,
    next_dial_at: u64,
    backoff_ms: u64,
    newest_session: Option<DialedSession>,
}

impl Dialer {
    pub(super) fn new(peer: Host) -> Self {
        Self {
            peer,
            is_connected: false,
            dialing_until: None,
            next_dial_at: 0,
            backoff_ms: MIN_BACKOFF_MS,
            newest_session: None,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let needs_dial = !self.is_connected && self.dialing_until.is_none();
        needs_dial.then_some(self.next_dial_at)
    }

    pub(super) fn dial_if_due(&mut self, from: Host, network: &mut Network) {
        if self.poll_timeout().is_some_and(|at| at <= network.now) {
            self.dial(from, network);
        }
    }

    /// Dials even if there is a session, unless a dial is under way.
    pub(super) fn dial(&mut self, from: Host, network: &mut Network) {
        if self.dialing_until.is_none() {
            self.dialing_until = Some(network.now + HANDSHAKE_TIMEOUT_MS);
            network.dial(from, self.peer, vec![self.peer], HANDSHAKE_TIMEOUT_MS);
        }
    }

    /// Takes a new connection, and returns the deadline for the answer to HELLO. Returns None if this dialer did not
    /// ask for the connection, because it has replaced the one that did.
    pub(super) fn handle_connected(&mut self, socket: Socket, now: u64) -> Option<u64> {
        let deadline = self.dialing_until.take()?;
        self.next_dial_at = deadline;
        self.newest_session = Some(DialedSession { socket, began_at: now });
        Some(deadline)
    }

    pub(super) fn handle_closed(&mut self, socket: Socket, network: &mut Network) {
        let Some(session) = self.newest_session.filter(|session| session.socket == socket) else { return };
        self.newest_session = None;
        if network.now - session.began_at >= STABLE_AFTER_MS {
            self.backoff_ms = MIN_BACKOFF_MS;
        }
        self.back_off(network);
    }

    pub(super) fn handle_failure(&mut self, network: &mut Network) {
        self.dialing_until = None;
        self.back_off(network);
    }

    fn back_off(&mut self, network: &mut Network) {
        let delay_ms = network.random.stream("peer backoffs").within(self.backoff_ms..2 * self.backoff_ms);
        self.next_dial_at = network.now + delay_ms;
        self.backoff_ms = MAX_BACKOFF_MS.min(2 * self.backoff_ms);
    }
}
