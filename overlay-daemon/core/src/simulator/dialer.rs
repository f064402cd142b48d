//! When a daemon dials a peer, as in `src/dial/schedule.rs`.

use super::network::{Host, Network, Socket};

pub(super) const HANDSHAKE_TIMEOUT_MS: u64 = 3_000;
const MIN_PAUSE_MS: u64 = 100;
const MAX_PAUSE_MS: u64 = 10_000;
const STABLE_AFTER_MS: u64 = 10_000;

pub(super) struct Dialer {
    pub(super) peer: Host,
    /// Whether there is a session with the peer, whichever side dialed it.
    pub(super) is_connected: bool,
    /// The deadline of the dial that is under way.
    dialing_until: Option<u64>,
    not_before: u64,
    pause_ms: u64,
    /// The newest dialed session, and when it began.
    newest: Option<(Socket, u64)>,
}

impl Dialer {
    pub(super) fn new(peer: Host) -> Self {
        Self { peer, is_connected: false, dialing_until: None, not_before: 0, pause_ms: MIN_PAUSE_MS, newest: None }
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        (!self.is_connected && self.dialing_until.is_none()).then_some(self.not_before)
    }

    pub(super) fn dial_if_due(&mut self, own: Host, network: &mut Network) {
        if self.poll_timeout().is_some_and(|at| at <= network.now) {
            self.dialing_until = Some(network.now + HANDSHAKE_TIMEOUT_MS);
            network.dial(own, self.peer, vec![self.peer], HANDSHAKE_TIMEOUT_MS);
        }
    }

    /// Returns when HELLO must be answered. None if an earlier dialer of this peer asked for the connection.
    pub(super) fn handle_connected(&mut self, socket: Socket, now: u64) -> Option<u64> {
        self.not_before = self.dialing_until.take()?;
        self.newest = Some((socket, now));
        Some(self.not_before)
    }

    pub(super) fn handle_closed(&mut self, socket: Socket, network: &mut Network) {
        if let Some((_, began)) = self.newest.take_if(|(newest, _)| *newest == socket) {
            if network.now - began >= STABLE_AFTER_MS {
                self.pause_ms = MIN_PAUSE_MS;
            }
            self.back_off(network);
        }
    }

    pub(super) fn handle_failure(&mut self, network: &mut Network) {
        self.dialing_until = None;
        self.back_off(network);
    }

    fn back_off(&mut self, network: &mut Network) {
        self.not_before = network.now + network.random.within(self.pause_ms..2 * self.pause_ms);
        self.pause_ms = MAX_PAUSE_MS.min(2 * self.pause_ms);
    }
}
