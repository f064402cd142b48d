//! This daemon's outbound gossip streams: one for each peer and tenant.
//!
//! To open a stream, the daemon sends a START with its token. The peer accepts with code 200, or rejects with an error
//! code. After an acceptance, `peer.streams` maps the tenant to that stream, and the gossip and value engines send on
//! it.
//!
//! A stream ends when its token expires, but gossip must not pause then. So when the daemon gets a new token, it renews
//! each stream. For example, to renew stream 3, it sends a START for stream 5 with the new token, and continues on
//! stream 5 at once. If the peer accepts, the peer ends stream 3. If the peer rejects the token, the daemon returns to
//! stream 3 and retries later.
//!
//! If a peer rejects a stream that is not a renewal, the session enters [`State::Backoff`], in which it opens no
//! streams.

use bytes::Bytes;
use overlay_protocol::backoff::{INITIAL_DELAY_MS, Jitter, MAX_DELAY_MS};
use overlay_protocol::control::{Operation, json, parse};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::grant::PeerToken;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::session::State;
use overlay_protocol::status::{ErrorBody, Reason, Status};
use overlay_protocol::time::{Millis, Time};

use super::peer_health::PeerHealthTable;
use crate::daemon::model::events::SessionId;
use crate::daemon::model::peer_problem::{PeerProblem, is_foreign_tenant};
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::StreamKind;

/// Milliseconds before a gossip stream is opened again after a rejection that isn't temporary. The peer
/// may not have the keys of a new token yet.
const REJECTED_BACKOFF_MS: u64 = 10_000;
/// Milliseconds for which no stream is opened at a peer while this daemon sheds writes.
const SHEDDING_BACKOFF_MS: u64 = 1_000;

/// The minimum delay before a retry, after a peer has sent this rejection.
fn retry_delay_ms(rejection: &Frame) -> u64 {
    let temporary = Status::ALL.iter().any(|status| status.retryable() && status.code() == rejection.code);
    if !temporary {
        return REJECTED_BACKOFF_MS;
    }
    parse::<ErrorBody>(&rejection.payload).and_then(|body| body.retry_after_ms).unwrap_or(0)
}

/// Tells the gossip and value engines that a peer now accepts a tenant's records, and may have missed earlier ones.
fn tenant_up(cx: &mut Context, id: SessionId, tenant: TenantId, time: Time) {
    let Some(peer) = cx.sessions.get(id).and_then(|state| state.peer()) else { return };
    cx.gossip.handle_tenant_up(peer.link, tenant, time.now);
    cx.values.handle_stream_up(peer.link, tenant, time);
}

/// Opens and renews the streams. The streams themselves are stored in their sessions.
#[derive(Debug)]
pub(in crate::daemon) struct GossipStreams {
    /// The capability token that this daemon presents to its peers.
    token: PeerToken,
    /// Incremented whenever `token` changes. A stream of an older generation needs renewal.
    generation: u64,
    jitter: Jitter,
}

impl GossipStreams {
    pub(in crate::daemon) fn new(incarnation: Incarnation) -> Self {
        Self { token: PeerToken::default(), generation: 0, jitter: Jitter::new(incarnation.0) }
    }

    /// The token for gossip. The separate sessions that carry objects between peers present it too.
    pub(in crate::daemon) fn token(&self) -> &Bytes {
        &self.token.0
    }

