//! Answers publishers, in the order of their messages.

use bytes::Bytes;

use super::context::Context;
use super::events::SessionId;
use super::session_state::StreamKind;
use crate::frame::{AppProto, Flags, Frame};
use crate::status::{Reason, Rejection};

/// Answers the messages of a client of version 1 that no peer has confirmed yet: before a stream gets another
/// number, such a client expects the answers to all complete messages.
pub(super) fn answer_version1(cx: &mut Context, id: SessionId, corr_id: u64) {
    if cx.sessions.get(id).is_none_or(|state| state.version1().is_none()) {
        return;
    }
    if let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id) {
        for request in publisher.accept_unconfirmed() {
            cx.sessions.end_request(id, request);
        }
        send_answers(cx, id, corr_id);
    }
}

/// Sends the answers of a publisher that wait for no earlier one.
pub(super) fn send_answers(cx: &mut Context, id: SessionId, corr_id: u64) {
    let Some(tenant) = cx.sessions.get(id).and_then(|state| state.protocol.stream(corr_id)).map(|s| s.tenant) else {
        return;
    };
    let request = Frame::new(Flags::REQ, AppProto::PUBSUB, tenant, corr_id, Bytes::new());
    while let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id)
        && let Some(answer) = publisher.poll_answer()
    {
        match answer {
            Ok(message) => {
                let payload = Bytes::copy_from_slice(&message.0);
                cx.sessions.push(id, Frame::response(&request, 200, false, payload));
            }
            Err(rejection) => cx.sessions.reject(id, &request, &rejection, false),
        }
    }
}

/// Rejects a message of a publish stream, after the answers to earlier ones.
pub(super) fn reject_message(cx: &mut Context, id: SessionId, corr_id: u64, rejection: Rejection) {
    if let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id)
        && !publisher.handle_rejected(rejection)
    {
        cx.sessions.close(id, Some(Reason::Overflow));
    }
    send_answers(cx, id, corr_id);
}
