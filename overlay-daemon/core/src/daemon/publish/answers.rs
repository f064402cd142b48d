//! Sends the answers to published messages. Each message gets one: its id, or a rejection.
//!
//! A client matches answers to messages by their order. So if message 1 still waits for a peer's confirmation, the
//! rejection of message 2 waits too. The stream's `Publisher` keeps the queue, and this module sends from its front.
//!
//! All functions do nothing if the session or the stream is gone, or if the stream is not a publish stream.

use bytes::Bytes;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Reason;

use crate::daemon::model::events::SessionId;
use crate::daemon::model::request::KEEPS_STREAM;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::StreamKind;

/// Sends a publish stream's answers, up to the first message that is still unconfirmed.
///
/// Call it whenever a message has been published or confirmed, since an answer may then be ready.
pub(in crate::daemon) fn send_answers(cx: &mut Context, id: SessionId, corr_id: u64) {
    let Some(stream) = cx.sessions.stream(id, corr_id) else { return };
    // This frame is never sent. It only supplies the header fields of the responses.
    let request = Frame::new(Flags::REQ, AppProto::PUBSUB, stream.tenant, corr_id, Bytes::new());
    while let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id)
        && let Some(answer) = publisher.poll_answer()
    {
        match answer {
            Ok(message) => {
                let payload = Bytes::copy_from_slice(&message.0);
                cx.sessions.push(id, Frame::response(&request, 200, KEEPS_STREAM, payload));
            }
            Err(rejection) => cx.sessions.reject(id, &request, &rejection, KEEPS_STREAM),
        }
    }
}

/// Rejects a message, after the answers to earlier messages. Closes the session if too many answers are queued.
pub(in crate::daemon) fn reject_message(cx: &mut Context, id: SessionId, corr_id: u64, rejection: Rejection) {
    if let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id) {
        publisher.handle_rejected(rejection);
        // Rejections don't count as requests in flight, so no quota stops them from piling up behind an unconfirmed
        // message.
        if publisher.has_too_many_answers() {
            cx.sessions.close(id, Some(Reason::Overflow));
        }
    }
    send_answers(cx, id, corr_id);
}