    /// Backs off for at least `asked_ms` after a peer has rejected a stream. After too many rejections in a row, the
    /// session is closed instead, and is dialed again.
    fn back_off(&mut self, cx: &mut Context, id: SessionId, asked_ms: u64, now: Millis) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        match state.limits.handle_rejection(state.protocol.state(), asked_ms, now, &mut self.jitter) {
            Some(delay_ms) => {
                state.protocol.back_off(delay_ms, now);
                cx.sessions.schedule(id);
            }
            None => {
                cx.sessions.count_rejection(Reason::Timeout);
                cx.sessions.close_when_sent(id);
            }
        }
    }

    /// While this daemon sheds writes, puts all peer sessions into a backoff so that they open no streams (I-6). Open
    /// streams continue. The `Daemon` calls this at each tick, which extends the backoff for as long as the overload lasts.
    pub(in crate::daemon) fn back_off_under_pressure(&mut self, cx: &mut Context, now: Millis) {
        if !cx.shedding.is_on() {
            return;
        }
        for id in cx.sessions.linked() {
            let delay_ms = SHEDDING_BACKOFF_MS + self.jitter.below(SHEDDING_BACKOFF_MS);
            if let Some(state) = cx.sessions.get_mut(id) {
                state.protocol.back_off(delay_ms, now);
            }
            cx.sessions.schedule(id);
        }
    }

    /// Opens the gossip streams that a peer's session lacks, one for each tenant. Called when the session becomes
    /// active, and when a backoff ends.
    pub(in crate::daemon) fn open_gossip(&mut self, cx: &mut Context, id: SessionId) {
        let token_generation = self.generation;
        for tenant in cx.config.overlay.tenants.clone() {
            // No stream is opened during a backoff. This method is called again when the backoff ends.
            let active = cx.sessions.get_mut(id).filter(|state| state.protocol.state() == State::Active);
            let Some(state) = active else { return };
            let Some(peer) = state.peer() else { return };
            let is_open = state
                .protocol
                .streams()
                .any(|(_, stream)| stream.tenant == tenant && matches!(stream.kind, StreamKind::GossipOut { .. }));
            // `peer.streams` has the stream that each tenant uses. `is_open` also covers an unanswered first START.
            if is_open || peer.streams.contains_key(&tenant) {
                continue;
            }
            let token = self.token.0.clone();
            let kind = StreamKind::GossipOut { token_generation, renews: None };
            let payload = json(&Operation::Gossip {});
            match state.protocol.open_stream(AppProto::GOSSIP, tenant, token, payload, kind) {
                Some(start) => cx.sessions.push(id, start),
                // The session has used all its stream ids. Only a new session has fresh ones.
                None => return cx.sessions.close_when_sent(id),
            }
        }
    }

    /// Handles a peer's response on an outbound gossip stream.
    pub(in crate::daemon) fn handle_gossip_response(
        &mut self,
        cx: &mut Context,
        health: &mut PeerHealthTable,
        id: SessionId,
        response: &Frame,
        time: Time,
    ) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        let corr_id = response.corr_id;
        let tenant = response.tenant;
        let renews = state.protocol.stream(corr_id).and_then(|stream| match stream.kind {
            StreamKind::GossipOut { renews, .. } => renews,
            _ => None,
        });
        let is_current = state.peer().is_some_and(|peer| peer.streams.get(&tenant) == Some(&corr_id));
        let has_end = response.flags.has(Flags::END);
        let is_accepted = response.code == 200 && !has_end;

        if let Some(old) = renews {
            if is_accepted {
                self.handle_renewal_accepted(cx, health, id, corr_id);
            } else {
                self.handle_renewal_rejected(cx, health, id, response, old, time);
            }
            return;
        }

        // After accepting a renewal, the peer ends the old stream with code 200. That is no rejection.
        let ends_renewed_stream = response.code == 200 && has_end && !is_current;
        // A response without END leaves the stream open. An error on the current stream then concerns only one record,
        // for example. Gossip expects no answers, so such a response is ignored. An error on a stream that is not
        // current, or any other END, counts as a rejection of the stream.
        let stream_continues = !has_end && (is_current || response.code < Status::BadRequest.code());
        if is_accepted {
            self.handle_stream_accepted(cx, health, id, response, time);
        } else if ends_renewed_stream {
            state.protocol.close_stream(corr_id);
        } else if !stream_continues {
            self.handle_stream_rejected(cx, health, id, response, time);
        }
    }

    /// Starts to gossip on a new stream that the peer has accepted.
    fn handle_stream_accepted(
        &mut self,
        cx: &mut Context,
        health: &mut PeerHealthTable,
        id: SessionId,
        response: &Frame,
        time: Time,
    ) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        state.limits.handle_success();
        let Some(peer) = state.peer_mut() else { return };
        let previous = peer.streams.insert(response.tenant, response.corr_id);
        // If the tenant already had a stream in use, the engines are sending, and need not start again.
        if previous.is_none() {
            tenant_up(cx, id, response.tenant, time);
            self.renew_gossip(cx, id); // the token may have changed since the START
            health.handle_gossip_accepted(cx, id);
        }
    }

    /// Closes a stream that the peer has rejected or ended, and backs off.
    fn handle_stream_rejected(
        &mut self,
        cx: &mut Context,
        health: &mut PeerHealthTable,
        id: SessionId,
        rejection: &Frame,
        time: Time,
    ) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        let tenant = rejection.tenant;
        state.protocol.close_stream(rejection.corr_id);
        if let Some(peer) = state.peer_mut() {
            if peer.streams.get(&tenant) == Some(&rejection.corr_id) {
                peer.streams.remove(&tenant);
            }
            // The peer does not carry this tenant, so the engine must not count on it to confirm the tenant's messages.
            if is_foreign_tenant(rejection) {
                cx.gossip.handle_tenant_refused(peer.link, tenant, time.now);
            }
        }
        self.back_off(cx, id, retry_delay_ms(rejection), time.now);
        self.note_rejection(cx, health, id, rejection);
    }

    /// Records a peer's rejection of a gossip stream in `health`, which reports the problems with each peer.
    fn note_rejection(&mut self, cx: &mut Context, health: &mut PeerHealthTable, id: SessionId, rejection: &Frame) {
        if let Some(peer) = cx.peer_of(id) {
            health.note_problem(cx, peer, PeerProblem::of_stream(rejection));
        }
    }

    /// Ends a backoff early and reopens the rejected streams. Called when the peer is likely to accept them now: this
    /// daemon has a new token, or the peer has opened a stream of its own, and so lists this daemon.
    pub(in crate::daemon) fn retry_gossip(&mut self, cx: &mut Context, id: SessionId) {
        // The backoff from `back_off_under_pressure` must last for as long as writes are shed.
        if cx.shedding.is_on() {
            return;
        }
        let Some(state) = cx.sessions.open_mut(id) else { return };
        if state.protocol.state() == State::Backoff {
            state.protocol.resume();
            cx.sessions.schedule(id);
            self.open_gossip(cx, id);
            self.renew_gossip(cx, id);
        }
    }

    /// Renews this daemon's gossip streams to a peer that have an older token. From the START on,
    /// everything that is queued or sent belongs to the new stream.
    pub(in crate::daemon) fn renew_gossip(&mut self, cx: &mut Context, id: SessionId) {
        let token_generation = self.generation;
        let Some(state) = cx.sessions.open_mut(id) else { return };
        let Some(peer) = state.peer() else { return };
        // Wait during a backoff, and after a rejected renewal. This method is called again when either delay ends.
        if state.protocol.state() != State::Active || peer.renew_at.is_some() {
            return;
        }
        let token = self.token.0.clone();
        let accepted: Vec<(TenantId, u64)> = peer.streams.iter().map(|(tenant, corr_id)| (*tenant, *corr_id)).collect();
        for (tenant, old) in accepted {
            let Some(state) = cx.sessions.get_mut(id) else { return };
            // Skip a stream whose own renewal is unanswered. This method is called again when the peer accepts it.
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
            // As in `open_gossip`, a session without stream ids must be replaced.
            let Some(start) = start else { return cx.sessions.close_when_sent(id) };
            if let Some(peer) = state.peer_mut() {
                peer.streams.insert(tenant, start.corr_id);
            }
            cx.sessions.push_renewal(id, old, start);
        }
    }

    /// Completes a renewal that the peer has accepted. The peer sends the END of the old stream next.
    fn handle_renewal_accepted(&mut self, cx: &mut Context, health: &mut PeerHealthTable, id: SessionId, corr_id: u64) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        state.limits.handle_success();
        let stream = state.protocol.stream_mut(corr_id);
        if let Some(StreamKind::GossipOut { renews, .. }) = stream.map(|stream| &mut stream.kind) {
            // From now on, responses on this stream are no answers to a renewal, and the stream can itself be renewed.
            *renews = None;
        }
        health.handle_gossip_accepted(cx, id);
        self.renew_gossip(cx, id); // the token may have changed again
    }

    /// Returns to the stream `old` after the peer has rejected its renewal. The peer has dropped the records that were
    /// sent on the new stream, so `tenant_up` makes the engines start their exchange with this peer again.
    fn handle_renewal_rejected(
        &mut self,
        cx: &mut Context,
        health: &mut PeerHealthTable,
        id: SessionId,
        rejection: &Frame,
        old: u64,
        time: Time,
    ) {
        // Frames that are still queued for the rejected stream move to the old one.
        cx.sessions.relabel(id, rejection.corr_id, old);
        self.note_rejection(cx, health, id, rejection);
        let Some(state) = cx.sessions.get_mut(id) else { return };
        state.protocol.close_stream(rejection.corr_id);
        let is_open = state.protocol.stream(old).is_some();
        let Some(peer) = state.peer_mut() else { return };
        if is_open {
            peer.streams.insert(rejection.tenant, old);
            // The old stream works, so the session does not back off. Only the renewal waits, for `retry_renewals`.
            peer.renew_at = Some(time.now.after(retry_delay_ms(rejection).clamp(INITIAL_DELAY_MS, MAX_DELAY_MS)));
            tenant_up(cx, id, rejection.tenant, time);
        } else {
            // The old stream ended meanwhile: open another one.
            peer.streams.remove(&rejection.tenant);
            self.back_off(cx, id, retry_delay_ms(rejection), time.now);
        }
    }

    /// Retries the rejected renewals whose delay has passed. The `Daemon` calls this at each tick.
    pub(in crate::daemon) fn retry_renewals(&mut self, cx: &mut Context, now: Millis) {
        for id in cx.sessions.linked() {
            let peer = cx.sessions.get_mut(id).and_then(|state| state.peer_mut());
            if let Some(peer) = peer.filter(|peer| peer.renew_at.is_some_and(|at| at <= now)) {
                peer.renew_at = None;
                self.renew_gossip(cx, id);
            }
        }
    }

    /// Replaces the token. If it has changed, retries rejected streams and renews open streams.
    pub(in crate::daemon) fn set_token(&mut self, cx: &mut Context, token: PeerToken) {
        if token != self.token {
            self.token = token;
            self.generation += 1;
            for id in cx.sessions.linked() {
                self.retry_gossip(cx, id);
                self.renew_gossip(cx, id);
            }
        }
    }
}
