//! Pages of a daemon's log: how a daemon that has just started reads the messages of before, many at a time.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{LOG_PAGE, MAX_RECORD_BYTES};
use crate::identity::TenantId;
use crate::message::take;

/// Bytes of a page before its frames: the kind, what follows, and how far back the log goes.
pub(super) const HEAD_BYTES: usize = 1 + 1 + 8 + 4;
/// Bytes of a frame before its record.
pub(super) const FRAME_HEAD_BYTES: usize = 16 + 4 * 4;

/// What follows a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Another page of the same answer.
    Page,
    /// Nothing, until the receiver asks for what is before this position.
    Before(u64),
    /// Nothing: the log has no earlier messages.
    End,
    /// The same, but the sender is itself reading earlier messages from another daemon, and may have some soon.
    Unfinished(u64),
}

/// Frames of logged messages, the newest message first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPage {
    /// What follows.
    pub next: Next,
    /// The log has everything that was published in the last so many milliseconds.
    pub history_ms: u32,
    /// The frames. Those of one message are in order, and may begin on one page and end on a later one.
    pub frames: Vec<LogFrame>,
}

/// A frame of a logged message: a Message, Begin or Chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFrame {
    /// The message's tenant.
    pub tenant: TenantId,
    /// Milliseconds since the sender logged the message.
    pub logged_ms: u32,
    /// Milliseconds since the message was published.
    pub published_ms: u32,
    /// Messages of its publisher and topic that the sender lacks right before it.
    pub missed: u32,
    /// The record.
    pub record: Bytes,
}

impl LogFrame {
    /// Bytes that the frame takes of a page's [`LogPage::ROOM`].
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a frame is never empty")]
    pub fn len(&self) -> usize {
        FRAME_HEAD_BYTES + self.record.len()
    }
}

impl LogPage {
    /// A page without frames.
    #[must_use]
    pub const fn new(next: Next, history_ms: u32) -> Self {
        Self { next, history_ms, frames: Vec::new() }
    }

    /// Bytes of frames that a page has room for.
    pub const ROOM: usize = MAX_RECORD_BYTES - HEAD_BYTES;

    pub(super) fn decode(mut from: Bytes) -> Option<Self> {
        let next = from.try_get_u8().ok()?;
        let position = from.try_get_u64().ok()?;
        let next = match (next, position) {
            (0, 0) => Next::Page,
            (1, before) => Next::Before(before),
            (2, 0) => Next::End,
            (3, before) => Next::Unfinished(before),
            _ => return None,
        };
        let mut page = Self::new(next, from.try_get_u32().ok()?);
        while !from.is_empty() {
            let tenant = TenantId(from.try_get_u128().ok()?);
            let [logged_ms, published_ms, missed, len] = [
                from.try_get_u32().ok()?,
                from.try_get_u32().ok()?,
                from.try_get_u32().ok()?,
                from.try_get_u32().ok()?,
            ];
            let record = take(&mut from, usize::try_from(len).ok()?).filter(|record| !record.is_empty())?;
            page.frames.push(LogFrame { tenant, logged_ms, published_ms, missed, record });
        }
        Some(page)
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.reserve(HEAD_BYTES + self.frames.iter().map(LogFrame::len).sum::<usize>());
        let (next, position) = match self.next {
            Next::Page => (0, 0),
            Next::Before(position) => (1, position),
            Next::End => (2, 0),
            Next::Unfinished(position) => (3, position),
        };
        out.put_slice(&[LOG_PAGE, next]);
        out.put_u64(position);
        out.put_u32(self.history_ms);
        for frame in &self.frames {
            out.put_u128(frame.tenant.0);
            [frame.logged_ms, frame.published_ms, frame.missed].into_iter().for_each(|number| out.put_u32(number));
            out.put_u32(u32::try_from(frame.record.len()).unwrap_or(u32::MAX));
            out.put_slice(&frame.record);
        }
    }
}
