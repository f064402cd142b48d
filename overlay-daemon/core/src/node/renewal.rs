//! Streams that go on with another token, without a break: a START names the old stream, and everything
//! of that moves to the new number. Nothing that was accepted or queued is lost or repeated.

use bytes::Bytes;

use super::admission::STOPPING;
use super::peering::wait_ms;
use super::{Node, SessionId, StreamKind};
use crate::backoff::{INITIAL_DELAY_MS, MAX_DELAY_MS};
use crate::control::{Operation, json};
use crate::frame::{AppProto, Flags, Frame};
use crate::grant::{Action, Grant, PeerTokens};
use crate::identity::{TenantId, TopicFilter};
use crate::session::State;
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};

impl Node {
    /// Replaces this daemon's tokens for its peers. Open gossip streams are renewed with it, and rejected ones opened.
    pub fn handle_token(&mut self, tokens: impl Into<PeerTokens>) {
        if self.peering.set_token(tokens.into()) {
            for id in self.sessions.linked() {
                self.retry_gossip(id);
                self.renew_gossip(id);
            }
        }
    }

    /// Renews the stream `old` of another side with the token of `start`.
    ///
    /// # Errors
    /// The stream stays as it is.
    pub(super) fn renew_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        old: u64,
        grant: &Grant,
        time: Time,
    ) -> Result<(), Rejection> {
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "a renewal must not have END"));
        }
        if self.load.draining {
            return Err(STOPPING); // the stream is about to end under its old number
        }
        let Some(state) = self.sessions.get_mut(id) else { return Ok(()) };
        let stream = state.protocol.stream_mut(old).filter(|stream| !stream.opened_here);
        let stream = stream.ok_or(Rejection::new(Status::NotFound, "the stream to renew is not open"))?;
        let tenant = stream.tenant;
        if (stream.app, tenant) != (start.app, start.tenant) {
            return Err(Rejection::new(Status::BadRequest, "a stream keeps its START's app_proto_id and tenant_id"));
        }
        match &mut stream.kind {
            StreamKind::Publish { topic, validity, .. } => {
                grant.permit(Action::Publish(&TopicFilter::from(&*topic)), tenant)?;
                *validity = grant.validity();
            }
            StreamKind::Subscribe(subscription) => {
                let topics = subscription.topics();
                topics.iter().try_for_each(|topic| grant.permit(Action::Subscribe(topic), tenant))?;
                self.subscriptions.topics.remove(tenant, topics, (id, old));
                self.subscriptions.topics.add(tenant, topics, (id, start.corr_id));
            }
            StreamKind::GossipIn => grant.permit(Action::Gossip, tenant)?,
            StreamKind::Objects | StreamKind::GossipOut { .. } => {
                return Err(Rejection::new(Status::NotFound, "the stream to renew is not open"));
            }
        }
        self.answer_version1(id, old);
        let Some(state) = self.sessions.get_mut(id) else { return Ok(()) };
        state.protocol.move_stream(old, start.corr_id);
        self.sessions.relabel(id, old, start.corr_id);
        self.tokens.remove(id, old);
        self.tokens.insert(id, start.corr_id, grant.expiry(), time);
        self.sessions.push(id, Frame::response(start, 200, false, Bytes::new()));
        self.sessions.push(id, Frame { corr_id: old, ..Frame::response(start, 200, true, Bytes::new()) });
        Ok(())
    }

    /// Renews this daemon's gossip streams to a peer that have an older token. From the START on,
    /// everything that is queued or sent belongs to the new stream.
    pub(super) fn renew_gossip(&mut self, id: SessionId) {
        let (tokens, token_generation) = self.peering.tokens();
        // In Backoff no stream is opened. The end of the delay calls this again.
        let active = self.sessions.open_mut(id).filter(|state| state.protocol.state() == State::Active);
        let Some(peer) = active.and_then(|state| state.peer()).filter(|peer| peer.renew_at.is_none()) else { return };
        let token = tokens.for_records(peer.records);
        let accepted: Vec<(TenantId, u64)> = peer.streams.iter().map(|(tenant, corr_id)| (*tenant, *corr_id)).collect();
        for (tenant, old) in accepted {
            let Some(state) = self.sessions.get_mut(id) else { return };
            // A renewal that isn't answered yet calls this again when it is.
            let is_outdated = matches!(
                state.protocol.stream(old).map(|stream| &stream.kind),
                Some(StreamKind::GossipOut { token_generation: used, renews: None }) if *used != token_generation
            );
            if !is_outdated {
                continue;
            }
            let payload = json(&Operation::Renew { stream: old });
            let kind = StreamKind::GossipOut { token_generation, renews: Some(old) };
            let start = state.protocol.open_stream(AppProto::GOSSIP, tenant, token.clone(), payload, kind);
            let Some(start) = start else { return self.sessions.close_when_sent(id) };
            if let Some(peer) = state.peer_mut() {
                peer.streams.insert(tenant, start.corr_id);
            }
            self.sessions.push_renewal(id, old, start);
        }
    }

    /// A peer accepted a renewal. The END of the old stream follows.
    pub(super) fn handle_renewal_accepted(&mut self, id: SessionId, corr_id: u64) {
        let Some(state) = self.sessions.get_mut(id) else { return };
        state.limits.handle_success();
        let stream = state.protocol.stream_mut(corr_id);
        if let Some(StreamKind::GossipOut { renews, .. }) = stream.map(|stream| &mut stream.kind) {
            *renews = None;
        }
        self.handle_gossip_accepted(id);
        self.renew_gossip(id); // the token may have changed again
    }

    /// A peer rejected a renewal: the old stream goes on. What was sent on the new one was dropped, so
    /// every message is announced again.
    pub(super) fn handle_renewal_rejected(&mut self, id: SessionId, rejection: &Frame, old: u64, time: Time) {
        self.sessions.relabel(id, rejection.corr_id, old);
        self.note_rejection(id, rejection);
        let Some(state) = self.sessions.get_mut(id) else { return };
        state.protocol.close_stream(rejection.corr_id);
        let is_open = state.protocol.stream(old).is_some();
        let Some(peer) = state.peer_mut() else { return };
        if is_open {
            peer.streams.insert(rejection.tenant, old);
            peer.renew_at = Some(time.now.after(wait_ms(rejection).clamp(INITIAL_DELAY_MS, MAX_DELAY_MS)));
            self.engine.handle_tenant_up(peer.link, rejection.tenant, time.now);
        } else {
            // The old stream ended meanwhile: open another one.
            peer.streams.remove(&rejection.tenant);
            self.back_off(id, wait_ms(rejection), time.now);
        }
    }

    /// Repeats renewals that were rejected and have waited.
    pub(super) fn retry_renewals(&mut self, now: Millis) {
        for id in self.sessions.linked() {
            let peer = self.sessions.get_mut(id).and_then(|state| state.peer_mut());
            if let Some(peer) = peer.filter(|peer| peer.renew_at.is_some_and(|at| at <= now)) {
                peer.renew_at = None;
                self.renew_gossip(id);
            }
        }
    }
}
