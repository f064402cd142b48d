//! Decides which sessions are with peers.
//!
//! Peers come from the peers file alone (I-1 in `tests/REQUIREMENTS.md`), but they connect to the same port as clients.
//! A session becomes a peer session when its certificate and HELLO match an entry of the file. A `PeerIndex` identifies
//! an entry for as long as its name stays in the file.
//!
//! Daemons don't get a new peers file at the same moment. For example, a new daemon `m-3` may dial `m-0` before `m-0`
//! has read the file that lists `m-3`. So the session of an unknown daemon stays open, and is matched again when the
//! file changes. Likewise, the session of a removed peer stays open for a while.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::config::{Peer, PeerIndex, PeerTable};
use overlay_protocol::control::DaemonHello;
use overlay_protocol::counts::Cause;
use overlay_protocol::freshness::{fresh_ms, ping_interval_ms};
use overlay_protocol::grant::Principal;
use overlay_protocol::identity::{Incarnation, SpiffeId};
use overlay_protocol::record::Name;
use overlay_protocol::session::Role;
use overlay_protocol::status::Reason;
use overlay_protocol::time::{Millis, Time};

use super::gossip_streams::GossipStreams;
use super::peer_health::PeerHealthTable;
use super::peer_names::PeerNames;
use super::placement::Placement;
use super::replacements::Replacements;
use crate::daemon::model::events::{Output, SessionId};
use crate::daemon::model::peer_problem::PeerProblem;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::{PeerSession, SessionKind};
use crate::failure_domain::{Exclusions, Proximity};
use crate::gossip::{MAX_LINKS, PlacementRules, Remote};
use crate::objects::Peers;

/// The minimum time for which a removed peer's session stays open. The peer may go on running after its removal here,
/// until all other daemons have read their new peers files too.
const MIN_LINGER_MS: u64 = 5_000;

#[derive(Debug)]
pub(in crate::daemon) struct Peering {
    pub(in crate::daemon) names: PeerNames,
    /// Peers that were added while this daemon ran, and have had no session yet. While there are any, the sessions in
    /// `removed` stay open, because the new peers may be their replacements.
    awaited: BTreeSet<PeerIndex>,
    /// Sessions with peers that are no longer configured, each with the earliest time at which it is closed.
    removed: BTreeMap<SessionId, Millis>,
    /// The Kubernetes node of each peer.
    placement: Placement,
    pub(in crate::daemon) replacements: Replacements,
    pub(in crate::daemon) health: PeerHealthTable,
    pub(in crate::daemon) streams: GossipStreams,
}

impl Peering {
    pub(in crate::daemon) fn new(incarnation: Incarnation, peers: &PeerTable) -> Self {
        Self {
            names: PeerNames::default(),
            awaited: BTreeSet::new(),
            removed: BTreeMap::new(),
            placement: Placement::new(peers.iter().map(|(index, _)| index)),
            replacements: Replacements::default(),
            health: PeerHealthTable::default(),
            streams: GossipStreams::new(incarnation),
        }
    }

    /// Cancels the delayed close of a session that has ended.
    pub(in crate::daemon) fn forget_session(&mut self, id: SessionId) {
        self.removed.remove(&id);
        self.replacements.forget_session(id);
    }

    /// This daemon's Kubernetes node, if peers on that node must not hold the second copy of a write.
    fn excluded_node(&self, cx: &Context) -> Option<Name> {
        cx.hello.node.as_deref().filter(|node| self.placement.excludes(node)).map(Name::from)
    }

    /// Tells the gossip engine which peers may hold the second copy of a message.
    fn update_placement(&mut self, cx: &mut Context, now: Millis) {
        let rules = PlacementRules {
            // A peer's node is unknown until its HELLO, so at first the exclusion is uncertain. The engine applies it
            // as soon as it is possible, but announces it to the mesh only when it is certain.
            excludes_own_node: cx.hello.node.as_deref().is_some_and(|node| self.placement.may_exclude(node)),
            announced_node: self.excluded_node(cx),
            zone: cx.hello.zone.as_deref().map(Name::from),
            excludes_own_zone: cx.peers.exclude_own_zone,
        };
        cx.gossip.handle_placement(rules, now);
    }

