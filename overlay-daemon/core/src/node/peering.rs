//! Which sessions are with peers. Peers come from configuration alone (I-1): HELLO and certificate say
//! which of them is at the other end.

use std::collections::{BTreeMap, BTreeSet};

use super::peer_health::{PeerProblem, is_foreign_tenant};
use super::placement::Placement;
use super::session_state::{PeerSession, SessionKind};
use super::{Node, Output, SessionId, StreamKind};
use crate::config::{Peer, PeerIndex, PeerTable, PeersConfig};
use crate::control::{DaemonHello, MAX_NODE_BYTES, Operation, json, parse};
use crate::frame::{AppProto, Flags, Frame};
use crate::gossip::{MAX_LINKS, PeerVersion, Remote};
use crate::grant::{PeerTokens, Principal};
use crate::identity::{Incarnation, SpiffeId};
use crate::record::Name;
use crate::session::{Role, State};
use crate::status::{ErrorBody, Reason, Status};
use crate::time::{Millis, Time};
use crate::transfer::Peers;

/// Bytes of a daemon's name; configuration has the same limit.
const MAX_NAME_BYTES: usize = 63;
/// Milliseconds before a gossip stream is opened again after a rejection that isn't temporary. The peer
/// may not have the keys of a new token yet.
const REJECTED_MS: u64 = 10_000;

/// This daemon among its peers.
#[derive(Debug)]
pub(super) struct Peering {
    identity: SpiffeId,
    hello: DaemonHello,
    table: PeerTable,
    /// The capability tokens for gossip streams to peers, and how often they were replaced.
    tokens: PeerTokens,
    token_generation: u64,
    /// The names that peers gave themselves, where the peers file has others.
    own_names: BTreeMap<PeerIndex, String>,
    /// Peers that were added while this daemon ran, and had no session yet.
    awaited: BTreeSet<PeerIndex>,
    /// Sessions with peers that are no longer configured, and when they are closed.
    removed: BTreeMap<SessionId, Millis>,
    placement: Placement,
}

impl Peering {
    pub(super) fn new(identity: SpiffeId, incarnation: Incarnation, peers: &PeersConfig) -> Self {
        Self {
            identity,
            hello: DaemonHello::new(peers.name.clone(), incarnation, crate::record::VERSION),
            table: PeerTable::new(&peers.peers),
            tokens: PeerTokens::default(),
            token_generation: 0,
            own_names: BTreeMap::new(),
            awaited: BTreeSet::new(),
            removed: BTreeMap::new(),
            placement: Placement::default(),
        }
    }

    pub(super) fn identity(&self) -> &SpiffeId {
        &self.identity
    }

    /// What this daemon says about itself.
    pub(super) fn hello(&self) -> &DaemonHello {
        &self.hello
    }

    pub(super) fn table(&self) -> &PeerTable {
        &self.table
    }

    /// The names of the configured peers, as they call themselves.
    pub(super) fn names(&self) -> Vec<Name> {
        self.table
            .iter()
            .map(|(index, peer)| self.own_names.get(&index).unwrap_or(&peer.name).as_str().into())
            .collect()
    }

    pub(super) fn tokens(&self) -> (PeerTokens, u64) {
        (self.tokens.clone(), self.token_generation)
    }

    /// Replaces the tokens for peers. Whether they changed.
    pub(super) fn set_token(&mut self, tokens: PeerTokens) -> bool {
        let changed = tokens != self.tokens;
        if changed {
            self.tokens = tokens;
            self.token_generation += 1;
        }
        changed
    }

    pub(super) fn forget_session(&mut self, id: SessionId) {
        self.removed.remove(&id);
    }

    /// Finds the configured peer that a daemon is. All daemons of a mesh may share an identity, so it isn't enough:
    /// the daemon was dialed at the peer's address, or has its name, or the peer's identity is that of a single pod.
    fn recognize(&self, identity: &SpiffeId, name: &str, dialed: Option<PeerIndex>) -> Option<PeerIndex> {
        let has_identity = |peer: &Peer| peer.identity.covers(identity);
        if dialed.is_some() {
            return dialed.filter(|index| self.table.get(*index).is_some_and(has_identity));
        }
        let candidates = || self.table.iter().filter(|(_, peer)| has_identity(peer));
        let is_pod = |peer: &Peer| peer.identity == *identity && identity.without_pod() != *identity;
        let found = candidates()
            .find(|(_, peer)| peer.name == name)
            .or_else(|| candidates().find(|(index, _)| self.own_names.get(index).is_some_and(|own| own == name)))
            .or_else(|| candidates().find(|(_, peer)| is_pod(peer)));
        found.map(|(index, _)| index)
    }

