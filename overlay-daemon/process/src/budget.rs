//! One budget for everything in a process that grows with its clients or their data.
//!
//! Whoever holds memory counts it, for as long as it does. Since a count can be wrong, the budget also asks the allocator
//! and the kernel. The *sum* is the highest of the three figures. As it rises, the process gives up one thing after another:
//!
//! | When | What happens |
//! | --- | --- |
//! | The sum is above 3/4 of the limit. | Buffers that only make it faster stop growing: see [`Budget::buffer_allowance`] and [`Budget::is_congested`]. |
//! | The sum is near the limit. | New work is refused, in the order of its [`Priority`]. Some work first evicts [`Reclaimable`] memory, if that makes it fit. |
//! | The sum is above the limit. | [Large steps wait](Budget::await_allocator) until the allocator has returned its free memory. |
//! | The count is above the limit. | Admitted work has grown, or the limit was lowered. Reclaimable memory is evicted, and connections whose clients don't read are closed. |
//! | What the process [really holds](Budget::held) is above the limit. | The same, and then the largest work is ended: see `shedding`. |

mod cgroup;
mod gauge;
mod heap;
mod stalls;
mod work;
mod shedding;
mod tally;
mod shortage;

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gauge::{Count, Gauge, budget_in};
pub use heap::Allocator;
use heap::Heap;
use overlay_shared_state::{ByteCounter, CountedBytes};
pub use shedding::Shed;
use shedding::Shedding;
pub use shortage::LIMIT_SETTING;
use shortage::Shortage;
pub(crate) use stalls::Stall;
use stalls::Stalls;
use tokio::time::{Instant, sleep};

use crate::stderr::print_line;

/// The spare connections need no admission. With their requests, they take up to 2.2 MiB.
const MIN_HEADROOM_BYTES: u64 = 2_304 << 10;
/// So many connections whose clients don't read may always have full buffers.
const FEW_STALLS: usize = 16;
/// What closing a stalled connection is expected to free.
const STALL_BYTES: u64 = 64 << 10;
/// An evicted connection closes as soon as its task runs.
const CLOSE_TIME: Duration = Duration::from_millis(1);
/// The allocator returns free memory within this time.
const RETURN_TIME: Duration = Duration::from_secs(5);
/// How often a waiting step measures again.
const RETURN_INTERVAL: Duration = Duration::from_millis(25);
/// What a process without clients has allocated. The budget leaves that out.
const IDLE_HEAP_BYTES: u64 = 1 << 20;
/// A count is an estimate. So it ends the work of clients that read only if it exceeds the budget by more than this.
pub const TOLERATED_OVERDRAFT: u64 = 1 << 20;
/// With the feature `undercount`, all work holds this multiple of what the budget believes.
const UNDERCOUNT: u64 = if cfg!(feature = "undercount") { 4 } else { 1 };
/// Stands for no limit in an atomic.
const NO_LIMIT: u64 = u64::MAX;

/// Which new work is refused first. What lasts leaves room for what soon ends, so that a process which is full of
/// subscribers still takes their messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Work that holds its memory for as long as its client likes.
    Lasting,
    /// A connection, a request, or the next step of work that was admitted.
    Brief,
}

impl Priority {
    /// Up to which sum such work is admitted.
    #[must_use]
    pub fn threshold(self, limit: u64) -> u64 {
        let for_brief_work = match self {
            Self::Lasting => limit / 32,
            Self::Brief => 0,
        };
        limit - headroom(limit) - for_brief_work
    }
}

/// What admission leaves to open responses and to the spare connections. A tiny budget can't afford all of it.
fn headroom(limit: u64) -> u64 {
    (limit / 32).max(MIN_HEADROOM_BYTES).min(limit / 8)
}

/// What a process keeps although no open work needs it. A budget calls these methods from its own, so an implementation
/// must not use the budget while it holds a lock.
pub trait Reclaimable: Send + Sync {
    /// How many of the `wanted` bytes [`Self::evict`] could free.
    fn evictable_bytes(&self, wanted: u64) -> u64;

    /// Frees about `bytes`, as far as it can.
    fn evict(&self, bytes: u64);

    /// Frees about `bytes` of what open work uses, and can get again. Only an overdrawn budget asks for that.
    fn evict_in_use(&self, _bytes: u64) {}

    /// Frees what costs next to nothing to lose, such as expired entries. Any work may ask for that.
    fn evict_expendable(&self) {}