    /// Turns a session into a peer session, if its HELLO and certificate match a configured peer. Without a match, a
    /// session that this daemon dialed is closed. `daemon` is None unless the other end has introduced itself as a
    /// daemon.
    pub(in crate::daemon) fn handle_peer_hello(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        daemon: Option<DaemonHello>,
        time: Time,
    ) {
        let Some(state) = cx.sessions.get(id) else { return };
        let dialed = state.dialed;
        // A process on the Unix socket has no certificate, and is never a peer.
        let Principal::Certificate(identity) = state.principal.clone() else { return };
        let Some(daemon) = daemon else {
            // An accepted session is then an ordinary client's, and stays open.
            if dialed.is_some() {
                cx.sessions.close(id, Some(Reason::Protocol)); // a peer must be a daemon
            }
            return;
        };
        if !daemon.has_valid_lengths() {
            return cx.sessions.close(id, Some(Reason::Protocol));
        }

        // A wrong address in the peers file can make a daemon dial itself.
        if daemon.incarnation == cx.hello.incarnation && identity == cx.identity {
            if let Some(peer) = dialed {
                let problem = PeerProblem::Unreachable("its address is this daemon's own".to_owned());
                self.health.note_problem(cx, peer, problem);
            }
            return cx.sessions.close(id, None);
        }
        let Some(index) = self.names.recognize(&cx.peers, &identity, &daemon.name, dialed) else {
            if dialed.is_some() {
                cx.sessions.close(id, Some(Reason::Auth)); // another identity than configured
            } else if let Some(state) = cx.sessions.get_mut(id) {
                // Keep the HELLO, because a later peers file may list this daemon.
                state.unknown_daemon = Some(daemon);
            }
            return;
        };
        if let Some(problem) = self.names.conflict(cx, index, &daemon.name, daemon.incarnation) {
            // Otherwise two aliases that have swapped their daemons would lock each other out.
            let was_known = self.names.forget(index);
            if was_known {
                cx.gossip.handle_peers(self.names.all(&cx.peers), time.now);
            }
            self.health.note_problem(cx, index, problem);
            return cx.sessions.close(id, None);
        }

        // The peer may have dialed earlier under this name, without being recognized. Match such sessions again.
        let is_new_name = self.names.learn(&cx.peers, index, &daemon.name, daemon.incarnation);
        if is_new_name {
            cx.gossip.handle_peers(self.names.all(&cx.peers), time.now);
            self.recognize_daemons(cx, time);
        }
        let duplicate = self.find_duplicate(cx, &identity, &daemon);
        if duplicate.is_some_and(|old| !replaces(cx, id, old, &identity, &daemon)) {
            return cx.sessions.close(id, None);
        }
        self.add_peer(cx, id, identity, daemon, index, time);
        if let Some(old) = duplicate {
            self.replacements.begin(cx, old, id, time.now);
        }
    }

    /// Reports a daemon that is refused for its version, if it is a configured peer.
    pub(in crate::daemon) fn note_too_old(&mut self, cx: &mut Context, id: SessionId, daemon: &DaemonHello) {
        let Some(state) = cx.sessions.get(id) else { return };
        let Principal::Certificate(identity) = &state.principal else { return };
        if let Some(peer) = self.names.recognize(&cx.peers, identity, &daemon.name, state.dialed) {
            self.health.note_problem(cx, peer, PeerProblem::TooOld);
        }
    }

    /// Registers a recognized peer's session as a link, and opens its gossip streams.
    fn add_peer(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        identity: SpiffeId,
        daemon: DaemonHello,
        index: PeerIndex,
        time: Time,
    ) {
        let name = daemon.name.as_str().into();
        let proximity = Proximity::between(&cx.hello, &daemon);
        let silence_timeout_ms = self.silence_timeout_ms(cx, id);
        let fresh_ms = fresh_ms(cx.sessions.get(id).and_then(|state| state.transport));
        let remote = Remote { daemon: daemon.incarnation, name, proximity, silence_timeout_ms, fresh_ms };
        let link = if self.has_free_link(cx, index) { cx.gossip.handle_link_up(remote, time.now) } else { None };
        let Some(link) = link else { return cx.sessions.close(id, Some(Reason::Quota)) };

        cx.sessions.add_link(link, id, cx.config.gossip.burst_frames, time.now);
        self.awaited.remove(&index);
        self.placement.handle_hello(index, daemon.node.as_deref());
        self.update_placement(cx, time.now);
        if let Some(state) = cx.sessions.get_mut(id) {
            state.protocol.ping_regularly(ping_interval_ms(fresh_ms), time.now);
            state.kind = SessionKind::Peer(PeerSession {
                identity,
                incarnation: daemon.incarnation,
                name: daemon.name,
                index: Some(index),
                link,
                proximity,
                streams: BTreeMap::new(),
                renew_at: None,
                sent_bytes: 0,
                received_bytes: 0,
            });
        }
        cx.sessions.schedule(id);
        cx.sessions.output(Output::PeerStatus { peer: index, connected: true });
        self.streams.open_gossip(cx, id);
    }