    /// Notes what a peer calls itself: it is recognized by that when it dials. Returns whether this is new.
    fn learn_name(&mut self, index: PeerIndex, name: &str) -> bool {
        if self.table.get(index).is_none_or(|peer| peer.name == name) {
            return self.own_names.remove(&index).is_some();
        }
        self.own_names.insert(index, name.to_owned()).as_deref() != Some(name)
    }
}

/// Milliseconds that a peer's rejection asks to wait at least.
pub(super) fn wait_ms(rejection: &Frame) -> u64 {
    let temporary = Status::ALL.iter().any(|status| status.retryable() && status.code() == rejection.code);
    if !temporary {
        return REJECTED_MS;
    }
    parse::<ErrorBody>(&rejection.payload).and_then(|body| body.retry_after_ms).unwrap_or(0)
}

impl Node {
    /// Sets the label of the machine on which this daemon runs. Call it before the first session.
    pub fn set_node(&mut self, label: String) {
        self.peering.hello.node = Some(label);
    }

    /// Tells both engines whether peers on this daemon's own node may hold a second copy.
    fn update_placement(&mut self, now: Millis) {
        let Peering { hello, placement, table, .. } = &self.peering;
        let node = hello.node.as_deref().filter(|node| placement.excludes(node));
        self.engine.handle_excluded_node(node.map(Name::from), now);
        self.objects.set_peers(Peers { count: table.iter().count(), excludes_own_node: node.is_some() });
    }

    /// HELLO was exchanged: makes the session a peer's if the other end is a configured one.
    pub(super) fn handle_peer_hello(&mut self, id: SessionId, daemon: Option<DaemonHello>, time: Time) {
        let Some(state) = self.sessions.get(id) else { return };
        if state.kind == SessionKind::Transfers {
            if !daemon.is_some_and(|daemon| self.attach_transfers(id, daemon.incarnation)) {
                self.sessions.close(id, None);
            }
            return;
        }
        let dialed = state.dialed;
        let Principal::Certificate(identity) = state.principal.clone() else { return };
        let Some(daemon) = daemon else {
            if dialed.is_some() {
                self.sessions.close(id, Some(Reason::Protocol)); // a peer must be a daemon
            }
            return;
        };
        if daemon.name.len() > MAX_NAME_BYTES || daemon.node.as_ref().is_some_and(|it| it.len() > MAX_NODE_BYTES) {
            return self.sessions.close(id, Some(Reason::Protocol));
        }
        if daemon.incarnation == self.peering.hello.incarnation && identity == self.peering.identity {
            if let Some(peer) = dialed {
                self.note_problem(peer, PeerProblem::Unreachable("its address is this daemon's own".to_owned()));
            }
            return self.sessions.close(id, None);
        }
        let Some(index) = self.peering.recognize(&identity, &daemon.name, dialed) else {
            if dialed.is_some() {
                self.sessions.close(id, Some(Reason::Auth)); // another identity than configured
            } else if let Some(state) = self.sessions.get_mut(id) {
                state.unknown_daemon = Some(daemon);
            }
            return;
        };
        if self.peering.learn_name(index, &daemon.name) {
            self.engine.handle_peers(self.peering.names(), time.now);
            self.recognize_daemons(time);
        }
        if self.keeps_session(id, &identity, &daemon) {
            self.add_peer(id, identity, daemon, index, time);
        }
    }