    /// What a pass over the largest part of it may allocate. Such a pass is a single step, so the budget keeps this free.
    fn pass_bytes(&self) -> usize {
        0
    }

    /// Adapts it to new limits.
    fn handle_limits(&self, _limits: Option<Limits>) {}
}

/// A process without reclaimable memory.
impl Reclaimable for () {
    fn evictable_bytes(&self, _wanted: u64) -> u64 {
        0
    }

    fn evict(&self, _bytes: u64) {}
}

/// How many bytes a process may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// For the whole process.
    pub process: u64,
    /// For what the budget counts.
    pub budget: u64,
}

/// The bytes that a process holds, and their limit.
pub struct Budget {
    counter: ByteCounter,
    /// The part of the counter that the buffers of sockets may take.
    socket_buffers: ByteCounter,
    /// What is allocated, and not written yet.
    untouched: ByteCounter,
    limit: AtomicU64,
    process_limit: AtomicU64,
    /// None if the limit is fixed, and nothing is measured.
    measuring: Option<Mutex<Measuring>>,
    /// What the kernel charged beyond the count at the last measurement.
    uncounted: AtomicU64,
    /// What the process held at the last reading of the allocator, less the count at that time. Without such
    /// readings it stays at minus [`TOLERATED_OVERDRAFT`].
    held_beyond_count: AtomicI64,
    /// Whether the last large step has waited in vain. Further ones don't wait until the measurement has fallen.
    has_waited_in_vain: AtomicBool,
    reclaimable: Box<dyn Reclaimable>,
    stalls: Stalls,
    shedding: Shedding,
    shortage: Shortage,
}

struct Measuring {
    gauge: Gauge,
    heap: Heap,
    /// See [`Reclaimable::pass_bytes`].
    pass_memory: CountedBytes,
}

/// A budget without a limit.
impl Default for Budget {
    fn default() -> Self {
        Self::fixed(ByteCounter::default(), NO_LIMIT, ())
    }
}

impl Budget {
    /// A budget of `limit` bytes for what `counter` counts. It measures nothing.
    pub fn fixed(counter: ByteCounter, limit: u64, reclaimable: impl Reclaimable + 'static) -> Self {
        Self {
            counter,
            socket_buffers: ByteCounter::default(),
            untouched: ByteCounter::default(),
            limit: AtomicU64::new(limit),
            process_limit: AtomicU64::new(NO_LIMIT),
            measuring: None,
            uncounted: AtomicU64::new(0),
            held_beyond_count: AtomicI64::new(-TOLERATED_OVERDRAFT.cast_signed()),
            has_waited_in_vain: AtomicBool::new(false),
            reclaimable: Box::new(reclaimable),
            stalls: Stalls::default(),
            shedding: Shedding::default(),
            shortage: Shortage::default(),
        }
    }

    /// The budget of this process. It follows the limit of its cgroup, or `max_limit` if that is lower.
    ///
    /// Await [`Self::run`] for as long as it is in use.
    pub fn of_process(
        counter: ByteCounter,
        max_limit: Option<u64>,
        allocator: Allocator,
        reclaimable: impl Reclaimable + 'static,
    ) -> Self {
        let now = Instant::now();
        let gauge = Gauge::new(max_limit, allocator, now);
        let measuring = Measuring { gauge, heap: Heap::new(allocator, now), pass_memory: counter.count(0) };
        let budget = Self { measuring: Some(Mutex::new(measuring)), ..Self::fixed(counter, NO_LIMIT, reclaimable) };
        budget.refresh();
        budget
    }

    /// Frees memory for the steps that wait for room, and logs the end of each shortage.
    pub async fn run(&self) -> Infallible {
        tokio::select! {
            never = self.shed() => never,
            never = self.log_recoveries() => never,
        }
    }

