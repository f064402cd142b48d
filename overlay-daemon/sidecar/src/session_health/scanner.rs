//! Finds the frames in one direction of a session, and keeps only their first bytes.

use bytes::BytesMut;
use overlay_protocol::codec::{self, FrameError};
use overlay_protocol::frame::{Frame, HEADER_LEN};

/// Splits bytes into frames, and truncates each of them.
#[derive(Debug)]
pub(super) struct Scanner {
    /// How much of a frame is kept, with its header.
    max_bytes: usize,
    kept: BytesMut,
    /// The bytes of a truncated frame that have yet to pass.
    to_skip: usize,
}

impl Scanner {
    /// A scanner that keeps `body_bytes` of each frame's token and payload.
    pub(super) fn new(body_bytes: usize) -> Self {
        Self { max_bytes: HEADER_LEN + body_bytes, kept: BytesMut::new(), to_skip: 0 }
    }

    /// Advances `bytes` to the next frame. Returns None once they are used up.
    pub(super) fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        self.to_skip -= take(bytes, self.to_skip).len();
        self.fill(bytes, HEADER_LEN);
        let Some(length) = codec::frame_len(&self.kept)? else { return Ok(None) };
        let truncated = length.min(self.max_bytes);
        self.fill(bytes, truncated);
        if self.kept.len() < truncated {
            return Ok(None);
        }
        self.to_skip = length - truncated;
        // A frame begins with its length, which must match for the codec.
        self.kept[..4].copy_from_slice(&(truncated as u32).to_be_bytes());
        codec::decode(&mut self.kept)
    }

    fn fill(&mut self, bytes: &mut &[u8], length: usize) {
        let missing = length.saturating_sub(self.kept.len());
        self.kept.extend_from_slice(take(bytes, missing));
    }
}

fn take<'a>(bytes: &mut &'a [u8], at_most: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(at_most.min(bytes.len()));
    *bytes = rest;
    taken
}
