//! Answers pings. The answer, a *pong*, proves that a session is [fresh](overlay_protocol::freshness): all frames that were sent
//! before the ping have arrived.
//!
//! A client takes a pong to mean that it has everything that the daemon had when the ping arrived. Suppose that the log
//! ends at message 100, and a slow subscriber has been sent 60. An immediate pong would make the subscriber believe
//! that it is up to date. So the pong is held until the missing messages and values are in the outbox, and is queued
//! behind them.
//!
//! A pong for a peer is not held. It is queued behind all gossip announcements, which tell the peer what it still
//! lacks.

use std::collections::BTreeMap;

use bytes::Bytes;
use overlay_protocol::frame::Frame;
use overlay_protocol::time::Millis;

use crate::admission::request_kind::RequestKind;
use crate::daemon::Daemon;
use crate::daemon::limits::admission;
use crate::daemon::model::events::{Arrival, SessionId};
use crate::daemon::model::request::{ENDS_STREAM, NO_PAYLOAD, Request};
use crate::daemon::state::session_state::{SessionState, StreamKind};
use crate::daemon::streams::object_queue::stream_id;

/// A pong that waits until the session's subscriptions and watches have caught up.
#[derive(Debug)]
struct HeldPong {
    /// The ping as an admitted request. Ending the request records its latency.
    request: Request,
    frame: Frame,
    /// The end of the log when the ping came.
    log_end: u64,
}

/// The held pongs, at most one for each session, which bounds their memory. If a client pings again, the earlier pong
/// is sent at once, even if its data is not queued yet.
#[derive(Debug, Default)]
pub(in crate::daemon) struct HeldPongs(BTreeMap<SessionId, HeldPong>);

/// Whether a session has a stream whose data a pong could overtake.
fn has_reading_stream(state: &SessionState) -> bool {
    state
        .protocol
        .streams()
        .any(|(_, stream)| matches!(stream.kind, StreamKind::Subscribe(_) | StreamKind::Values { .. }))
}

impl Daemon {
    /// Answers a ping at once, or holds the pong if it could overtake messages or values.
    pub(super) fn handle_ping(&mut self, id: SessionId, ping: &Frame, arrival: Arrival) {
        let now = arrival.time.now;
        let request = match admission::begin_request(&mut self.cx, id, RequestKind::Ping, NO_PAYLOAD, arrival) {
            Ok(request) => request,
            Err(rejection) => return self.cx.sessions.reject(id, ping, &rejection, ENDS_STREAM),
        };
        // Pings and pongs deliver no data, so they count against the limit that stops a flood of frames.
        self.cx.sessions.count_useless(id, 1);
        if let Some(earlier) = self.held_pongs.0.remove(&id) {
            self.cx.sessions.push(id, earlier.frame);
            self.cx.sessions.end_request(id, earlier.request);
        }
        // The pong echoes the ping's payload. It gets a copy, since a slice would keep the whole read buffer alive.
        let frame = Frame::response(ping, 200, ENDS_STREAM, Bytes::copy_from_slice(&ping.payload));
        if !self.cx.sessions.get(id).is_some_and(has_reading_stream) {
            self.cx.sessions.push(id, frame);
            return self.cx.sessions.end_request(id, request);
        }
        // A ping also asks each subscription to tell the client its position.
        self.streams.subscriptions.tell_progress(&mut self.cx, id, now);
        self.held_pongs.0.insert(id, HeldPong { request, frame, log_end: self.cx.gossip.log_end() });
        self.release_pong(id, now);
    }

    /// Handles the answer to a ping that this daemon sent at `asked_at`. If a peer has answered, gossip learns that the
    /// peer's link was fresh at that time.
    pub(in crate::daemon) fn handle_pong(&mut self, id: SessionId, asked_at: Millis, now: Millis) {
        self.cx.sessions.count_useless(id, 1);
        // While the ping was unanswered, the session's timer was set to its idle timeout. Set the timer again, because
        // the next ping is due before that.
        self.cx.sessions.schedule(id);
        self.peering.replacements.handle_pong(id);
        self.members.handle_pong(&self.cx, id, asked_at, now);
        if let Some(peer) = self.cx.sessions.get(id).and_then(SessionState::peer) {
            self.cx.gossip.handle_pong(peer.link, asked_at, now, &mut self.cx.sessions);
        }
    }

    /// Queues a session's held pong, if all data that must precede the pong is queued. The `Daemon` retries this whenever
    /// the session has sent a batch, or its subscriptions have resumed reading the log.
    pub(in crate::daemon) fn release_pong(&mut self, id: SessionId, now: Millis) {
        if !self.held_pongs.0.contains_key(&id) {
            return;
        }
        // Queue the pending updates of values first, so that they precede the pong.
        self.flush_values(now);
        let Some(pong) = self.held_pongs.0.get(&id) else { return };
        if self.owes_data(id, pong.log_end) {
            return;
        }
        // If the outbox has no room, the pong stays held until the next retry.
        let is_queued = self.cx.sessions.push_behind_events(id, pong.frame.clone());
        if is_queued {
            self.end_ping(id);
        }
    }

    /// Forgets a held pong and ends its request, because the pong is queued or the session is gone.
    pub(in crate::daemon) fn end_ping(&mut self, id: SessionId) {
        if let Some(pong) = self.held_pongs.0.remove(&id) {
            self.cx.sessions.end_request(id, pong.request);
        }
    }

    /// Retries all held pongs, at each tick. Normally a finished batch triggers the retry, but a session that waits for
    /// memory sends no batch.
    pub(super) fn release_pongs(&mut self, now: Millis) {
        let ids: Vec<SessionId> = self.held_pongs.0.keys().copied().collect();
        for id in ids {
            self.release_pong(id, now);
        }
    }

    /// Whether a subscription of the session has not read the log up to `log_end`, or a watcher may lack an update
    /// without knowing.
    fn owes_data(&self, id: SessionId, log_end: u64) -> bool {
        let Some(state) = self.cx.sessions.get(id) else { return false };
        state.protocol.streams().any(|(corr_id, stream)| match &stream.kind {
            StreamKind::Subscribe(cursor) => cursor.behind_at().is_some_and(|next| next < log_end),
            // True if the watcher was told that it has everything, and the last flush had no room to send it more. A
            // watcher that was not told so knows that it is behind, and the pong can't mislead it.
            StreamKind::Values { .. } => self.cx.values.may_withhold_update(stream_id(id, corr_id), stream.tenant),
            _ => false,
        })
    }
}
