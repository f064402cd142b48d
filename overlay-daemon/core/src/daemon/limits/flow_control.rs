//! Limits how fast the other end of a session may send, so that one session can't take all of the daemon's time.
//!
//! | Traffic | Mechanism |
//! | --- | --- |
//! | Publish and gossip streams | With the flag ACK_REQ, the sender asks how many more bytes it may send. |
//! | A peer's gossip | Above a rate limit, the daemon pauses reading. |
//! | [Useless frames](overlay_protocol::flood) | The daemon pauses reading, and finally closes the session. |
//!
//! Handlers count useless frames with `count_useless`. After handling a frame, the `Daemon` calls `acknowledge` and then
//! `check_flood`. It calls `limit_gossip` for each record of a peer.
//!
//! `Output::PauseReading` asks the code that owns the socket to stop reading until a given time. The transport's own
//! backpressure then slows the sender down. So ACK_REQ is optional, and the daemon itself never sets it.

use bytes::Bytes;
use overlay_protocol::flood::{FloodVerdict, PAUSE_MS};
use overlay_protocol::frame::{Flags, Frame, MAX_MESSAGE_BYTES};
use overlay_protocol::record::Record;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::time::Millis;

use crate::daemon::model::events::{Output, SessionId};
use crate::daemon::model::request::KEEPS_STREAM;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::{StreamKind, Upload};
use crate::daemon::state::sessions::PARTIAL;

/// Counts a gossip record, and pauses reading if the peer exceeds its rate. This drops no message and closes no
/// session.
///
/// `record` decides the cost: a record with a long list of ids counts as several. `record` is None for a record of the
/// key-value store, which has its own format and counts as one.
pub(in crate::daemon) fn limit_gossip(cx: &mut Context, id: SessionId, record: Option<&Record>, now: Millis) {
    let Some(state) = cx.sessions.get_mut(id) else { return };
    let is_within_limit = state.limits.admit_gossip(record, now);
    if !is_within_limit {
        cx.sessions.output(Output::PauseReading(id, now.after(PAUSE_MS)));
    }
}

/// Answers ACK_REQ with the bytes that the sender may send on this stream before it asks again.
///
/// That number is the *window*. It is the largest size of a message, less the chunks of an unfinished message. The
/// answer comes in addition to any answer to the frame itself.
pub(in crate::daemon) fn acknowledge(cx: &mut Context, id: SessionId, request: &Frame) {
    if !request.flags.has(Flags::ACK_REQ) {
        return;
    }
    // There is no window if the stream has ended, perhaps with this very frame.
    let Some(stream) = cx.sessions.stream(id, request.corr_id) else { return };
    // Windows are only for streams that the other end has opened to send on.
    if stream.opened_here {
        return;
    }
    let buffered = match &stream.kind {
        StreamKind::Publish { upload: Upload::Open(upload), .. } => upload.received_bytes(),
        // A publisher between two messages, or a peer's gossip: no chunks are held for the stream.
        StreamKind::Publish { .. } | StreamKind::GossipIn => 0,
        // The protocol defines no window for subscriptions, objects and values.
        _ => return,
    };
    let window = u32::try_from(MAX_MESSAGE_BYTES.saturating_sub(buffered)).unwrap_or(u32::MAX);
    // Each answer costs work, so asking too often counts as a flood.
    cx.sessions.count_useless(id, 1);
    let payload = Bytes::copy_from_slice(&window.to_be_bytes());
    cx.sessions.push(id, Frame::response(request, PARTIAL, KEEPS_STREAM, payload));
}

/// Slows down or closes a session that sends too many useless frames.
///
/// The frames counted since the last call are charged to the session's token bucket. While the bucket is empty, reading
/// pauses for 100 ms at a time. After 10 s of such pauses, the session is closed.
pub(in crate::daemon) fn check_flood(cx: &mut Context, id: SessionId, now: Millis) {
    let verdict = cx.sessions.open_mut(id).map(|state| state.limits.check_flood(now));
    match verdict {
        None | Some(FloodVerdict::Continue) => {}
        Some(FloodVerdict::Pause(until)) => cx.sessions.output(Output::PauseReading(id, until)),
        Some(FloodVerdict::Close) => {
            // The session stays open until the rejection is sent. Read no more of the flood meanwhile.
            cx.sessions.output(Output::PauseReading(id, Millis::NEVER));
            let message = "a session may send at most 1,000 useless frames a second";
            let rejection = Rejection::retry_after(Status::QuotaExhausted, message, 1_000);
            cx.sessions.reject_session(id, &rejection);
        }
    }
}