    fn add_peer(&mut self, id: SessionId, identity: SpiffeId, daemon: DaemonHello, index: PeerIndex, time: Time) {
        let (name, version) = (daemon.name.as_str().into(), PeerVersion::of(daemon.records));
        let (shares_node, patience_ms) =
            (daemon.node.is_some() && daemon.node == self.peering.hello.node, self.patience_ms(id));
        let remote = Remote { daemon: daemon.incarnation, name, version, shares_node, patience_ms };
        let link = self.has_free_link(index).then(|| self.engine.handle_link_up(remote, time.now));
        let Some(link) = link.flatten() else { return self.sessions.close(id, Some(Reason::Quota)) };
        self.sessions.add_link(link, id, self.config.gossip.burst_frames, time.now);
        self.peering.awaited.remove(&index);
        self.peering.placement.handle_hello(index, daemon.node.as_deref());
        self.update_placement(time.now);
        if let Some(state) = self.sessions.get_mut(id) {
            state.protocol.expect_pongs();
            state.kind = SessionKind::Peer(PeerSession {
                identity,
                incarnation: daemon.incarnation,
                name: daemon.name,
                index: Some(index),
                link,
                records: daemon.records,
                shares_node,
                streams: BTreeMap::new(),
                renew_at: None,
            });
        }
        self.sessions.schedule(id);
        self.sessions.output(Output::PeerStatus { peer: index, connected: true });
        self.open_gossip(id);
    }

    /// For how long a peer may be silent before it counts as out of reach: it is pinged after a third of the idle timeout.
    fn patience_ms(&self, id: SessionId) -> u64 {
        self.config.idle_timeout_ms(self.sessions.get(id).and_then(|state| state.transport)) / 2
    }

    /// The idle timeouts may have changed.
    pub(super) fn update_patience(&mut self) {
        let links: Vec<_> = self.sessions.peers().map(|(id, _, peer)| (peer.link, self.patience_ms(id))).collect();
        links.into_iter().for_each(|(link, patience_ms)| self.engine.set_patience(link, patience_ms));
    }

    /// Closes one of two sessions with the same daemon. If both sides dialed, the session stays that the
    /// daemon with the lower (identity, incarnation) dialed. If one side dialed both, the newer one stays.
    /// Returns whether `id` stays.
    fn keeps_session(&mut self, id: SessionId, identity: &SpiffeId, daemon: &DaemonHello) -> bool {
        let is_same = |peer: &PeerSession| peer.identity == *identity && peer.incarnation == daemon.incarnation;
        let is_other = |other: SessionId| other != id && !self.sessions.is_closing(other);
        let other = self.sessions.peers().find(|(other, _, peer)| is_other(*other) && is_same(peer));
        let Some((other, ..)) = other else { return true };
        let role = |id| self.sessions.get(id).map(|state| state.protocol.role());
        let is_lower = (&self.peering.identity, self.peering.hello.incarnation) < (identity, daemon.incarnation);
        let kept_role = if is_lower { Role::Dialer } else { Role::Acceptor };
        let keeps = role(id) == role(other) || role(id) == Some(kept_role);
        self.sessions.close(if keeps { other } else { id }, None);
        keeps
    }

    /// Whether there is a link for this peer. One is kept free for each configured peer without a
    /// session, so that a daemon that connects many times can't keep the others out.
    fn has_free_link(&self, index: PeerIndex) -> bool {
        let missing = self.missing_peers();
        missing.contains(&index) || self.sessions.link_count() + missing.len() < MAX_LINKS
    }

    /// The configured peers without a session.
    pub(super) fn missing_peers(&self) -> BTreeSet<PeerIndex> {
        let mut missing: BTreeSet<PeerIndex> = self.peering.table.iter().map(|(index, _)| index).collect();
        for connected in self.sessions.peers().filter_map(|(_, _, peer)| peer.index) {
            missing.remove(&connected);
        }
        missing
    }

