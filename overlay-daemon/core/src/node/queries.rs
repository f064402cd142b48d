//! What the shell asks of the node, for its readiness, its metrics and the drain.

use super::{Node, SessionId};
use crate::counts::Cause;
use crate::gossip::GossipStats;
use crate::session::State;
use crate::time::Millis;

impl Node {
    /// Whether writes are rejected because of pressure.
    #[must_use]
    pub fn is_shedding(&self) -> bool {
        self.load.shedding
    }

    /// Whether the drain has started.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.load.draining
    }

    /// Whether any session is left.
    #[must_use]
    pub fn has_sessions(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Whether HELLO was answered. Only then may a session send compressed payloads.
    #[must_use]
    pub fn is_established(&self, id: SessionId) -> bool {
        let state = self.sessions.get(id).map(|state| state.protocol.state());
        matches!(state, Some(State::Active | State::Backoff))
    }

    /// Requests of all sessions that were handled so far. A frame was one, or completed one, if this has
    /// changed.
    #[must_use]
    pub fn response_count(&self) -> u64 {
        self.sessions.responses()
    }

    /// Counters of the gossip engine.
    #[must_use]
    pub fn gossip_stats(&self) -> GossipStats {
        self.engine.stats()
    }

    /// Why the daemon is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Cause> {
        self.engine.doubt().map(|doubt| doubt.cause)
    }

    /// How full the queues that publishers wait for are, in percent.
    #[must_use]
    pub fn queue_utilization(&self) -> u8 {
        self.sessions.queue_utilization()
    }

    /// Whether the daemon has just started, and lacks recent messages.
    #[must_use]
    pub fn is_starting(&self, now: Millis) -> bool {
        self.engine.is_starting(now)
    }

    /// Whether there is no session with a peer that is known to run.
    #[must_use]
    pub fn lacks_session(&self) -> bool {
        self.engine.lacks_session()
    }

    /// How much of the memory budget is used, in percent: see [`crate::memory`].
    #[must_use]
    pub fn memory_utilization(&self) -> u8 {
        self.sessions.memory_utilization()
    }

    /// Bytes of the memory budget that are used.
    #[must_use]
    pub fn memory_used(&self) -> u64 {
        self.sessions.memory_used() + self.objects.stats.memory_bytes
    }
}
