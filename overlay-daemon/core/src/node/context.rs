//! What every part of the node works with: the configuration, the sessions, and the engines of gossip and values.

use std::collections::BTreeSet;

use super::events::SessionId;
use super::session_state::{SessionKind, SessionState, StreamKind};
use super::sessions::SessionTable;
use crate::config::{DaemonConfig, PeerIndex, PeerTable, PeersConfig};
use crate::control::DaemonHello;
use crate::gossip::Engine;
use crate::grant::Principal;
use crate::identity::{Incarnation, SpiffeId, TenantId};
use crate::readiness::Shedding;
use crate::record::LEASES_SINCE;
use crate::session::Stream;
use crate::time::Millis;
use crate::transfer::Purpose;
use crate::values;

#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: DaemonConfig,
    /// The configured peers.
    pub(super) peers: PeerTable,
    pub(super) identity: SpiffeId,
    /// What this daemon says about itself.
    pub(super) hello: DaemonHello,
    pub(super) sessions: SessionTable,
    pub(super) engine: Engine,
    pub(super) values: values::Engine,
    pub(super) shedding: Shedding,
    pub(super) is_draining: bool,
}

impl Context {
    pub(super) fn new(
        config: DaemonConfig,
        peers: &PeersConfig,
        (identity, incarnation): (SpiffeId, Incarnation),
        now: Millis,
    ) -> Self {
        let name = peers.name.as_str().into();
        let names = peers.peers.iter().map(|peer| peer.name.as_str().into()).collect();
        let mut engine = Engine::new(incarnation, name, config.gossip.clone(), &config.overlay.tenants, names, now);
        engine.handle_newcomers(&peers.newcomers, now);
        Self {
            engine,
            values: values::Engine::new(incarnation, config.value_limits(), &config.overlay.tenants),
            peers: PeerTable::new(&peers.peers),
            identity,
            hello: DaemonHello::new(peers.name.clone(), incarnation, crate::record::VERSION),
            sessions: SessionTable::new(&config, now),
            shedding: Shedding::Off,
            is_draining: false,
            config,
        }
    }

    /// The configured peer at the other end of a session, also before HELLO.
    pub(super) fn peer_of(&self, id: SessionId) -> Option<PeerIndex> {
        let state = self.sessions.get(id)?;
        state.peer().map_or(state.dialed, |peer| peer.index)
    }

    /// Whether a session has a gossip stream in each direction, of the same tenant.
    pub(super) fn is_exchanging(&self, id: SessionId, state: &SessionState) -> bool {
        let Some(peer) = state.peer().filter(|_| !self.sessions.is_closing(id)) else { return false };
        let mut streams = state.protocol.streams();
        streams
            .any(|(_, stream)| matches!(stream.kind, StreamKind::GossipIn) && peer.streams.contains_key(&stream.tenant))
    }

    /// Whether messages can be exchanged with a configured peer.
    pub(super) fn is_peer_ready(&self, peer: PeerIndex) -> bool {
        self.sessions.peers().any(|(id, state, other)| other.index == Some(peer) && self.is_exchanging(id, state))
    }

    /// The configured peers without a session.
    pub(super) fn missing_peers(&self) -> BTreeSet<PeerIndex> {
        let mut missing: BTreeSet<PeerIndex> = self.peers.iter().map(|(index, _)| index).collect();
        for connected in self.sessions.peers().filter_map(|(_, _, peer)| peer.index) {
            missing.remove(&connected);
        }
        missing
    }

    /// Whether a configured peer has this identity and may connect once more. Each may have two
    /// sessions besides that for transfers, since it dials again before the old one is closed.
    pub(super) fn expects_peer(&self, identity: &SpiffeId) -> bool {
        let max = 2 * self.peers.iter().filter(|(_, peer)| peer.identity.covers(identity)).count();
        let is_theirs = |principal: &Principal| matches!(principal, Principal::Certificate(own) if own == identity);
        max > 0
            && self
                .sessions
                .iter()
                .filter(|(_, state)| is_theirs(&state.principal) && state.kind != SessionKind::Transfers)
                .take(max)
                .count()
                < max
    }

    /// Whether a configured peer has a session.
    pub(super) fn is_peer_connected(&self, index: PeerIndex) -> bool {
        self.sessions.peers().any(|(id, _, peer)| peer.index == Some(index) && !self.sessions.is_closing(id))
    }

    /// Whether a peer's token was accepted for this tenant.
    pub(super) fn accepts_gossip(&self, id: SessionId, tenant: TenantId) -> bool {
        let accepts =
            |stream: &Stream<StreamKind>| stream.tenant == tenant && matches!(stream.kind, StreamKind::GossipIn);
        self.sessions.get(id).is_some_and(|state| state.protocol.streams().any(|(_, stream)| accepts(stream)))
    }

    /// The purpose of a stream that is the link to a peer.
    pub(super) fn link_to(&self, daemon: Incarnation) -> Purpose {
        let shares_node = self.sessions.peers().any(|(.., peer)| peer.incarnation == daemon && peer.shares_node);
        let knows_leases =
            self.sessions.peers().any(|(.., peer)| peer.incarnation == daemon && peer.records >= LEASES_SINCE);
        Purpose::Link { daemon, shares_node, knows_leases }
    }
}