    /// How long a peer may send no frame before it counts as unreachable: half of the session's idle timeout.
    ///
    /// A peer also counts as unreachable when its link stops being [fresh](overlay_protocol::freshness), which is a fixed time
    /// after the last ping that it has answered. That comes first, unless the idle timeout is short.
    fn silence_timeout_ms(&self, cx: &Context, id: SessionId) -> u64 {
        cx.config.idle_timeout_ms(cx.sessions.get(id).and_then(|state| state.transport)) / 2
    }

    /// Applies changed idle timeouts to all links.
    pub(in crate::daemon) fn update_silence_timeouts(&mut self, cx: &mut Context) {
        let links: Vec<_> =
            cx.sessions.peers().map(|(id, _, peer)| (peer.link, self.silence_timeout_ms(cx, id))).collect();
        for (link, silence_timeout_ms) in links {
            cx.gossip.set_silence_timeout(link, silence_timeout_ms);
        }
    }

    /// The session with this process against which a new one has to compete.
    fn find_duplicate(&self, cx: &Context, identity: &SpiffeId, daemon: &DaemonHello) -> Option<SessionId> {
        let is_same = |peer: &PeerSession| peer.identity == *identity && peer.incarnation == daemon.incarnation;
        let stays = |id: SessionId| !cx.sessions.is_closing(id) && !self.replacements.is_replaced(cx, id);
        cx.sessions.peers().find(|(id, _, peer)| is_same(peer) && stays(*id)).map(|(id, ..)| id)
    }

    /// Whether a link is available for this peer. A link is reserved for each configured peer without a session, so
    /// that a daemon that connects many times can't lock the other peers out.
    fn has_free_link(&self, cx: &Context, index: PeerIndex) -> bool {
        let missing = cx.missing_peers();
        missing.contains(&index) || cx.sessions.link_count() + missing.len() < MAX_LINKS
    }

    /// Matches the sessions of unknown daemons against the peers again, with the HELLO that `handle_peer_hello` has
    /// kept. Called when the peers file or a peer's name has changed.
    fn recognize_daemons(&mut self, cx: &mut Context, time: Time) {
        let mut unknown = Vec::new();
        for (id, state) in cx.sessions.iter_mut() {
            if let Some(daemon) = state.unknown_daemon.take() {
                unknown.push((id, daemon));
            }
        }
        for (id, daemon) in unknown {
            if !cx.sessions.is_closing(id) {
                self.handle_peer_hello(cx, id, Some(daemon), time);
            }
        }
    }

    /// Keeps the sessions of removed peers that are in the peers file again.
    fn restore_removed_peers(&mut self, cx: &mut Context) {
        let removed: Vec<SessionId> = self.removed.keys().copied().collect();
        for id in removed {
            let Some(peer) = cx.sessions.get_mut(id).and_then(|state| state.peer_mut()) else { continue };
            if let Some(index) = self.names.recognize(&cx.peers, &peer.identity, &peer.name, None) {
                peer.index = Some(index);
                self.awaited.remove(&index);
                self.removed.remove(&id);
            }
        }
    }

    /// Closes the sessions of removed peers that have had time to drain. Called once a second.
    pub(in crate::daemon) fn close_removed_peers(&mut self, cx: &mut Context, now: Millis) {
        // When a mesh grows, a daemon may get new peers in place of old ones. It keeps the old sessions until all new
        // peers have connected.
        if !self.awaited.is_empty() {
            return;
        }
        self.removed.retain(|id, until| {
            let may_drain = *until > now;
            if !may_drain {
                cx.sessions.close(*id, None);
            }
            may_drain
        });
    }

    /// Removes the link of a closed session. Reports the peer as disconnected unless it has another session.
    pub(in crate::daemon) fn remove_peer(&mut self, cx: &mut Context, peer: &PeerSession) {
        cx.gossip.handle_link_down(peer.link, &mut cx.sessions);
        cx.values.handle_link_down(peer.link);
        // A peer without an index has left the peers file, so there is no entry to report on.
        let Some(index) = peer.index else { return };
        if !cx.sessions.peers().any(|(_, _, other)| other.index == Some(index)) {
            cx.sessions.output(Output::PeerStatus { peer: index, connected: false });
        }
    }

