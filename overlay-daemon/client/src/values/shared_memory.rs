//! Counts what a client knows of values in a budget that has other users too, as that of the sidecar has.

use overlay_sync::{ByteCounter, CountedBytes};

/// What the session and the task of a feed take.
const FEED_BYTES: u64 = 64 << 10;
/// The mirrors may always take so much. Ending their watches would free too little.
const MIN_BYTES: u64 = 1 << 20;

/// The part of a budget that the views of a client take.
#[derive(Debug)]
pub(super) struct SharedMemory {
    counter: ByteCounter,
    limit: u64,
    /// Takes the place of the limit with which a feed has begun.
    pub(super) max_watched_bytes: Option<u64>,
    own: CountedBytes,
}

impl SharedMemory {
    pub(super) fn new(counter: &ByteCounter, limit: u64, max_watched_bytes: Option<u64>) -> Self {
        Self { counter: counter.clone(), limit, max_watched_bytes, own: counter.count(0) }
    }

    pub(super) fn update(&mut self, view_bytes: u64, feeds: usize) {
        self.own.set(usize::try_from(view_bytes + FEED_BYTES * feeds as u64).unwrap_or(usize::MAX));
    }

    /// To how many bytes the mirrors must shrink after they have grown from `before` to `after`. None if they fit.
    ///
    /// Only their own growth counts, so a watch that doesn't grow never ends because others have overdrawn the budget.
    pub(super) fn max_mirrored(&self, before: u64, after: u64) -> Option<u64> {
        let excess = self.counter.total().saturating_sub(self.limit).min(after.saturating_sub(before));
        (excess > 0 && after > MIN_BYTES).then(|| after - excess)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_give_up_only_the_growth_that_does_not_fit() {
        const MIB: u64 = 1 << 20;
        for (others, before, after, expected) in
            [(5, 4, 5, None), (6, 2, 5, Some(4)), (9, 4, 5, Some(4)), (9, 5, 5, None), (20, 0, 1, None)]
        {
            let counter = ByteCounter::default();
            let _others = counter.count(others << 20);
            let mut memory = SharedMemory::new(&counter, 10 * MIB, None);
            memory.update(after * MIB, 0);
            assert_eq!(memory.max_mirrored(before * MIB, after * MIB), expected.map(|mib| mib * MIB));
        }
    }
}
