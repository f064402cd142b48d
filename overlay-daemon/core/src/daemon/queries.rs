//! Read-only accessors, from which the shell computes readiness and metrics, and follows the drain.

use std::collections::BTreeSet;

use overlay_protocol::config::{Overlay, PeerIndex};
use overlay_protocol::counts::Cause;
use overlay_protocol::session::State;
use overlay_protocol::time::Millis;
use overlay_protocol::values::ValueStats;

use super::Daemon;
use super::model::events::{GossipFrames, SessionId};
use crate::gossip::GossipStats;

impl Daemon {
    /// Statistics of the value engine.
    #[must_use]
    pub fn value_stats(&self) -> ValueStats {
        self.cx.values.stats()
    }

    /// Whether any peer is configured.
    #[must_use]
    pub fn has_configured_peers(&self) -> bool {
        self.cx.peers.iter().next().is_some()
    }

    /// The number of distinct daemons with which messages can be exchanged.
    ///
    /// Several sessions with one process count once. The identity is that of the peer's certificate, which daemons may
    /// share.
    #[must_use]
    pub fn ready_peers(&self) -> u32 {
        let ready = self.cx.sessions.peers().filter(|(id, state, _)| self.cx.is_exchanging(*id, state));
        let distinct: BTreeSet<_> = ready.map(|(_, _, peer)| (&peer.identity, peer.incarnation)).collect();
        u32::try_from(distinct.len()).unwrap_or(u32::MAX)
    }

    /// The number of distinct daemons that are connected as peers, whether they are ready or not.
    #[must_use]
    pub fn connected_peers(&self) -> u32 {
        let distinct: BTreeSet<_> =
            self.cx.sessions.peers().map(|(_, _, peer)| (&peer.identity, peer.incarnation)).collect();
        u32::try_from(distinct.len()).unwrap_or(u32::MAX)
    }

    /// Whether writes are rejected because the daemon is overloaded. Reads are still served.
    #[must_use]
    pub fn is_shedding(&self) -> bool {
        self.cx.shedding.is_on()
    }

    /// Whether the drain has started.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.cx.is_draining
    }

    /// Whether any session is left. The drain waits until there is none.
    #[must_use]
    pub fn has_sessions(&self) -> bool {
        !self.cx.sessions.is_empty()
    }

    /// Whether the session's first request, HELLO, was accepted. Only then may a session send compressed payloads.
    #[must_use]
    pub fn is_established(&self, id: SessionId) -> bool {
        let state = self.cx.sessions.get(id).map(|state| state.protocol.state());
        matches!(state, Some(State::Active | State::Backoff))
    }

    /// The frames that were exchanged with peers.
    #[must_use]
    pub fn gossip_frames(&self) -> GossipFrames {
        self.cx.sessions.gossip_frames
    }

    /// Bytes that the windows of all QUIC sessions may borrow now.
    #[must_use]
    pub fn spare_memory(&self) -> u64 {
        self.cx.sessions.spare_memory(self.cx.config.readiness.shed_at_percent)
    }

    /// Bytes that all clients together may have sent and the daemon not read, going by the free working memory.
    ///
    /// Each such byte stands for about three. The allocator keeps the earlier sizes of a read buffer for some seconds, and
    /// the kernel goes on receiving between two reads.
    #[must_use]
    pub fn max_unread_bytes(&self) -> u64 {
        let used_by_others = self.cx.sessions.memory_used().saturating_sub(self.observed.reader_memory);
        self.cx.sessions.memory_limit().saturating_sub(used_by_others) / 3
    }

    /// The limits that are in force.
    #[must_use]
    pub fn limits(&self) -> &Overlay {
        &self.cx.config.overlay
    }

    /// Counters of the gossip engine.
    #[must_use]
    pub fn gossip_stats(&self) -> GossipStats {
        self.cx.gossip.stats()
    }

    /// Why the daemon may be missing messages. None if it is current in every tenant.
    #[must_use]
    pub fn doubt(&self) -> Option<Cause> {
        self.cx.gossip.doubt().map(|doubt| doubt.cause)
    }

    /// The utilization of the queues that delay writes, in percent: the higher of the stalled requests in flight and
    /// the least full outbox of a peer.
    #[must_use]
    pub fn queue_utilization(&self) -> u8 {
        self.cx.sessions.queue_utilization()
    }

    /// Whether the daemon has just started, and still lacks recent messages or is loading values.
    #[must_use]
    pub fn is_starting(&self, now: Millis) -> bool {
        self.cx.gossip.is_starting(now) || self.cx.values.is_loading()
    }

    /// Whether a peer is running, but is reachable only through other daemons. A new daemon waits for this to end
    /// before it reports that it has joined the mesh.
    #[must_use]
    pub fn lacks_session(&self) -> bool {
        self.cx.gossip.lacks_session()
    }

    /// How much of the working memory is used, in percent: see [`crate::memory`].
    #[must_use]
    pub fn memory_utilization(&self) -> u8 {
        self.cx.sessions.memory_utilization()
    }

    /// Bytes of the memory budget that are used: the working memory in use, plus stored objects and values.
    #[must_use]
    pub fn memory_used(&self) -> u64 {
        self.cx.sessions.memory_used() + self.streams.objects.stats.memory_bytes + self.cx.values.footprint()
    }

    /// How many sessions were refused for lack of memory.
    #[must_use]
    pub fn sessions_without_memory(&self) -> u64 {
        self.observed.sessions_without_memory
    }

    /// The bytes of a session's admitted uploads that have not arrived yet. The budget has reserved them already, so the
    /// shell must not count them again while they wait in the session's socket.
    #[must_use]
    pub fn awaited_bytes(&self, id: SessionId) -> u64 {
        self.cx.sessions.awaited_bytes(id)
    }

    /// Whether messages can be exchanged with a configured peer.
    #[must_use]
    pub fn is_peer_ready(&self, peer: PeerIndex) -> bool {
        self.cx.is_peer_ready(peer)
    }

    /// Whether a configured peer has a session.
    #[must_use]
    pub fn is_peer_connected(&self, peer: PeerIndex) -> bool {
        self.cx.is_peer_connected(peer)
    }
}
