//! The state that all parts of the `Daemon` share: the configuration, the sessions, and the gossip and value engines.
//!
//! The parts take it as the parameter `cx`, so that each can borrow it alongside its own state.

use std::collections::BTreeSet;

use overlay_protocol::config::{DaemonConfig, PeerIndex, PeerTable, PeersConfig};
use overlay_protocol::control::DaemonHello;
use overlay_protocol::grant::Principal;
use overlay_protocol::identity::{Incarnation, SpiffeId, TenantId};
use overlay_protocol::time::Millis;

use super::session_state::{SessionKind, SessionState, StreamKind};
use super::sessions::SessionTable;
use crate::daemon::model::events::SessionId;
use crate::failure_domain::Proximity;
use crate::gossip;
use crate::objects::Purpose;
use crate::readiness::Shedding;
use crate::values;

#[derive(Debug)]
pub(in crate::daemon) struct Context {
    pub(in crate::daemon) config: DaemonConfig,
    pub(in crate::daemon) peers: PeerTable,
    /// This daemon's own identity, as in its certificate.
    pub(in crate::daemon) identity: SpiffeId,
    /// How this daemon introduces itself in HELLO.
    pub(in crate::daemon) hello: DaemonHello,
    pub(in crate::daemon) sessions: SessionTable,
    pub(in crate::daemon) gossip: gossip::Engine,
    pub(in crate::daemon) values: values::Engine,
    pub(in crate::daemon) shedding: Shedding,
    pub(in crate::daemon) is_draining: bool,
}

impl Context {
    pub(in crate::daemon) fn new(
        config: DaemonConfig,
        peers: &PeersConfig,
        identity: SpiffeId,
        incarnation: Incarnation,
        now: Millis,
    ) -> Self {
        let name = peers.name.as_str().into();
        let peer_names = peers.peers.iter().map(|peer| peer.name.as_str().into()).collect();
        let mut gossip =
            gossip::Engine::new(incarnation, name, config.gossip.clone(), &config.overlay.tenants, peer_names, now);
        // Newcomers accept nothing until the mesh has met them, so their absence is no sign that this daemon misses
        // messages.
        gossip.handle_newcomers(&peers.newcomers, now);
        let mut table = PeerTable::new(&peers.peers);
        table.exclude_own_zone = peers.exclude_own_zone;
        Self {
            gossip,
            values: values::Engine::new(incarnation, config.value_limits(), &config.overlay.tenants),
            peers: table,
            identity,
            hello: DaemonHello::new(peers.name.clone(), incarnation, overlay_protocol::record::VERSION),
            sessions: SessionTable::new(&config, now),
            shedding: Shedding::Off,
            is_draining: false,
            config,
        }
    }

    /// The configured peer at the other end of a session. Before HELLO, this is the peer that was dialed.
    pub(in crate::daemon) fn peer_of(&self, id: SessionId) -> Option<PeerIndex> {
        let state = self.sessions.get(id)?;
        state.peer().map_or(state.dialed, |peer| peer.index)
    }

    /// Whether a session has a gossip stream in each direction, of the same tenant.
    pub(in crate::daemon) fn is_exchanging(&self, id: SessionId, state: &SessionState) -> bool {
        let Some(peer) = state.peer() else { return false };
        if self.sessions.is_closing(id) {
            return false;
        }
        let mut inbound = state.protocol.streams().filter(|(_, stream)| matches!(stream.kind, StreamKind::GossipIn));
        inbound.any(|(_, stream)| peer.streams.contains_key(&stream.tenant))
    }

    /// Whether messages can be exchanged with a configured peer.
    pub(in crate::daemon) fn is_peer_ready(&self, peer: PeerIndex) -> bool {
        self.sessions.peers().any(|(id, state, other)| other.index == Some(peer) && self.is_exchanging(id, state))
    }

    /// The configured peers without a session. The daemon reserves a session for each, so that others can't lock them
    /// out.
    pub(in crate::daemon) fn missing_peers(&self) -> BTreeSet<PeerIndex> {
        let mut missing: BTreeSet<PeerIndex> = self.peers.iter().map(|(index, _)| index).collect();
        for connected in self.sessions.peers().filter_map(|(_, _, peer)| peer.index) {
            missing.remove(&connected);
        }
        missing
    }

    /// Whether a configured peer has this identity and may open another session. Admission then exempts the new session
    /// from the limits on sessions and memory. This happens before HELLO, when only the certificate is known.
    ///
    /// Each peer may have two sessions besides its transfer session, because it may redial before its old session is
    /// closed.
    pub(in crate::daemon) fn expects_peer(&self, identity: &SpiffeId) -> bool {
        // Several peers may be configured with the same identity. A configured identity also *covers* those whose path
        // continues it.
        let max_sessions = 2 * self.peers.iter().filter(|(_, peer)| peer.identity.covers(identity)).count();
        if max_sessions == 0 {
            return false;
        }
        let has_identity =
            |state: &SessionState| matches!(&state.principal, Principal::Certificate(own) if own == identity);
        let sessions =
            self.sessions.iter().filter(|(_, state)| has_identity(state) && state.kind != SessionKind::Transfers);
        sessions.take(max_sessions).count() < max_sessions
    }

    /// Whether a configured peer has a session that is not closing. Unlike `is_peer_ready`, this needs no gossip
    /// stream.
    pub(in crate::daemon) fn is_peer_connected(&self, index: PeerIndex) -> bool {
        self.sessions.peers().any(|(id, _, peer)| peer.index == Some(index) && !self.sessions.is_closing(id))
    }

    /// Whether a peer has an inbound gossip stream for the tenant, which proves that its token covers the tenant.
    ///
    /// This stands in for a token where the peer presents none for the tenant: on the transfer session.
    pub(in crate::daemon) fn accepts_gossip(&self, id: SessionId, tenant: TenantId) -> bool {
        self.sessions.get(id).is_some_and(|state| state.has_inbound_gossip(tenant))
    }

    /// Describes the peer stream to `daemon` for the object engine.
    pub(in crate::daemon) fn peer_stream_to(&self, daemon: Incarnation) -> Purpose {
        let session = self.sessions.peers().map(|(.., peer)| peer).find(|peer| peer.incarnation == daemon);
        let proximity = session.map_or(Proximity::Apart, |peer| peer.proximity);
        Purpose::PeerStream { daemon, proximity }
    }
}