    fn measuring(&self) -> Option<MutexGuard<'_, Measuring>> {
        Some(self.measuring.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the limit and measures the process, as far as that is due. Each decision about new work does that first.
    pub fn refresh(&self) {
        let Some(mut measuring) = self.measuring() else { return };
        let now = Instant::now();
        let process_limit = measuring.gauge.limit(now);
        if process_limit != self.process_limit() {
            self.handle_process_limit(process_limit);
        }
        let Some(limit) = self.limit() else {
            self.uncounted.store(0, Ordering::Relaxed);
            return;
        };
        let count = Count { total: self.counter.total(), socket_buffers: self.socket_buffers.total() };
        if let Some(taken) = measuring.gauge.measure(count, limit, now) {
            self.uncounted.store(taken.saturating_sub(self.counted()), Ordering::Relaxed);
        }
        if measuring.heap.is_due(now) {
            self.read_heap(&mut measuring, limit, now);
        }
    }

    /// Asks the allocator, and updates [`Self::held`].
    fn read_heap(&self, measuring: &mut Measuring, limit: u64, now: Instant) {
        let pass_bytes = self.reclaimable.pass_bytes();
        measuring.pass_memory.set(pass_bytes);
        if let Some(allocated) = measuring.heap.read() {
            let heap = allocated.saturating_sub(self.untouched.total());
            // The kernel's objects for a socket take 4 KiB more. hyper allocates at least as much that it never writes.
            let sockets = self.socket_buffers.total();
            let held = heap.saturating_sub(IDLE_HEAP_BYTES) + sockets + pass_bytes as u64;
            self.held_beyond_count.store(held.cast_signed() - self.counted().cast_signed(), Ordering::Relaxed);
        }
        measuring.heap.handle_read(limit.saturating_sub(self.held()), now);
    }

    /// [`Self::held`] after a new reading of the allocator.
    #[must_use]
    pub fn read_held(&self) -> u64 {
        if let Some(limit) = self.limit()
            && let Some(mut measuring) = self.measuring()
        {
            self.read_heap(&mut measuring, limit, Instant::now());
        }
        self.held()
    }

    /// What the process really holds, or may hold at any moment: its allocations, its sockets with full buffers, and one
    /// pass over a cache. Between two readings of the allocator, and with one that doesn't tell, it follows the count.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.counted().saturating_add_signed(self.held_beyond_count.load(Ordering::Relaxed))
    }

    fn handle_process_limit(&self, process_limit: Option<u64>) {
        let limits = process_limit.map(|process| Limits { process, budget: budget_in(process) });
        self.process_limit.store(process_limit.unwrap_or(NO_LIMIT), Ordering::Relaxed);
        self.limit.store(limits.map_or(NO_LIMIT, |limits| limits.budget), Ordering::Relaxed);
        self.reclaimable.handle_limits(limits);
        match limits {
            Some(Limits { process, budget }) => {
                print_line(format_args!(
                    "the memory budget is {} MiB, for a limit of {} MiB",
                    budget >> 20,
                    process >> 20
                ));
            }
            None => print_line("memory has no limit any more, and so no budget"),
        }
    }

    /// The count, for what counts its memory itself.
    #[must_use]
    pub fn counter(&self) -> &ByteCounter {
        &self.counter
    }

    /// What work has declared.
    #[must_use]
    pub fn counted(&self) -> u64 {
        self.counter.total() / UNDERCOUNT
    }

