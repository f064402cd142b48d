//! Counts the parts of a streamed response until the server has written them.
//!
//! The server takes up to 64 KiB and one more part from a response, whether its client reads or not. That is too much for
//! thousands of clients, so while the budget is congested, a response has one small part at a time.

use std::sync::Arc;

use bytes::Bytes;
use overlay_process::budget::Budget;
use overlay_shared_state::ByteCounter;
use tokio::sync::Semaphore;

use super::memory::guarded;

/// More than the server takes at a time.
const MAX_PARTS: u32 = 64;
const PART_BYTES: usize = 64 << 10;
const SMALL_PART_BYTES: usize = 1 << 10;

/// The parts of one response that wait to be written.
#[derive(Debug)]
pub(super) struct UnwrittenBytes {
    budget: Arc<Budget>,
    own_memory: ByteCounter,
    /// Each part holds a permit.
    parts: Arc<Semaphore>,
}

impl UnwrittenBytes {
    /// `own_memory` counts all that its response takes.
    pub(super) fn new(budget: &Arc<Budget>, own_memory: &ByteCounter) -> Self {
        let parts = Arc::new(Semaphore::new(MAX_PARTS as usize));
        Self { budget: Arc::clone(budget), own_memory: own_memory.clone(), parts }
    }

    pub(super) fn own_memory(&self) -> &ByteCounter {
        &self.own_memory
    }

    /// Waits until the response may make its next part.
    pub(super) async fn ready(&self) {
        if self.budget.is_congested() {
            let _all_are_written = self.parts.acquire_many(MAX_PARTS).await;
        }
        self.budget.await_evictions().await;
    }

    /// About so many bytes should the next part have.
    pub(super) fn part_bytes(&self) -> usize {
        if self.budget.is_congested() { SMALL_PART_BYTES } else { PART_BYTES }
    }

    /// Counts `bytes` until `part` is written.
    pub(super) fn hold(&self, part: Bytes, bytes: usize) -> Bytes {
        guarded(part, (self.own_memory.count(bytes), Arc::clone(&self.parts).try_acquire_owned()))
    }

    /// Counts a part that shares no memory with others.
    pub(super) fn push(&self, part: Vec<u8>) -> Bytes {
        let bytes = part.capacity();
        self.hold(part.into(), bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_counts_until_its_last_byte_is_written() {
        let budget = Arc::new(Budget::default());
        let mut part = UnwrittenBytes::new(&budget, &budget.counter().child()).push(vec![0; 1_000]);
        let rest = part.split_off(999);
        drop(part);
        assert_eq!(budget.counter().total(), 1_000);
        drop(rest);
        assert_eq!(budget.counter().total(), 0);
    }
}
