//! How far a replay may read beyond the message that a reader waits for.

use overlay_protocol::client::feeds;

/// With the entry before, this fits into any buffer. So reading ahead evicts nothing that the reader has yet to take.
const MAX_BYTES: usize = feeds::MIN_BYTES / 2;

/// What a replay may still add to its buffer, before it waits for a reader's demand again.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    spare_bytes: usize,
    /// Whether a reader waits for the next message.
    has_demand: bool,
}

impl ReadAhead {
    pub(super) fn handle_demand(&mut self) {
        self.spare_bytes = MAX_BYTES;
        self.has_demand = true;
    }

    /// Whether the next message may be read. While resources are short, only a demanded one may.
    pub(super) fn may_read(&self, is_short: bool) -> bool {
        self.has_demand || (self.spare_bytes > 0 && !is_short)
    }

    /// Whether a message of this size may be added now.
    pub(super) fn may_add(&self, bytes: usize) -> bool {
        self.has_demand || bytes <= self.spare_bytes
    }

    pub(super) fn handle_added(&mut self, bytes: usize) {
        self.spare_bytes = self.spare_bytes.saturating_sub(bytes);
        self.has_demand = false;
    }

    /// A read has brought no message. The next one may take long, and a stalled reader would go unnoticed meanwhile.
    pub(super) fn handle_no_backlog(&mut self) {
        *self = Self::default();
    }
}
