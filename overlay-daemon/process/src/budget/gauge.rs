//! Asks the kernel what the process may take, and what it does take.
//!
//! A gauge has no timer. The budget asks it before each decision, and it reads the kernel's files only if that is due. So
//! an idle process reads nothing, and one that is nearly full reads every few milliseconds.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use super::cgroup::{Cgroup, KernelMemory, read_if_present};
use super::heap::Allocator;

/// What the process takes without any client, and some slack of its allocator.
const PROCESS_BYTES: u64 = 4 << 20;
/// How long a limit that was read is believed.
const LIMIT_INTERVAL: Duration = Duration::from_millis(250);
/// The next measurement is due before memory that grows this fast could use up the budget.
const MAX_GROWTH_PER_MS: u64 = 2 << 20;
const MIN_INTERVAL: Duration = Duration::from_millis(2);

/// The budget of a process with this memory limit. The margin is for what no budget may refuse.
pub(super) fn budget_in(memory_limit: u64) -> u64 {
    let margin = memory_limit / 10;
    (memory_limit - margin).saturating_sub(PROCESS_BYTES).max(memory_limit / 2)
}

/// What the process has counted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Count {
    pub(super) total: u64,
    /// The part of it that the buffers of sockets may take.
    pub(super) socket_buffers: u64,
}

/// Finds the limit, and measures the process.
#[derive(Debug)]
pub(super) struct Gauge {
    cgroup: Option<Cgroup>,
    /// The limit that an administrator has chosen.
    max_limit: Option<u64>,
    allocator: Allocator,
    is_allocator_started: bool,
    /// Whether the process has been alone in its cgroup. Otherwise the cgroup's account includes other programs.
    owns_cgroup: bool,
    limit: Option<u64>,
    read_limit_at: Instant,
    schedule: Schedule,
}

impl Gauge {
    pub(super) fn new(max_limit: Option<u64>, allocator: Allocator, now: Instant) -> Self {
        Self {
            cgroup: Cgroup::of_this_process(),
            max_limit,
            allocator,
            is_allocator_started: false,
            owns_cgroup: false,
            limit: max_limit,
            read_limit_at: now,
            schedule: Schedule::new(now),
        }
    }

    /// The memory limit of the process. While it can't be read, the last one stays.
    pub(super) fn limit(&mut self, now: Instant) -> Option<u64> {
        if let Some(cgroup) = &self.cgroup
            && now >= self.read_limit_at
        {
            self.read_limit_at = now + LIMIT_INTERVAL;
            if let Ok(limit) = cgroup.limit() {
                self.limit = limit.into_iter().chain(self.max_limit).min();
            }
            // The command of a probe may join later, and takes next to nothing.
            self.owns_cgroup = self.owns_cgroup || (self.limit.is_some() && cgroup.has_one_process().unwrap_or(false));
        }
        self.limit
    }

    /// Returns what the process takes beyond an idle one, if a measurement is due.
    pub(super) fn measure(&mut self, count: Count, budget: u64, now: Instant) -> Option<u64> {
        if !self.schedule.is_due(count.total, now) {
            return None;
        }
        let Ok(taken) = self.taken_bytes(count) else {
            self.schedule.postpone(now);
            return None;
        };
        if let Allocator::Returning { start, .. } = self.allocator
            && taken > budget / 2
            && !self.is_allocator_started
        {
            self.is_allocator_started = start();
        }
        // The budget has left these out already.
        let taken = taken.saturating_sub(PROCESS_BYTES);
        self.schedule.handle_measured(taken, count.total, budget, now);
        Some(taken)
    }

    fn taken_bytes(&self, count: Count) -> io::Result<u64> {
        let heap = match self.allocator {
            Allocator::Keeping => 0,
            Allocator::Returning { .. } => anonymous_bytes()?,
        };
        let kernel = match &self.cgroup {
            Some(cgroup) if self.owns_cgroup => cgroup.kernel_memory()?,
            _ => KernelMemory::default(),
        };
        // The kernel's objects include caches of file names, which it frees only when the cgroup is full. The objects of our
        // sockets take less than the count, so the count caps what those caches can add.
        let objects = kernel.objects.min(count.total);
        // A socket may fill at any moment, and the kernel can't use the free memory that the allocator still holds.
        let sockets = kernel.sockets.max(count.socket_buffers);
        Ok(heap + objects + sockets)
    }
}

/// The resident memory of the process that belongs to no file (proc_pid_status(5)).
fn anonymous_bytes() -> io::Result<u64> {
    let status = read_if_present(Path::new("/proc/self/status"))?;
    let kib =
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")?.trim().parse::<u64>().ok());
    Ok(kib.unwrap_or(0) << 10)
}

/// Decides when to measure.
#[derive(Debug)]
struct Schedule {
    due_at: Instant,
    /// Counted work may reuse free memory that the last measurement has taken for uncounted. So the next one is also due
    /// when the count exceeds this.
    due_above: u64,
}

impl Schedule {
    fn new(now: Instant) -> Self {
        Self { due_at: now, due_above: 0 }
    }

    fn is_due(&self, counted: u64, now: Instant) -> bool {
        now >= self.due_at || counted > self.due_above
    }

    fn postpone(&mut self, now: Instant) {
        self.due_at = now + LIMIT_INTERVAL;
        self.due_above = u64::MAX;
    }

    fn handle_measured(&mut self, taken: u64, counted: u64, budget: u64, now: Instant) {
        let free = budget.saturating_sub(taken.max(counted));
        self.due_at = now + Duration::from_millis(free / MAX_GROWTH_PER_MS).clamp(MIN_INTERVAL, LIMIT_INTERVAL);
        self.due_above = counted + (free / 4).max(budget / 128);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_budget_leaves_room_for_the_process() {
        assert_eq!([4, 32, 128, 1_024].map(|mib| budget_in(mib << 20) >> 20), [2, 24, 111, 917]);
    }

    #[test]
    fn a_fuller_process_is_measured_sooner() {
        let now = Instant::now();
        for (taken, interval_ms, growth) in [(0, 64, 32), (120, 4, 2), (200, 2, 1)] {
            let mut schedule = Schedule::new(now);
            schedule.handle_measured(taken * MIB, 0, 128 * MIB, now);
            assert!(!schedule.is_due(growth * MIB, now + Duration::from_millis(interval_ms - 1)));
            assert!(schedule.is_due(0, now + Duration::from_millis(interval_ms)));
            assert!(schedule.is_due(growth * MIB + 1, now));
        }
    }

    #[test]
    fn empty_socket_buffers_are_no_room_for_the_heap() {
        let now = Instant::now();
        let allocator = Allocator::Returning { start: || true, allocated: || None };
        let mut gauge = Gauge::new(None, allocator, now);
        // The heap of this process stands for memory that was freed, and that nobody counts any more.
        let _heap = std::hint::black_box(vec![1_u8; 16 << 20]);
        let count = Count { total: 1_024 * MIB, socket_buffers: 1_024 * MIB };
        assert!(gauge.measure(count, 2_048 * MIB, now).unwrap() >= count.total + 16 * MIB - PROCESS_BYTES);
    }
}
