//! Answers publishers, in the order of their messages and once a peer has confirmed them.

use bytes::Bytes;

use super::{Node, SessionId, StreamKind};
use crate::frame::{AppProto, Flags, Frame};
use crate::message::MessageId;
use crate::status::{Rejection, Status};

const UNCONFIRMED: Rejection =
    Rejection::retry_after(Status::Unavailable, "no peer has confirmed the message in time", 500);

impl Node {
    /// Answers the messages of a client of version 1 that no peer has confirmed yet: before a stream gets another
    /// number, such a client expects the answers to all complete messages.
    pub(super) fn answer_version1(&mut self, id: SessionId, corr_id: u64) {
        if self.sessions.get(id).is_none_or(|state| state.version1().is_none()) {
            return;
        }
        if let Some(StreamKind::Publish { publisher, .. }) = self.sessions.stream_kind_mut(id, corr_id) {
            let accepted = publisher.accept_unconfirmed();
            self.sessions.finish_requests(id, accepted);
            self.send_answers(id, corr_id);
        }
    }

    /// A peer confirmed a message, or none did in time.
    pub(super) fn handle_confirmation(&mut self, message: MessageId, confirmed: bool) {
        let first = (message, SessionId(0));
        let sessions: Vec<SessionId> =
            self.unconfirmed.range(first..).take_while(|(id, _)| *id == message).map(|(_, session)| *session).collect();
        for id in sessions {
            self.unconfirmed.remove(&(message, id));
            let Some(state) = self.sessions.get(id) else { continue };
            let awaits =
                |kind: &StreamKind| matches!(kind, StreamKind::Publish { publisher, .. } if publisher.awaits(message));
            let streams = state.protocol.streams().filter(|(_, stream)| awaits(&stream.kind));
            let streams: Vec<u64> = streams.map(|(corr_id, _)| corr_id).collect();
            for corr_id in streams {
                if !confirmed {
                    // Later messages of the stream follow this one. The publisher repeats them on another stream.
                    self.reset_stream(id, corr_id, &UNCONFIRMED);
                } else if let Some(StreamKind::Publish { publisher, .. }) = self.sessions.stream_kind_mut(id, corr_id) {
                    publisher.handle_confirmed(message);
                    self.sessions.finish_requests(id, 1);
                    self.send_answers(id, corr_id);
                }
            }
        }
    }

    /// Sends the answers of a publisher that wait for no earlier one.
    pub(super) fn send_answers(&mut self, id: SessionId, corr_id: u64) {
        let Some(tenant) = self.sessions.get(id).and_then(|state| state.protocol.stream(corr_id)).map(|s| s.tenant)
        else {
            return;
        };
        let request = Frame::new(Flags::REQ, AppProto::PUBSUB, tenant, corr_id, Bytes::new());
        while let Some(StreamKind::Publish { publisher, .. }) = self.sessions.stream_kind_mut(id, corr_id)
            && let Some(answer) = publisher.poll_answer()
        {
            match answer {
                Ok(message) => {
                    let payload = Bytes::copy_from_slice(&message.0);
                    self.sessions.push(id, Frame::response(&request, 200, false, payload));
                }
                Err(rejection) => self.sessions.reject(id, &request, &rejection, false),
            }
        }
    }
}
