//! An amount of published messages.

use serde::{Deserialize, Serialize};

/// An amount of messages. Bytes fill the network, and many small messages fill the gossip cap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Volume {
    /// The size of their payloads.
    pub bytes: u64,
    /// Their number.
    pub messages: u64,
}

impl Volume {
    /// Counts a message with a payload of `size` bytes.
    pub fn add_message(&mut self, size: u32) {
        self.bytes += u64::from(size);
        self.messages += 1;
    }

    /// What was added since the total was `earlier`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self { bytes: self.bytes - earlier.bytes, messages: self.messages - earlier.messages }
    }
}
