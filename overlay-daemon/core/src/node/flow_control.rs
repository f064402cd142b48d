//! Limits how fast the other end of a session may send, so that one session can't take all of the daemon's time.
//!
//! | Traffic | Mechanism |
//! | --- | --- |
//! | Publish and gossip streams | With the flag ACK_REQ, the sender asks how many more bytes it may send. |
//! | A peer's gossip | Above a rate limit, the daemon pauses reading. |
//! | *Useless* frames, which cost work and carry no data: see [`crate::flood`] | The daemon pauses reading, and finally closes the session. |

use bytes::Bytes;

use super::context::Context;
use super::events::{Output, SessionId};
use super::session_state::{StreamKind, Upload};
use super::sessions::PARTIAL;
use crate::flood::{FloodVerdict, PAUSE_MS};
use crate::frame::{Flags, Frame, MAX_MESSAGE_BYTES};
use crate::record::Record;
use crate::status::{Rejection, Status};
use crate::time::Millis;

/// Counts a gossip record, and pauses reading if the peer exceeds its rate. This drops no message and closes no
/// session. `record` is None for a record of the value engine.
pub(super) fn limit_gossip(cx: &mut Context, id: SessionId, record: Option<&Record>, now: Millis) {
    let Some(state) = cx.sessions.get_mut(id) else { return };
    let is_within_limit = state.limits.admit_gossip(record, now);
    if !is_within_limit {
        cx.sessions.output(Output::PauseReading(id, now.after(PAUSE_MS)));
    }
}

/// Answers ACK_REQ with the bytes that the sender may send on this stream before it asks again.
pub(super) fn acknowledge(cx: &mut Context, id: SessionId, request: &Frame) {
    if !request.flags.has(Flags::ACK_REQ) {
        return;
    }
    let Some(stream) = cx.sessions.stream(id, request.corr_id) else { return };
    if stream.opened_here {
        return;
    }
    let buffered = match &stream.kind {
        StreamKind::Publish { upload: Upload::Open(upload), .. } => upload.received_bytes,
        StreamKind::Publish { .. } | StreamKind::GossipIn => 0,
        _ => return,
    };
    let window = u32::try_from(MAX_MESSAGE_BYTES.saturating_sub(buffered)).unwrap_or(u32::MAX);
    // Each answer costs work, so asking too often counts as a flood.
    cx.sessions.count_useless(id, 1);
    let payload = Bytes::copy_from_slice(&window.to_be_bytes());
    cx.sessions.push(id, Frame::response(request, PARTIAL, false, payload));
}

/// Slows down or closes a session that sends too many useless frames.
pub(super) fn check_flood(cx: &mut Context, id: SessionId, now: Millis) {
    let verdict = cx.sessions.open_mut(id).map(|state| state.limits.check_flood(now));
    match verdict {
        None | Some(FloodVerdict::Continue) => {}
        Some(FloodVerdict::Pause(until)) => cx.sessions.output(Output::PauseReading(id, until)),
        Some(FloodVerdict::Close) => {
            cx.sessions.output(Output::PauseReading(id, Millis::NEVER));
            let message = "a session may send at most 1,000 useless frames a second";
            let rejection = Rejection::retry_after(Status::QuotaExhausted, message, 1_000);
            cx.sessions.reject_session(id, &rejection);
        }
    }
}
