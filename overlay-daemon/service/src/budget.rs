//! One budget for everything in a process that grows with its clients or their data.
//!
//! Whoever holds memory counts it, for as long as it does. Nobody reserves a maximum. As the sum rises, the process gives
//! up one thing after another:
//!
//! | Sum | What happens |
//! | --- | --- |
//! | above 3/4 of the limit | Buffers that only make it faster stop growing: see [`Budget::spare`] and [`Budget::is_congested`]. |
//! | near the limit | Caches are evicted. Then new work is refused, in the order of its [`Priority`]. |
//! | above the limit | Work that was admitted has grown. Connections whose clients don't read are closed. |

mod stalls;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use overlay_sync::{ByteCounter, CountedBytes};

pub(crate) use stalls::Stall;
use stalls::Stalls;

/// So many connections whose clients don't read may always have full buffers.
const FEW_STALLS: usize = 16;
/// What closing a stalled connection is expected to free.
const STALL_BYTES: u64 = 64 << 10;

/// Which new work is refused first. What lasts leaves room for what soon ends, so that a process which is full of
/// subscribers still takes their messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Work that holds its memory for as long as its client likes.
    Lasting,
    /// A large request, which may have to wait.
    Upload,
    /// A small request, or the next step of work that was admitted.
    Brief,
}

impl Priority {
    /// Up to which sum such work is admitted.
    fn threshold(self, limit: u64) -> u64 {
        match self {
            Self::Lasting => limit - limit / 16,
            Self::Upload => limit - limit / 32,
            Self::Brief => limit,
        }
    }
}

/// The bytes that a process holds, and their limit.
pub struct Budget {
    counter: ByteCounter,
    limit: Option<u64>,
    evict_caches: Box<dyn Fn(u64) + Send + Sync>,
    stalls: Stalls,
    refusals: AtomicU64,
    disconnects: AtomicU64,
}

/// A budget without a limit.
impl Default for Budget {
    fn default() -> Self {
        Self::new(ByteCounter::default(), None, |_| {})
    }
}

impl Budget {
    /// A budget for what `counter` counts. `evict_caches` frees so many bytes if it can. It runs within
    /// [`Self::has_room`], [`Self::admit`] and [`Self::overdraft`], so a cache must not call those while it is locked.
    pub fn new(counter: ByteCounter, limit: Option<u64>, evict_caches: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self {
            counter,
            limit,
            evict_caches: Box::new(evict_caches),
            stalls: Stalls::default(),
            refusals: AtomicU64::new(0),
            disconnects: AtomicU64::new(0),
        }
    }

    /// The sum, for what counts its memory itself.
    #[must_use]
    pub fn counter(&self) -> &ByteCounter {
        &self.counter
    }

    /// The limit in bytes.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Counts memory that is in use already, whether it fits or not.
    #[must_use]
    pub fn count(&self, bytes: usize) -> CountedBytes {
        self.counter.count(bytes)
    }

    /// Whether `bytes` more fit, if need be after evicting caches.
    #[must_use]
    pub fn has_room(&self, priority: Priority, bytes: usize) -> bool {
        self.shortfall(priority, bytes) == 0
    }

    /// Counts the memory of new work if it fits, and otherwise counts a refusal.
    #[must_use]
    pub fn admit(&self, priority: Priority, bytes: usize) -> Option<CountedBytes> {
        if self.has_room(priority, bytes) {
            return Some(self.count(bytes));
        }
        self.count_refusal();
        None
    }

    /// By how many bytes the sum exceeds the limit, after evicting caches.
    #[must_use]
    pub fn overdraft(&self) -> u64 {
        self.shortfall(Priority::Brief, 0)
    }

    fn shortfall(&self, priority: Priority, bytes: usize) -> u64 {
        let Some(limit) = self.limit else { return 0 };
        let missing = || (self.counter.total() + bytes as u64).saturating_sub(priority.threshold(limit));
        match missing() {
            0 => 0,
            bytes => {
                (self.evict_caches)(bytes);
                missing()
            }
        }
    }

    /// By how many bytes the buffers that only make the process faster may grow. If it is negative, they should shrink.
    #[must_use]
    pub fn spare(&self) -> isize {
        let signed = |bytes| isize::try_from(bytes).unwrap_or(isize::MAX);
        self.limit.map_or(isize::MAX, |limit| signed(limit / 4 * 3) - signed(self.counter.total()))
    }

    /// Whether responses should be made and written in small parts, one at a time: nothing is spare, and many clients
    /// don't read. While clients do read, a large part is gone as soon as it is written.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.stalls.len() >= FEW_STALLS && self.spare() <= 0
    }

    /// Notes that a client doesn't take what was written for it, until the result is dropped.
    pub(crate) fn begin_stall(&self) -> Stall {
        self.stalls.begin()
    }

    /// Closes as many stalled connections as the overdraft needs, beginning with the one that has stalled for longest.
    pub(crate) fn disconnect_stalled(&self) {
        let wanted = self.overdraft().div_ceil(STALL_BYTES);
        if wanted > 0 {
            self.count_disconnects(self.stalls.evict(wanted));
        }
    }

    /// Counts new work that was refused for lack of memory.
    pub fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts responses that were ended to free memory.
    pub fn count_disconnects(&self, count: u64) {
        self.disconnects.fetch_add(count, Ordering::Relaxed);
    }

    /// How often new work was refused.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// How many responses were ended.
    #[must_use]
    pub fn disconnects(&self) -> u64 {
        self.disconnects.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("used", &self.counter.total()).field("limit", &self.limit).finish()
    }
}

#[cfg(test)]
mod tests;
