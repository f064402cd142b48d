//! The two clocks of one process.

use super::random::Random;
use crate::time::{Millis, Time};

const DAY_MS: u64 = 86_400_000;
/// The right time at which a simulation begins.
pub(super) const UNIX_MS: u64 = 1_700_000_000_000;

/// A wall clock was set.
#[derive(Clone, Copy)]
pub(super) struct Jump {
    pub(super) at: u64,
    pub(super) by_ms: i64,
}

/// How far a wall clock is from where it was at any time of a period, at most.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Drift {
    pub(super) back_ms: u64,
    pub(super) ahead_ms: u64,
}

impl Drift {
    /// The period is from `since` until now.
    pub(super) fn of(jumps: &[Jump], since: u64) -> Self {
        let mut drift = Self::default();
        let mut total_ms = 0;
        for jump in jumps.iter().rev().take_while(|jump| jump.at >= since) {
            total_ms += jump.by_ms;
            let farthest = if total_ms < 0 { &mut drift.back_ms } else { &mut drift.ahead_ms };
            *farthest = total_ms.unsigned_abs().max(*farthest);
        }
        drift
    }
}

/// What a process's clocks show when the simulation begins.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    monotonic_ms: u64,
    unix_ms: u64,
}

impl Clock {
    pub(super) fn new(random: &mut Random) -> Self {
        let mut clock = Self { monotonic_ms: random.within(DAY_MS..2 * DAY_MS), unix_ms: UNIX_MS };
        clock.jump(random);
        clock
    }

    /// Sets the wall clock to a time that is wrong by up to a day, in either direction. Returns by how much it has moved.
    pub(super) fn jump(&mut self, random: &mut Random) -> i64 {
        let before_ms = self.unix_ms;
        let error_ms = random.pick(&[50, 20_000, 600_000, DAY_MS]);
        self.unix_ms = random.within(UNIX_MS - error_ms..UNIX_MS + error_ms);
        self.unix_ms as i64 - before_ms as i64
    }

    /// Sets the wall clock so far ahead of the right time.
    pub(super) fn set_error(&mut self, error_ms: i64) {
        self.unix_ms = UNIX_MS.saturating_add_signed(error_ms);
    }

    pub(super) fn at(self, now: u64) -> Time {
        Time { now: Millis(self.monotonic_ms + now), unix_ms: self.unix_ms + now }
    }

    /// The time of the simulation at which the monotonic clock shows `at`.
    pub(super) fn when(self, at: Millis) -> u64 {
        at.0.saturating_sub(self.monotonic_ms)
    }
}