    /// Summarizes the peers for the object engine, which must know whether an object needs a second copy, and which
    /// peers may hold that copy.
    pub(in crate::daemon) fn object_peers(&self, cx: &Context) -> Peers {
        let doubt = cx.gossip.doubt().map(|doubt| doubt.cause);
        Peers {
            count: cx.peers.iter().count(),
            exclusions: Exclusions { own_node: self.excluded_node(cx).is_some(), ..cx.gossip.exclusions() },
            is_any_missing: cx.peers.iter().any(|(index, _)| !cx.is_peer_connected(index)),
            // The first two causes hide a partition.
            may_be_partitioned: matches!(doubt, Some(Cause::Starting | Cause::Isolated | Cause::Partition)),
        }
    }

    /// Switches to a new peers file. [`crate::daemon::Daemon::handle_peers`] lists the effects on open sessions.
    pub(in crate::daemon) fn replace_peers(&mut self, cx: &mut Context, table: PeerTable, time: Time) {
        let old = std::mem::replace(&mut cx.peers, table);

        // An index may now stand for another peer, so forget the state of every entry that has changed.
        let is_same = |index: PeerIndex| old.get(index).is_some() && old.get(index) == cx.peers.get(index);
        self.health.handle_peers(is_same);
        self.names.handle_peers(&cx.peers, is_same);
        self.placement.retain(is_same);

        // Await the added peers, in addition to the peers that are still awaited from earlier changes.
        let is_known = |peer: &Peer| old.iter().any(|(_, known)| known.name == peer.name);
        let added = cx.peers.iter().filter(|(_, peer)| !is_known(peer)).map(|(index, _)| index);
        self.awaited = added.chain(self.awaited.iter().copied().filter(|index| is_same(*index))).collect();
        cx.gossip.handle_peers(self.names.all(&cx.peers), time.now);
        cx.gossip.handle_newcomers(&cx.peers.newcomers, time.now);
        self.update_placement(cx, time.now);

        self.detach_changed_peers(cx, &old, time.now);
        self.restore_removed_peers(cx);
        self.close_conflicting_aliases(cx);
        self.recognize_daemons(cx, time);
    }

    /// Closes the sessions under an alias whose true name the new peers file gives to another entry.
    fn close_conflicting_aliases(&mut self, cx: &mut Context) {
        let mut conflicts = Vec::new();
        for (id, _, peer) in cx.sessions.peers() {
            let Some(index) = peer.index else { continue };
            if let Some(problem) = self.names.conflict(cx, index, &peer.name, peer.incarnation) {
                conflicts.push((id, index, problem));
            }
        }
        for (id, index, problem) in conflicts {
            cx.sessions.close(id, None);
            self.health.note_problem(cx, index, problem);
        }
    }

    /// Detaches each session from its peer index, if the name or identity at that index differs from `old`.
    ///
    /// If the old name is still configured, its entry now describes another daemon, so the session is closed now.
    /// Otherwise the peer was removed, and its session stays open for as long as a drain may take.
    fn detach_changed_peers(&mut self, cx: &mut Context, old: &PeerTable, now: Millis) {
        let drain = &cx.config.drain;
        let linger_ms = drain.delay_ms.saturating_add(drain.timeout_ms).max(MIN_LINGER_MS);
        let until = now.after(linger_ms);
        let mut replaced = Vec::new();
        for (id, state) in cx.sessions.iter_mut() {
            // A dialed session is no peer session until its HELLO is answered, but belongs to an entry already.
            let Some(index) = state.peer().and_then(|peer| peer.index).or(state.dialed) else { continue };
            let name_and_identity = |peer: &Peer| (peer.name.clone(), peer.identity.clone());
            let before = old.get(index).map(name_and_identity);
            if before == cx.peers.get(index).map(name_and_identity) {
                continue;
            }
            state.dialed = None;
            if let Some(peer) = state.peer_mut() {
                peer.index = None;
            }
            let is_configured = |name: &String| cx.peers.iter().any(|(_, peer)| peer.name == *name);
            if before.is_some_and(|(name, _)| is_configured(&name)) {
                replaced.push(id);
            } else {
                self.removed.insert(id, until);
            }
        }
        for id in replaced {
            cx.sessions.close(id, None);
        }
    }
}

/// Whether the session `new` replaces `old`, which leads to the same daemon.
///
/// Both ends must make the same choice. If each daemon dialed, the daemon with the lower (identity, incarnation) keeps
/// the session that it dialed. If one daemon dialed twice, the newer session is kept.
fn replaces(cx: &Context, new: SessionId, old: SessionId, identity: &SpiffeId, daemon: &DaemonHello) -> bool {
    let role = |id| cx.sessions.get(id).map(|state| state.protocol.role());
    let is_lower = (&cx.identity, cx.hello.incarnation) < (identity, daemon.incarnation);
    let kept_role = if is_lower { Role::Dialer } else { Role::Acceptor };
    role(new) == role(old) || role(new) == Some(kept_role)
}
