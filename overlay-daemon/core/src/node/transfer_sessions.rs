//! The sessions that carry objects between peers. They aren't those of gossip, so that no message waits behind a piece.
//!
//! A mesh has none until it first deals with an object. From then on each pair of peers has one for as long as it has
//! a session for gossip. The side that dialed that one dials this one too, since the other may not be able to.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::context::Context;
use super::events::{Output, SessionId};
use super::peer_problem::NOT_A_PEER;
use super::session_state::{SessionKind, StreamKind};
use crate::control::{Operation, json};
use crate::frame::{AppProto, Frame};
use crate::gossip::LinkOutboxes;
use crate::identity::{Incarnation, TenantId};
use crate::outbox::{Source, TrafficClass};
use crate::record::{OBJECTS_SINCE, Record};
use crate::session::Role;
use crate::status::{Rejection, Status};

/// The sessions for transfers, by the process at their other end.
#[derive(Debug, Default)]
pub(super) struct TransferSessions {
    sessions: BTreeMap<Incarnation, SessionId>,
    is_wanted: bool,
    is_due: bool,
}

impl TransferSessions {
    /// This daemon or a peer deals with objects.
    pub(super) fn want(&mut self) {
        self.is_due |= !std::mem::replace(&mut self.is_wanted, true);
    }

    /// A session or stream may be missing, or left over.
    pub(super) fn check_soon(&mut self) {
        self.is_due = self.is_wanted;
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn remove(&mut self, id: SessionId) {
        self.sessions.retain(|_, session| *session != id);
        self.check_soon();
    }

    pub(super) fn daemon(&self, id: SessionId) -> Option<Incarnation> {
        self.sessions.iter().find(|(_, session)| **session == id).map(|(daemon, _)| *daemon)
    }

    /// Opens the sessions and streams that are missing, and closes those with daemons that are no peers any more.
    pub(super) fn maintain_transfers(&mut self, cx: &mut Context, token: &Bytes) {
        if !std::mem::take(&mut self.is_due) {
            return;
        }
        for (daemon, id) in self.sessions.clone() {
            match self.gossip_session(cx, id, daemon) {
                Some(gossip) => self.open_links(cx, id, gossip, token),
                None => cx.sessions.close(id, None),
            }
        }
        let lacking = cx.sessions.peers().filter_map(|(_, state, peer)| {
            let lacks = peer.records >= OBJECTS_SINCE && !self.sessions.contains_key(&peer.incarnation);
            lacks.then_some((state.dialed, peer.link, *peer.streams.keys().next()?))
        });
        for (dialed, link, tenant) in lacking.filter(|_| !cx.is_draining).collect::<Vec<_>>() {
            if let Some(peer) = dialed {
                cx.sessions.output(Output::DialTransfers(peer));
            } else {
                cx.sessions.send(link, tenant, TrafficClass::Control, Source::Local, Record::DialTransfers.encode());
            }
        }
    }

    /// The session for gossip with a process, if session `id` has the same identity.
    fn gossip_session(&self, cx: &Context, id: SessionId, daemon: Incarnation) -> Option<SessionId> {
        let principal = &cx.sessions.get(id)?.principal;
        let mut peers = cx.sessions.peers().filter(|(other, ..)| *other != id && !cx.sessions.is_closing(*other));
        peers.find(|(_, state, peer)| peer.incarnation == daemon && state.principal == *principal).map(|(id, ..)| id)
    }

    /// The name of the peer at the other end of a session for transfers.
    pub(super) fn transfer_peer<'a>(&self, cx: &'a Context, id: SessionId) -> Option<&'a str> {
        let gossip = self.gossip_session(cx, id, self.daemon(id)?)?;
        Some(&cx.sessions.get(gossip)?.peer()?.name)
    }

    /// Makes a session the one for transfers with a peer. Of two, the same one stays as for gossip.
    pub(super) fn attach_transfers(&mut self, cx: &mut Context, id: SessionId, daemon: Incarnation) -> bool {
        let other = self.sessions.get(&daemon).copied().filter(|other| *other != id);
        let role = |id| cx.sessions.get(id).map(|state| state.protocol.role());
        let kept_role = if cx.hello.incarnation < daemon { Role::Dialer } else { Role::Acceptor };
        let stays = other.is_none_or(|other| role(id) == role(other) || role(id) == Some(kept_role));
        let is_free = self.daemon(id).is_none_or(|attached| attached == daemon);
        let may_attach = stays && is_free && self.gossip_session(cx, id, daemon).is_some();
        let Some(state) = cx.sessions.get_mut(id).filter(|state| may_attach && state.peer().is_none()) else {
            return false;
        };
        state.kind = SessionKind::Transfers;
        state.protocol.expect_pongs();
        cx.sessions.schedule(id);
        other.into_iter().for_each(|other| cx.sessions.close(other, None));
        self.sessions.insert(daemon, id);
        self.check_soon();
        true
    }

    /// A peer opens the link of a tenant.
    pub(super) fn accept_link(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        daemon: Incarnation,
        tenant: TenantId,
    ) -> Result<(), Rejection> {
        if self.linked_tenants(cx, id).contains(&tenant) {
            return Err(Rejection::new(Status::BadRequest, "the session has a stream of this tenant already"));
        }
        if self.attach_transfers(cx, id, daemon) { Ok(()) } else { Err(NOT_A_PEER) }
    }

    fn linked_tenants(&self, cx: &Context, id: SessionId) -> Vec<TenantId> {
        cx.sessions.get(id).iter().flat_map(|state| state.protocol.streams()).map(|(_, stream)| stream.tenant).collect()
    }

    /// As the dialer, keeps a link for each tenant that the peer's own token allows, as its gossip shows.
    fn open_links(&mut self, cx: &mut Context, id: SessionId, gossip: SessionId, token: &Bytes) {
        let linked = self.linked_tenants(cx, id);
        let mut allowed = cx.config.overlay.tenants.clone();
        allowed.retain(|tenant| cx.accepts_gossip(gossip, *tenant));
        let Some(state) = cx.sessions.open_mut(id).filter(|state| state.protocol.role() == Role::Dialer) else {
            return;
        };
        if linked.iter().any(|tenant| !allowed.contains(tenant)) {
            return cx.sessions.close(id, None);
        }
        let payload = json(&Operation::Transfer { incarnation: cx.hello.incarnation });
        let open = |tenant| {
            state.protocol.open_stream(AppProto::OBJECTS, tenant, token.clone(), payload.clone(), StreamKind::Objects)
        };
        let starts: Vec<Frame> =
            allowed.into_iter().filter(|tenant| !linked.contains(tenant)).filter_map(open).collect();
        starts.into_iter().for_each(|start| cx.sessions.push_last(id, start));
    }
}
