//! The records that publish a message.

use bytes::Bytes;

use crate::frame::CHUNK_BYTES;
use crate::record::{Publish, split_chunks};

/// The payload of a frame in two buffers. A record that ends with the caller's bytes thus needs no copy of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitPayload {
    /// The beginning.
    pub head: Bytes,
    /// The rest, which may be empty.
    pub tail: Bytes,
}

impl From<Bytes> for SplitPayload {
    fn from(head: Bytes) -> Self {
        Self { head, tail: Bytes::new() }
    }
}

/// The part of a message that its records carry. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The encoded headers.
    pub headers: Bytes,
    /// The application's bytes.
    pub payload: Bytes,
}

impl Content {
    /// Whether it is sent in chunks.
    pub(super) fn is_large(&self) -> bool {
        self.payload.len() > CHUNK_BYTES
    }

    /// The records that publish it as message `number`, one for each frame.
    #[must_use]
    pub fn records(&self, number: u64) -> Vec<SplitPayload> {
        let headers = self.headers.clone();
        let payload = &self.payload;
        if !self.is_large() {
            return vec![Publish::Message { number, headers, payload: payload.clone() }.encode().into()];
        }
        let hash = blake3::hash(payload).into();
        let size = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let begin = Publish::Begin { number, headers, size, hash };
        let chunks = split_chunks(payload, hash).map(|mut chunk| {
            let tail = std::mem::take(&mut chunk.bytes);
            SplitPayload { head: Publish::Chunk(chunk).encode(), tail }
        });
        std::iter::once(begin.encode().into()).chain(chunks).collect()
    }
}
