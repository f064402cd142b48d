//! Outgoing frames whose payload is in two buffers, so that all readers of a piece share its stored bytes.
//!
//! On the wire, a frame's token comes right before its payload, and only a START has one. So any other frame of objects
//! may carry the *head* of its payload in [`Frame::cap`]. The queues already count that field, and writers already send
//! it. Only the header differs: it announces no token. A field of its own would make every queued frame larger, which
//! slows down the fan-out of small messages.

use bytes::Bytes;

use super::{FrameError, header, header_with_token_len};
use crate::frame::{AppProto, Flags, Frame, HEADER_LEN};

fn may_have_head(frame: &Frame) -> bool {
    frame.app == AppProto::OBJECTS && !frame.flags.has(Flags::START)
}

/// Puts `head` before the payload of a frame, without copying either.
pub(crate) fn with_head(frame: Frame, head: Bytes) -> Frame {
    debug_assert!(head.is_empty() || may_have_head(&frame));
    Frame { cap: head, ..frame }
}

/// Like [`header`], for a frame from the node. Writers send it, `cap` and `payload` one after the other.
///
/// # Errors
/// The receiver would reject the frame.
pub fn outgoing_header(frame: &Frame) -> Result<[u8; HEADER_LEN], FrameError> {
    if may_have_head(frame) { header_with_token_len(frame, 0) } else { header(frame) }
}

/// The frame as its receiver decodes it.
#[cfg(test)]
pub(crate) fn joined(frame: Frame) -> Frame {
    if frame.cap.is_empty() || !may_have_head(&frame) {
        return frame;
    }
    Frame { payload: [&frame.cap[..], &frame.payload].concat().into(), cap: Bytes::new(), ..frame }
}