    /// The highest of the count, what the kernel charges, and what the process holds.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.held().max(self.counted() + self.uncounted())
    }

    fn uncounted(&self) -> u64 {
        self.uncounted.load(Ordering::Relaxed)
    }

    /// The limit of the sum, in bytes.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        Some(self.limit.load(Ordering::Relaxed)).filter(|limit| *limit != NO_LIMIT)
    }

    /// The memory limit of the whole process, in bytes.
    #[must_use]
    pub fn process_limit(&self) -> Option<u64> {
        Some(self.process_limit.load(Ordering::Relaxed)).filter(|limit| *limit != NO_LIMIT)
    }

    /// Counts memory that is in use already, whether it fits or not.
    #[must_use]
    pub fn count(&self, bytes: usize) -> CountedBytes {
        self.counter.count(bytes)
    }

    /// Notes that some counted bytes are for the buffers of a socket. The measurement takes those for full.
    #[must_use]
    pub fn mark_socket_buffers(&self, bytes: usize) -> CountedBytes {
        self.socket_buffers.count(bytes)
    }

    /// Notes that the end of a large buffer is allocated, and not written yet.
    #[must_use]
    pub fn mark_untouched(&self, bytes: usize) -> CountedBytes {
        self.untouched.count(bytes)
    }

    /// Whether `bytes` more fit, or would after [`Self::evict_to_fit`].
    #[must_use]
    pub fn could_fit(&self, priority: Priority, bytes: usize) -> bool {
        self.refresh();
        let missing = self.shortfall(priority, bytes);
        missing == 0 || self.reclaimable.evictable_bytes(missing) >= missing
    }

    /// Whether `bytes` more fit beside the reclaimable memory. It frees only what is expendable.
    #[must_use]
    pub fn fits(&self, priority: Priority, bytes: usize) -> bool {
        self.refresh();
        if self.shortfall(priority, bytes) > 0 {
            self.reclaimable.evict_expendable();
        }
        self.shortfall(priority, bytes) == 0
    }

    /// Whether `bytes` more fit. It evicts reclaimable memory only if that makes them fit.
    #[must_use]
    pub fn evict_to_fit(&self, priority: Priority, bytes: usize) -> bool {
        if self.fits(priority, bytes) {
            return true;
        }
        let missing = self.shortfall(priority, bytes);
        if self.reclaimable.evictable_bytes(missing) >= missing {
            self.reclaimable.evict(missing);
        }
        self.shortfall(priority, bytes) == 0
    }

    /// Counts the memory of new work if [`Self::evict_to_fit`] succeeds, and otherwise counts a refusal.
    #[must_use]
    pub fn evict_and_admit(&self, priority: Priority, bytes: usize) -> Option<CountedBytes> {
        if self.evict_to_fit(priority, bytes) {
            return Some(self.count(bytes));
        }
        self.count_refusal();
        None
    }

    fn shortfall(&self, priority: Priority, bytes: usize) -> u64 {
        let Some(limit) = self.limit() else { return 0 };
        (self.sum() + bytes as u64).saturating_sub(priority.threshold(limit))
    }

    /// By how many bytes the count exceeds the limit. It calls no cache, so a locked cache may ask.
    #[must_use]
    pub fn excess(&self) -> u64 {
        self.limit().map_or(0, |limit| self.counted().saturating_sub(limit))
    }

    /// Whether the sum is above the limit, and a part of it may be free memory that the allocator still holds.
    fn lacks_room_for_step(&self) -> bool {
        self.refresh();
        self.uncounted() > 0 && self.limit().is_some_and(|limit| self.counted() + self.uncounted() > limit)
    }

    /// By how many bytes the buffers that only make the process faster may grow. If it is negative, they should shrink.
    #[must_use]
    pub fn buffer_allowance(&self) -> isize {
        let signed = |bytes| isize::try_from(bytes).unwrap_or(isize::MAX);
        self.limit().map_or(isize::MAX, |limit| signed(limit / 4 * 3) - signed(self.sum()))
    }

    /// Whether responses should be made and written in small parts, one at a time: buffers may not grow, and many clients
    /// don't read. While clients do read, a large part is gone as soon as it is written.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.stalls.len() >= FEW_STALLS && self.buffer_allowance() <= 0
    }

    /// Notes that a client doesn't take what was written for it, until the result is dropped.
    pub(crate) fn begin_stall(&self) -> Stall {
        self.stalls.begin()
    }

    /// Gets back within the limit. It evicts reclaimable memory, and then the connections that have stalled for longest.
    pub(crate) fn evict_excess(&self) {
        // The heartbeats of an idle process cause no measurement.
        if self.stalls.len() > 0 {
            self.refresh();
        }
        if self.excess() == 0 {
            return;
        }
        self.reclaimable.evict_expendable();
        if let excess @ 1.. = self.excess() {
            self.reclaimable.evict(excess);
        }
        self.count_disconnects(self.stalls.evict(self.excess().div_ceil(STALL_BYTES)));
    }

    /// Gets back within the limit before admitted work grows by another step, as far as evictions can do that.
    pub async fn await_evictions(&self) {
        self.evict_excess();
        while self.stalls.is_closing() {
            sleep(CLOSE_TIME).await;
            self.evict_excess();
        }
    }

    /// Waits until the process has room for a large step. Many such steps in a row leave free memory in pieces that the
    /// next one can't use, and the kernel counts those until the allocator returns them.
    pub async fn await_allocator(&self) {
        let deadline = Instant::now() + RETURN_TIME;
        while self.lacks_room_for_step() {
            if self.has_waited_in_vain.load(Ordering::Relaxed) || Instant::now() >= deadline {
                self.has_waited_in_vain.store(true, Ordering::Relaxed);
                return;
            }
            sleep(RETURN_INTERVAL).await;
        }
        self.has_waited_in_vain.store(false, Ordering::Relaxed);
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("used", &self.counter.total()).field("limit", &self.limit()).finish()
    }
}

#[cfg(test)]
mod tests;
