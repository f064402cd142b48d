//! Time as it passes for the mesh, also while this machine stands still.

use overlay_protocol::time::{Millis, Time};
use overlay_transport::system::clock::Clock;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// Clocks are read one after another, so they always differ a little. The margin of a resumption covers this much.
const TOLERANCE_MS: u64 = 1_000;

/// What the clocks of this machine say at one moment.
#[derive(Clone, Copy, Debug)]
struct Reading {
    /// Stands still while the machine sleeps or is paused.
    monotonic: Millis,
    /// Counts sleep.
    boot_ms: u64,
    /// Is set forward after a virtual machine was paused. May also be set back.
    unix_ms: u64,
}

impl Reading {
    fn of(clock: Clock) -> Self {
        let boot = clock_gettime(ClockId::Boottime);
        let boot_ms = u64::try_from(boot.tv_sec * 1_000 + boot.tv_nsec / 1_000_000).unwrap_or(0);
        Self { monotonic: clock.now(), boot_ms, unix_ms: clock.unix_ms() }
    }
}

/// A monotonic clock that advances by the most that any clock of this machine does.
#[derive(Debug)]
pub(super) struct ElapsedClock {
    clock: Clock,
    last: Reading,
    /// How long the machine has stood still.
    suspended_ms: u64,
    /// The monotonic time at which that was last noticed.
    woke_at: Millis,
}

impl ElapsedClock {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, last: Reading::of(clock), suspended_ms: 0, woke_at: Millis(0) }
    }

    pub(super) fn time(&mut self) -> Time {
        Time { now: self.advance(Reading::of(self.clock)), unix_ms: self.last.unix_ms }
    }

    /// Converts a time of this clock to an instant for a timer.
    pub(super) fn instant_at(&self, at: Millis) -> Instant {
        self.clock.instant_at(at.before(self.suspended_ms))
    }

    /// Converts an instant. `None` if the machine may have stood still since then.
    pub(super) fn millis_at(&self, at: Instant) -> Option<Millis> {
        Some(self.clock.millis_at(at)).filter(|at| *at > self.woke_at).map(|at| at.after(self.suspended_ms))
    }

    fn advance(&mut self, now: Reading) -> Millis {
        let last = std::mem::replace(&mut self.last, now);
        let passed_ms = now.boot_ms.saturating_sub(last.boot_ms).max(now.unix_ms.saturating_sub(last.unix_ms));
        let suspended_ms = passed_ms.saturating_sub(now.monotonic.since(last.monotonic));
        if suspended_ms > TOLERANCE_MS {
            self.suspended_ms = self.suspended_ms.saturating_add(suspended_ms);
            self.woke_at = now.monotonic;
        }
        now.monotonic.after(self.suspended_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_and_pauses_count_once() {
        for (case, boot_ms, unix_ms, want) in [
            ("running", 11, 9, 10),
            ("slept", 60_000, 60_000, 60_000),
            ("paused", 10, 60_000, 60_000),
            ("set back", 10, -60_000, 10),
            ("slept and set back", 60_000, -5, 60_000),
        ] {
            let mut clock = ElapsedClock::new(Clock::start());
            let start = clock.last;
            let later = Reading {
                monotonic: start.monotonic.after(10),
                boot_ms: start.boot_ms + boot_ms,
                unix_ms: start.unix_ms.saturating_add_signed(unix_ms),
            };
            for _ in 0..2 {
                assert_eq!(clock.advance(later).since(start.monotonic), want, "{case}");
            }
            // A ping from before the sleep says nothing about the time after it.
            let ping = clock.clock.instant_at(start.monotonic);
            assert_eq!(clock.millis_at(ping), (want == 10).then_some(start.monotonic), "{case}");
        }
    }
}
