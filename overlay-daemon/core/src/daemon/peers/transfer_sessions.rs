//! Maintains the *transfer sessions*, which carry objects between peers.
//!
//! On the gossip session, messages would queue behind the pieces of a large object. So each pair of peers uses a second
//! session for objects. It has one peer stream for each tenant.
//!
//! A mesh opens no transfer sessions until it first handles an object. From then on, each gossip session has a transfer
//! session beside it. The same daemon dials both, because the network may allow only that direction. For example, if
//! `m-0` dialed `m-1` and `m-1` gets an object, then `m-1` sends [`Record::DialTransfers`] to make `m-0` dial again.
//!
//! A transfer session is set up in three steps:
//!
//! 1. The dialer sends HELLO, without introducing itself as a daemon. So the acceptor takes it for a client at first.
//! 2. The answer names the acceptor's incarnation, by which the dialer finds the peer: `attach_transfers`.
//! 3. The dialer opens each peer stream with a START frame that has its token and its own incarnation:
//!    `open_peer_streams`. The acceptor now finds the peer too: `accept_peer_stream`.

use std::collections::BTreeMap;

use bytes::Bytes;
use overlay_protocol::control::{Operation, json};
use overlay_protocol::frame::{AppProto, Frame};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::Record;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::Role;
use overlay_protocol::status::Status;

use crate::daemon::model::events::{Output, SessionId};
use crate::daemon::model::peer_problem::NOT_A_PEER;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::{SessionKind, StreamKind};
use crate::gossip::LinkOutboxes;
use crate::outbox::{Source, TrafficClass};

#[derive(Debug, Default)]
pub(in crate::daemon) struct TransferSessions {
    /// The session with each peer.
    sessions: BTreeMap<Incarnation, SessionId>,
    /// Whether objects are in use. This is never reset.
    is_enabled: bool,
    /// Whether [`Self::maintain_transfers`] has to run. While this is set, the `Daemon`'s timeout is due at once.
    is_due: bool,
}

impl TransferSessions {
    /// Enables transfer sessions, because this daemon or a peer handles objects.
    pub(in crate::daemon) fn enable(&mut self) {
        if !self.is_enabled {
            self.is_enabled = true;
            self.is_due = true;
        }
    }

    /// Schedules [`Self::maintain_transfers`], because a session or peer stream may be missing or obsolete. The `Daemon`
    /// calls this once a second, and when a gossip stream is accepted or answered. Does nothing until objects are in
    /// use.
    pub(in crate::daemon) fn check_soon(&mut self) {
        self.is_due = self.is_enabled;
    }

    pub(in crate::daemon) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Forgets a closed session, and schedules the check that replaces it. `id` need not be a transfer session.
    pub(in crate::daemon) fn remove(&mut self, id: SessionId) {
        self.sessions.retain(|_, session| *session != id);
        self.check_soon();
    }

    /// The peer at the other end of a transfer session.
    pub(in crate::daemon) fn daemon(&self, id: SessionId) -> Option<Incarnation> {
        self.sessions.iter().find(|(_, session)| **session == id).map(|(daemon, _)| *daemon)
    }

    /// Opens missing sessions and peer streams, and closes the transfer sessions whose gossip session is gone. A daemon
    /// that is shutting down asks for no new sessions. `token` is this daemon's token for peers, which it presents on
    /// each peer stream that it opens.
    pub(in crate::daemon) fn maintain_transfers(&mut self, cx: &mut Context, token: &Bytes) {
        if !self.is_due {
            return;
        }
        self.is_due = false;
        for (daemon, id) in self.sessions.clone() {
            match self.gossip_session(cx, id, daemon) {
                Some(gossip) => self.open_peer_streams(cx, id, gossip, token),
                None => cx.sessions.close(id, None),
            }
        }
        if !cx.is_draining {
            self.request_missing_sessions(cx);
        }
    }

    /// Dials each peer that lacks a transfer session, or asks that peer to dial.
    fn request_missing_sessions(&self, cx: &mut Context) {
        let mut missing = Vec::new();
        for (_, state, peer) in cx.sessions.peers() {
            let needs_session = !self.sessions.contains_key(&peer.incarnation);
            // The gossip stream of any tenant can carry the request. A peer without one waits for a later check.
            if needs_session && let Some(&tenant) = peer.streams.keys().next() {
                missing.push((state.dialed, peer.link, tenant));
            }
        }
        for (dialed, link, tenant) in missing {
            if let Some(peer) = dialed {
                cx.sessions.output(Output::DialTransfers(peer));
            } else {
                cx.sessions.send(link, tenant, TrafficClass::Control, Source::Local, Record::DialTransfers.encode());
            }
        }
    }

