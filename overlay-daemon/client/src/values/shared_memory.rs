//! Counts what a client knows of values in a budget that has other users too, as that of the sidecar has.

use std::fmt;
use std::sync::Arc;

use overlay_shared_state::{ByteCounter, CountedBytes};

use crate::connection::session::SESSION_BYTES;

/// The mirrors may always take so much. Ending their watches would free too little.
const MIN_BYTES: u64 = 1 << 20;

/// Says whether the mirrors have to wait before they take an update. It may use the client.
pub(super) type LacksRoom = Arc<dyn Fn() -> bool + Send + Sync>;

/// The part of a budget that the views of a client take.
pub(super) struct SharedMemory {
    own: CountedBytes,
    /// By how many bytes the budget is exceeded.
    excess: Box<dyn Fn() -> u64 + Send>,
    pub(super) lacks_room: LacksRoom,
}

impl SharedMemory {
    pub(super) fn new(counter: &ByteCounter, excess: impl Fn() -> u64 + Send + 'static, lacks_room: LacksRoom) -> Self {
        Self { own: counter.count(0), excess: Box::new(excess), lacks_room }
    }

    pub(super) fn update(&mut self, view_bytes: u64, mirrors: usize) {
        self.own.set(usize::try_from(view_bytes + (SESSION_BYTES * mirrors) as u64).unwrap_or(usize::MAX));
    }

    /// To how many bytes the mirrors must shrink after they have grown from `before` to `after`. None if they fit.
    ///
    /// Only their own growth counts, so a watch that doesn't grow never ends because others have overdrawn the budget.
    pub(super) fn max_mirrored(&self, before: u64, after: u64) -> Option<u64> {
        let excess = (self.excess)().min(after.saturating_sub(before));
        (excess > 0 && after > MIN_BYTES).then(|| after - excess)
    }
}

impl fmt::Debug for SharedMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedMemory").field("own", &self.own).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_give_up_only_the_growth_that_does_not_fit() {
        const MIB: u64 = 1 << 20;
        for (excess, before, after, expected) in
            [(0, 4, 5, None), (1, 2, 5, Some(4)), (4, 4, 5, Some(4)), (4, 5, 5, None), (11, 0, 1, None)]
        {
            let memory = SharedMemory::new(&ByteCounter::default(), move || excess * MIB, Arc::new(|| false));
            assert_eq!(memory.max_mirrored(before * MIB, after * MIB), expected.map(|mib| mib * MIB));
        }
    }
}