    /// Whether a configured peer has this identity and may connect once more. Each may have two
    /// sessions besides that for transfers, since it dials again before the old one is closed.
    pub(super) fn expects_peer(&self, identity: &SpiffeId) -> bool {
        let max = 2 * self.peering.table.iter().filter(|(_, peer)| peer.identity.covers(identity)).count();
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

    /// Replaces the list of peers. A session whose peer is now another daemon is closed. One whose peer
    /// is no longer configured stays for as long as that peer may take to drain: it is probably
    /// stopping, and what it still accepts must find its way out. A daemon that dialed before it was
    /// configured here becomes a peer by the session that it has.
    pub fn handle_peers(&mut self, table: PeerTable, time: Time) {
        let old = std::mem::replace(&mut self.peering.table, table);
        let drain = &self.config.drain;
        let until = time.now.after(drain.delay_ms.saturating_add(drain.timeout_ms));
        let peering = &mut self.peering;
        let is_same = |index: PeerIndex| old.get(index).is_some() && old.get(index) == peering.table.get(index);
        self.health.handle_peers(is_same);
        peering.own_names.retain(|index, _| is_same(*index));
        peering.placement.retain(is_same);
        let is_known = |peer: &Peer| old.iter().any(|(_, known)| known.name == peer.name);
        let added = peering.table.iter().filter(|(_, peer)| !is_known(peer)).map(|(index, _)| index);
        peering.awaited = added.chain(peering.awaited.iter().copied().filter(|index| is_same(*index))).collect();
        self.engine.handle_peers(peering.names(), time.now);
        self.update_placement(time.now);
        let mut replaced = Vec::new();
        for (id, state) in self.sessions.iter_mut() {
            let Some(index) = state.peer().and_then(|peer| peer.index).or(state.dialed) else { continue };
            let name_and_identity = |peer: &Peer| (peer.name.clone(), peer.identity.clone());
            let before = old.get(index).map(name_and_identity);
            if before == self.peering.table.get(index).map(name_and_identity) {
                continue;
            }
            state.dialed = None;
            if let Some(peer) = state.peer_mut() {
                peer.index = None;
            }
            let is_configured = |name: &String| self.peering.table.iter().any(|(_, peer)| peer.name == *name);
            if before.is_some_and(|(name, _)| is_configured(&name)) {
                replaced.push(id);
            } else {
                self.peering.removed.insert(id, until);
            }
        }
        replaced.into_iter().for_each(|id| self.sessions.close(id, None));
        self.restore_removed_peers();
        self.recognize_daemons(time);
    }

    /// Makes peers of the daemons that dialed before this one knew them.
    fn recognize_daemons(&mut self, time: Time) {
        let unknown: Vec<_> =
            self.sessions.iter_mut().filter_map(|(id, state)| Some((id, state.unknown_daemon.take()?))).collect();
        for (id, daemon) in unknown {
            if !self.sessions.is_closing(id) {
                self.handle_peer_hello(id, Some(daemon), time);
            }
        }
    }

    /// Peers that are configured again keep their sessions.
    fn restore_removed_peers(&mut self) {
        let removed: Vec<SessionId> = self.peering.removed.keys().copied().collect();
        for id in removed {
            let Some(peer) = self.sessions.get_mut(id).and_then(|state| state.peer_mut()) else { continue };
            if let Some(index) = self.peering.recognize(&peer.identity, &peer.name, None) {
                peer.index = Some(index);
                self.peering.awaited.remove(&index);
                self.peering.removed.remove(&id);
            }
        }
    }

    /// Closes the sessions of removed peers that had time to drain, once every peer that was added has had a session: a
    /// mesh that grows keeps its old connections until the new daemons are up.
    pub(super) fn close_removed_peers(&mut self, now: Millis) {
        if !self.peering.awaited.is_empty() {
            return;
        }
        self.peering.removed.retain(|id, until| {
            let may_drain = *until > now;
            if !may_drain {
                self.sessions.close(*id, None);
            }
            may_drain
        });
    }

    /// A peer's session is closed: its link goes, and the peer is down unless it has another session.
    pub(super) fn remove_peer(&mut self, peer: &PeerSession) {
        self.engine.handle_link_down(peer.link, &mut self.sessions);
        let Some(index) = peer.index else { return };
        if !self.sessions.peers().any(|(_, _, other)| other.index == Some(index)) {
            self.sessions.output(Output::PeerStatus { peer: index, connected: false });
        }
    }

    /// Whether a configured peer has a session.
    #[must_use]
    pub fn is_peer_connected(&self, index: PeerIndex) -> bool {
        self.sessions.peers().any(|(id, _, peer)| peer.index == Some(index) && !self.sessions.is_closing(id))
    }

    /// Distinct daemons that are connected as peers.
    #[must_use]
    pub fn connected_peers(&self) -> u32 {
        let distinct: BTreeSet<_> =
            self.sessions.peers().map(|(_, _, peer)| (&peer.identity, peer.incarnation)).collect();
        u32::try_from(distinct.len()).unwrap_or(u32::MAX)
    }

    /// Opens the gossip streams that a peer's session lacks, one for each tenant.
    pub(super) fn open_gossip(&mut self, id: SessionId) {
        let (tokens, token_generation) = self.peering.tokens();
        for tenant in self.config.overlay.tenants.clone() {
            // In Backoff none is opened. The end of the delay calls this again.
            let active = self.sessions.get_mut(id).filter(|state| state.protocol.state() == State::Active);
            let Some(state) = active else { return };
            let Some(peer) = state.peer() else { return };
            let is_open = state
                .protocol
                .streams()
                .any(|(_, stream)| stream.tenant == tenant && matches!(stream.kind, StreamKind::GossipOut { .. }));
            if is_open || peer.streams.contains_key(&tenant) {
                continue;
            }
            let token = tokens.for_records(peer.records);
            let kind = StreamKind::GossipOut { token_generation, renews: None };
            let payload = json(&Operation::Gossip {});
            match state.protocol.open_stream(AppProto::GOSSIP, tenant, token, payload, kind) {
                Some(start) => self.sessions.push(id, start),
                None => return self.sessions.close_when_sent(id),
            }
        }
    }

    /// A peer answered on a gossip stream that this daemon opened.
    pub(super) fn handle_gossip_response(&mut self, id: SessionId, response: &Frame, time: Time) {
        let Some(state) = self.sessions.get_mut(id) else { return };
        let (corr_id, tenant) = (response.corr_id, response.tenant);
        let renews = state.protocol.stream(corr_id).and_then(|stream| match stream.kind {
            StreamKind::GossipOut { renews, .. } => renews,
            _ => None,
        });
        let is_current = state.peer().is_some_and(|peer| peer.streams.get(&tenant) == Some(&corr_id));
        match (response.code, response.flags.has(Flags::END), renews) {
            // The end of a stream that another one has replaced.
            (200, true, None) if !is_current => drop(state.protocol.close_stream(corr_id)),
            (200, false, Some(_)) => self.handle_renewal_accepted(id, corr_id),
            (200, false, None) => {
                state.limits.handle_success();
                let Some(peer) = state.peer_mut() else { return };
                if peer.streams.insert(tenant, corr_id).is_none() {
                    let link = peer.link;
                    self.engine.handle_tenant_up(link, tenant, time.now);
                    self.renew_gossip(id);
                    self.handle_gossip_accepted(id);
                }
            }
            // A rejected record. Gossip expects no answers.
            (_, false, None) if is_current || response.code < Status::BadRequest.code() => {}
            (_, _, Some(old)) => self.handle_renewal_rejected(id, response, old, time),
            (_, _, None) => {
                state.protocol.close_stream(corr_id);
                if is_current && let Some(peer) = state.peer_mut() {
                    peer.streams.remove(&tenant);
                }
                if let Some(peer) = state.peer().filter(|_| is_foreign_tenant(response)) {
                    self.engine.handle_tenant_refused(peer.link, tenant, time.now);
                }
                self.back_off(id, wait_ms(response), time.now);
                self.note_rejection(id, response);
            }
        }
    }

    /// A peer rejected a gossip stream, or ended it.
    pub(super) fn note_rejection(&mut self, id: SessionId, rejection: &Frame) {
        if let Some(peer) = self.peer_of(id) {
            self.note_problem(peer, PeerProblem::of_stream(rejection));
        }
    }

    /// Opens the gossip streams that a peer has rejected without further delay: it probably accepts them now.
    pub(super) fn retry_gossip(&mut self, id: SessionId) {
        let Some(state) = self.sessions.open_mut(id).filter(|_| !self.load.shedding) else { return };
        if state.protocol.state() == State::Backoff {
            state.protocol.resume();
            self.sessions.schedule(id);
            self.open_gossip(id);
            self.renew_gossip(id);
        }
    }
}