    /// Finds the gossip session with `daemon`. That session must have the same principal, the authenticated identity,
    /// as session `id`, because anyone could claim an incarnation. While a session is being replaced, the new one may
    /// not have its streams yet, so the one with more tenants counts.
    fn gossip_session(&self, cx: &Context, id: SessionId, daemon: Incarnation) -> Option<SessionId> {
        let principal = &cx.sessions.get(id)?.principal;
        let peers = cx.sessions.peers().filter(|(other, ..)| *other != id && !cx.sessions.is_closing(*other));
        let sessions = peers.filter(|(_, state, peer)| peer.incarnation == daemon && state.principal == *principal);
        let tenants = |id| cx.config.overlay.tenants.iter().filter(|tenant| cx.accepts_gossip(id, **tenant)).count();
        sessions.map(|(id, ..)| id).max_by_key(|id| tenants(*id))
    }

    /// The name of the peer at the other end of a transfer session, for the `Daemon`'s report of its sessions.
    pub(in crate::daemon) fn transfer_peer<'a>(&self, cx: &'a Context, id: SessionId) -> Option<&'a str> {
        let gossip = self.gossip_session(cx, id, self.daemon(id)?)?;
        Some(&cx.sessions.get(gossip)?.peer()?.name)
    }

    /// Makes `id` the transfer session with a peer. Returns false if that is not allowed, or if another session is
    /// kept. The dialer calls this when its HELLO is answered, and the acceptor for each peer stream.
    pub(in crate::daemon) fn attach_transfers(&mut self, cx: &mut Context, id: SessionId, daemon: Incarnation) -> bool {
        // Both ends must keep the same of two sessions. If each daemon dialed, the lower incarnation keeps the session
        // that it dialed. If one daemon dialed twice, the newer session is kept.
        let other = self.sessions.get(&daemon).copied().filter(|other| *other != id);
        let role = |id| cx.sessions.get(id).map(|state| state.protocol.role());
        let kept_role = if cx.hello.incarnation < daemon { Role::Dialer } else { Role::Acceptor };
        let stays = other.is_none_or(|other| role(id) == role(other) || role(id) == Some(kept_role));

        // A transfer session belongs to a single connected peer, and is not a gossip session itself.
        let is_free = self.daemon(id).is_none_or(|attached| attached == daemon);
        let may_attach = stays && is_free && self.gossip_session(cx, id, daemon).is_some();
        let Some(state) = cx.sessions.get_mut(id) else { return false };
        if !may_attach || state.peer().is_some() {
            return false;
        }

        state.kind = SessionKind::Transfers;
        // An accepted session has counted as a client so far, and a silent client is not pinged. A silent peer is.
        state.protocol.expect_pongs();
        cx.sessions.schedule(id);
        if let Some(other) = other {
            cx.sessions.close(other, None);
        }
        self.sessions.insert(daemon, id);
        self.check_soon();
        true
    }

    /// Accepts a peer's stream for a tenant. The first peer stream turns an accepted session into a transfer session.
    pub(in crate::daemon) fn accept_peer_stream(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        daemon: Incarnation,
        tenant: TenantId,
    ) -> Result<(), Rejection> {
        if self.tenants_with_stream(cx, id).contains(&tenant) {
            return Err(Rejection::new(Status::BadRequest, "the session has a stream of this tenant already"));
        }
        if self.attach_transfers(cx, id, daemon) { Ok(()) } else { Err(NOT_A_PEER) }
    }

    /// The tenants that have a peer stream on this session.
    fn tenants_with_stream(&self, cx: &Context, id: SessionId) -> Vec<TenantId> {
        cx.sessions.get(id).iter().flat_map(|state| state.protocol.streams()).map(|(_, stream)| stream.tenant).collect()
    }

    /// Opens the missing peer streams of a transfer session that this daemon dialed.
    fn open_peer_streams(&mut self, cx: &mut Context, id: SessionId, gossip: SessionId, token: &Bytes) {
        let with_stream = self.tenants_with_stream(cx, id);

        // The peer presents no token on this session. Its gossip streams show which tenants its token allows.
        let mut allowed = cx.config.overlay.tenants.clone();
        allowed.retain(|tenant| cx.accepts_gossip(gossip, *tenant));
        // Only the dialer opens peer streams.
        let Some(state) = cx.sessions.open_mut(id).filter(|state| state.protocol.role() == Role::Dialer) else {
            return;
        };

        // The peer has lost its permission for a tenant. The next session will have only the allowed peer streams.
        if with_stream.iter().any(|tenant| !allowed.contains(tenant)) {
            return cx.sessions.close(id, None);
        }
        let payload = json(&Operation::Transfer { incarnation: cx.hello.incarnation });
        let mut starts: Vec<Frame> = Vec::new();
        for tenant in allowed.into_iter().filter(|tenant| !with_stream.contains(tenant)) {
            let kind = StreamKind::Objects;
            let start = state.protocol.open_stream(AppProto::OBJECTS, tenant, token.clone(), payload.clone(), kind);
            starts.extend(start);
        }
        // `push_last` queues a frame even if the outbox is full. There is at most one START for each tenant.
        for start in starts {
            cx.sessions.push_last(id, start);
        }
    }
}
