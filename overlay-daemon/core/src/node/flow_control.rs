//! How fast a session may go: the window that ACK_REQ asks for, the limits for useless frames and for
//! gossip, and the delays after rejections.

use bytes::Bytes;

use super::session_state::{StreamKind, Upload};
use super::sessions::PARTIAL;
use super::{Node, Output, SessionId};
use crate::flood::{FloodVerdict, PAUSE_MS};
use crate::frame::{Flags, Frame, MAX_MESSAGE_BYTES};
use crate::record::Record;
use crate::status::{Reason, Rejection, Status};
use crate::time::Millis;

/// Milliseconds for which no stream is opened at a peer while this daemon sheds writes.
const SHEDDING_BACKOFF_MS: u64 = 1_000;

impl Node {
    /// Pauses reading from a peer that sends too much gossip. This drops no message and closes no session.
    pub(super) fn limit_gossip(&mut self, id: SessionId, record: &Record, now: Millis) {
        if self.sessions.get_mut(id).is_some_and(|state| !state.limits.admit_gossip(record, now)) {
            self.sessions.output(Output::PauseReading(id, now.after(PAUSE_MS)));
        }
    }

    /// Answers ACK_REQ with the bytes that the sender may send on this stream before it asks again.
    pub(super) fn acknowledge(&mut self, id: SessionId, request: &Frame) {
        if !request.flags.has(Flags::ACK_REQ) {
            return;
        }
        let stream = self.sessions.get(id).and_then(|state| state.protocol.stream(request.corr_id));
        let buffered = match stream.filter(|stream| !stream.opened_here).map(|stream| &stream.kind) {
            Some(StreamKind::Publish { upload: Upload::Open { received, .. }, .. }) => *received,
            Some(StreamKind::Publish { .. } | StreamKind::GossipIn) => 0,
            Some(StreamKind::Subscribe(_) | StreamKind::Objects | StreamKind::GossipOut { .. }) | None => return,
        };
        let window = u32::try_from(MAX_MESSAGE_BYTES.saturating_sub(buffered)).unwrap_or(u32::MAX);
        self.sessions.count_useless(id, 1);
        let payload = Bytes::copy_from_slice(&window.to_be_bytes());
        self.sessions.push(id, Frame::response(request, PARTIAL, false, payload));
    }

    /// Slows down or closes a session that sends too many useless frames.
    pub(super) fn check_flood(&mut self, id: SessionId, now: Millis) {
        let verdict = self.sessions.open_mut(id).map(|state| state.limits.check_flood(now));
        match verdict {
            None | Some(FloodVerdict::Continue) => {}
            Some(FloodVerdict::Pause(until)) => self.sessions.output(Output::PauseReading(id, until)),
            Some(FloodVerdict::Close) => {
                self.sessions.output(Output::PauseReading(id, Millis::NEVER));
                let message = "a session may send at most 1,000 useless frames a second";
                let rejection = Rejection::retry_after(Status::QuotaExhausted, message, 1_000);
                self.sessions.reject_session(id, &rejection);
            }
        }
    }

    /// A peer rejected a stream: no other is opened there for at least `asked_ms`. After too many
    /// rejections in a row the session closes, and is dialed again.
    pub(super) fn back_off(&mut self, id: SessionId, asked_ms: u64, now: Millis) {
        let Some(state) = self.sessions.get_mut(id) else { return };
        match state.limits.handle_rejection(state.protocol.state(), asked_ms, now, &mut self.jitter) {
            Some(delay_ms) => {
                state.protocol.back_off(delay_ms, now);
                self.sessions.schedule(id);
            }
            None => {
                self.sessions.count_rejection(Reason::Timeout);
                self.sessions.close_when_sent(id);
            }
        }
    }

    /// While this daemon sheds writes, it opens no streams at its peers (I-6).
    pub(super) fn back_off_under_pressure(&mut self, now: Millis) {
        if !self.load.shedding {
            return;
        }
        for id in self.sessions.linked() {
            let delay_ms = SHEDDING_BACKOFF_MS + self.jitter.below(SHEDDING_BACKOFF_MS);
            if let Some(state) = self.sessions.get_mut(id) {
                state.protocol.back_off(delay_ms, now);
            }
            self.sessions.schedule(id);
        }
    }
}
