//! Asks the allocator what the process has allocated. Unlike the resident size, that falls as soon as memory is freed.

use std::time::Duration;

use tokio::time::Instant;

/// What becomes of the memory that the process frees, and what the allocator can tell.
#[derive(Clone, Copy, Debug)]
pub enum Allocator {
    /// Free memory may stay with the process for ever, as with glibc's malloc. The heap is not measured then, or work
    /// would be refused long after a load has gone.
    Keeping,
    /// Free memory returns to the kernel within five seconds.
    Returning {
        /// Makes it return even while the process is idle, and says whether that has worked. It is called once half of
        /// the budget is in use.
        start: fn() -> bool,
        /// The bytes that all threads have allocated and not freed. This takes some microseconds.
        allocated: fn() -> Option<u64>,
    },
}

/// Touching new pages is slower than this. So the next reading is due before such growth could use up the budget.
const MAX_GROWTH_PER_MICROSECOND: u64 = 2 << 10;
const MIN_INTERVAL: Duration = Duration::from_micros(250);
const MAX_INTERVAL: Duration = Duration::from_millis(250);

/// Decides when to ask the allocator. jemalloc has cheaper counters for each thread, but only `unsafe` code can read them.
#[derive(Debug)]
pub(super) struct Heap {
    allocator: Allocator,
    due_at: Instant,
}

impl Heap {
    pub(super) fn new(allocator: Allocator, now: Instant) -> Self {
        Self { allocator, due_at: now }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due_at
    }

    /// The allocated bytes. None if the allocator doesn't tell.
    pub(super) fn read(&self) -> Option<u64> {
        match self.allocator {
            Allocator::Keeping => None,
            Allocator::Returning { allocated, .. } => allocated(),
        }
    }

    /// Plans the next reading, after one that has found so many `free` bytes in the budget.
    pub(super) fn handle_read(&mut self, free: u64, now: Instant) {
        let interval = Duration::from_micros(free / MAX_GROWTH_PER_MICROSECOND);
        self.due_at = now + interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
    }
}
