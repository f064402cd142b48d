//! Frames that wait to be written to the daemon.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes};
use overlay_protocol::codec;
use overlay_protocol::frame::{CHUNK_BYTES, Frame, MAX_MESSAGE_BYTES};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::error::SessionError;

/// With this many bytes in the queue, [`SendQueue::has_room`] is false.
const HIGH_WATER_BYTES: usize = 1 << 20;
/// Maximum size of the queue in bytes: one message, in its chunks, still fits above the high-water
/// mark.
const MAX_BYTES: usize = HIGH_WATER_BYTES + MAX_MESSAGE_BYTES + CHUNK_BYTES;
/// Maximum number of buffers in one vectored write.
const MAX_SLICES: usize = 128;

/// A bounded queue of encoded frames. A frame that does not fit is an error: callers ask
/// [`Self::has_room`] before each message.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    buffers: VecDeque<Bytes>,
    bytes: usize,
    /// The transport may still buffer bytes that were written.
    needs_flush: bool,
    /// Writing failed. Reading goes on: the daemon may have sent a reason before it closed.
    is_broken: bool,
}

impl SendQueue {
    pub(crate) fn push(&mut self, frame: &Frame) -> Result<(), SessionError> {
        self.push_with_tail(frame, Bytes::new())
    }

    /// Queues a frame whose payload goes on with `tail`.
    pub(crate) fn push_with_tail(&mut self, frame: &Frame, tail: Bytes) -> Result<(), SessionError> {
        let header = codec::header_with_tail(frame, tail.len())
            .map_err(|_| SessionError::Protocol("a frame to send exceeds the limit of 1 MiB"))?;
        let bytes = frame.wire_len() + tail.len();
        if self.bytes + bytes > MAX_BYTES {
            return Err(SessionError::Protocol("the daemon does not read what is sent to it"));
        }
        self.bytes += bytes;
        let buffers = [Bytes::copy_from_slice(&header), frame.cap.clone(), frame.payload.clone(), tail];
        self.buffers.extend(buffers.into_iter().filter(|buffer| !buffer.is_empty()));
        Ok(())
    }

    /// Whether one more message of any size fits.
    pub(crate) fn has_room(&self) -> bool {
        self.bytes < HIGH_WATER_BYTES
    }

    /// Whether [`Self::write`] has something to do.
    pub(super) fn needs_write(&self) -> bool {
        !self.is_broken && (self.needs_flush || !self.buffers.is_empty())
    }

    /// Whether the connection doesn't take everything at once.
    pub(super) fn is_backlogged(&self) -> bool {
        !self.buffers.is_empty()
    }

    /// Writes once, or flushes if everything is written. Cancel safe.
    pub(crate) async fn write(&mut self, writer: &mut (impl AsyncWrite + Unpin)) {
        let written = if self.buffers.is_empty() {
            writer.flush().await.map(|()| {
                self.needs_flush = false;
                0
            })
        } else {
            let slices: Vec<_> = self.buffers.iter().take(MAX_SLICES).map(|buffer| IoSlice::new(buffer)).collect();
            writer
                .write_vectored(&slices)
                .await
                .and_then(|n| if n == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(n) })
        };
        match written {
            Ok(0) => {}
            Ok(written) => self.advance(written),
            Err(_) => {
                self.is_broken = true;
                self.buffers.clear();
            }
        }
    }

    fn advance(&mut self, mut written: usize) {
        self.needs_flush = true;
        self.bytes = self.bytes.saturating_sub(written);
        while let Some(buffer) = self.buffers.front_mut() {
            let taken = written.min(buffer.len());
            buffer.advance(taken);
            written -= taken;
            if !buffer.is_empty() {
                return;
            }
            self.buffers.pop_front();
        }
    }
}
