//! Collects the next bytes of a streamed response.

use bytes::Bytes;

/// A larger part is not copied for each of its subscribers.
const MAX_COPIED_BYTES: usize = 16 * 1_024;
/// Room for what stands before or after an event, most of which is its position.
const FRAMING_BYTES: usize = 224;
/// A chunk of this size is sent.
const FULL_BYTES: usize = 16 * 1_024;

/// Joins small parts, since each chunk costs the server and the client more than its bytes do.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    complete: Vec<Bytes>,
    open: Vec<u8>,
}

impl Chunks {
    /// The chunk to which small parts are added.
    pub(super) fn open(&mut self) -> &mut Vec<u8> {
        if self.open.is_empty() {
            self.open.reserve(FRAMING_BYTES);
        }
        &mut self.open
    }

    pub(super) fn push(&mut self, part: Bytes) {
        if part.len() <= MAX_COPIED_BYTES {
            self.open.reserve(part.len() + FRAMING_BYTES);
            return self.open.extend_from_slice(&part);
        }
        self.close();
        self.complete.push(part);
    }

    /// Whether it is time to send them.
    pub(super) fn is_full(&self) -> bool {
        !self.complete.is_empty() || self.open.len() >= FULL_BYTES
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.close();
        self.complete
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.complete.push(std::mem::take(&mut self.open).into());
        }
    }
}
