//! Collects the next bytes of a streamed response.

use bytes::Bytes;

use super::unwritten::UnwrittenBytes;

/// A larger part is not copied for each of its subscribers.
const MAX_COPIED_BYTES: usize = 16 * 1_024;
/// Room for what stands before or after an event, most of which is its position.
const FRAMING_BYTES: usize = 224;
/// A chunk of this size is sent.
const FULL_BYTES: usize = 16 * 1_024;

/// Joins small parts, since each chunk costs the server and the client more than its bytes do.
#[derive(Debug)]
pub(super) struct Chunks {
    complete: Vec<Bytes>,
    open: Vec<u8>,
    /// The memory of the complete chunks that no other subscriber shares.
    own_bytes: usize,
    max_bytes: usize,
}

impl Default for Chunks {
    fn default() -> Self {
        Self::within(usize::MAX)
    }
}

impl Chunks {
    /// Chunks that copy no part above `max_bytes`, and are full with so many.
    pub(super) fn within(max_bytes: usize) -> Self {
        Self { complete: Vec::new(), open: Vec::new(), own_bytes: 0, max_bytes }
    }

    /// About so many bytes may they have.
    pub(super) fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// The chunk to which small parts are added.
    pub(super) fn open(&mut self) -> &mut Vec<u8> {
        if self.open.is_empty() {
            self.open.reserve(FRAMING_BYTES);
        }
        &mut self.open
    }

    pub(super) fn push(&mut self, part: Bytes) {
        if part.len() <= MAX_COPIED_BYTES.min(self.max_bytes) {
            self.open.reserve(part.len() + FRAMING_BYTES);
            return self.open.extend_from_slice(&part);
        }
        self.close();
        self.complete.push(part);
    }

    /// Whether it is time to send them.
    pub(super) fn is_full(&self) -> bool {
        !self.complete.is_empty() || self.open.len() >= FULL_BYTES.min(self.max_bytes)
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.close();
        self.complete
    }

    /// Like [`Self::finish`], and counts the chunks until the last one is written.
    pub(super) fn finish_in(mut self, unwritten: &UnwrittenBytes) -> Vec<Bytes> {
        self.close();
        if let Some(last) = self.complete.last_mut() {
            *last = unwritten.hold(std::mem::take(last), self.own_bytes);
        }
        self.complete
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.own_bytes += self.open.capacity();
            self.complete.push(std::mem::take(&mut self.open).into());
        }
    }
}
