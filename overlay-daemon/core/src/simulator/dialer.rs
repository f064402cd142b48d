//! How soon a mesh recovers depends on when its daemons dial again. This is the shell around a [`DialSchedule`], which
//! gets the time of the simulation.

use std::collections::BTreeMap;

use overlay_protocol::time::Millis;

use super::network::{Host, Network, Socket};
use crate::dial_schedule::DialSchedule;

pub(super) const HANDSHAKE_TIMEOUT_MS: u64 = 3_000;
/// The lifetime of a session whose certificates outlast every scenario.
pub(super) const LONG_LIFETIME_MS: u64 = 365 * 86_400_000;

/// Dials one peer whenever its schedule says so.
pub(super) struct Dialer {
    pub(super) peer: Host,
    /// Whether there is a session with the peer, whichever side dialed it.
    pub(super) is_connected: bool,
    schedule: DialSchedule,
    /// The deadline of the dial that is under way.
    dialing_until: Option<u64>,
    /// The numbers of the open sessions that it has dialed.
    sessions: BTreeMap<Socket, u64>,
    /// The numbers of the sessions that have ended during a dial.
    ended: Vec<u64>,
}

impl Dialer {
    pub(super) fn new(peer: Host) -> Self {
        Self {
            peer,
            is_connected: false,
            schedule: DialSchedule::default(),
            dialing_until: None,
            sessions: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        if self.dialing_until.is_some() {
            return None;
        }
        self.schedule.next_dial(self.is_connected).map(|at| at.0)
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
    pub(super) fn handle_connected(&mut self, socket: Socket, lifetime_ms: u64, network: &mut Network) -> Option<u64> {
        let deadline = self.dialing_until.take()?;
        let jitter = network.random.stream("session renewals").jitter();
        let number = self.schedule.handle_session(lifetime_ms, Millis(deadline), Millis(network.now), jitter);
        self.sessions.insert(socket, number);
        self.report_ends(network);
        Some(deadline)
    }

    pub(super) fn handle_closed(&mut self, socket: Socket, network: &mut Network) {
        self.ended.extend(self.sessions.remove(&socket));
        if self.dialing_until.is_none() {
            self.report_ends(network);
        }
    }

    pub(super) fn handle_failure(&mut self, network: &mut Network) {
        self.dialing_until = None;
        self.schedule.handle_failure(Millis(network.now), network.random.stream("peer backoffs").jitter());
        self.report_ends(network);
    }

    fn report_ends(&mut self, network: &mut Network) {
        for number in self.ended.drain(..) {
            let jitter = network.random.stream("peer backoffs").jitter();
            self.schedule.handle_end(Some(number), self.sessions.len(), Millis(network.now), jitter);
        }
    }
}
