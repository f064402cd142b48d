//! The two clocks of one process.

use super::random::Random;
use crate::time::{Millis, Time};

const DAY_MS: u64 = 86_400_000;
/// The right time at which a simulation begins.
pub(super) const UNIX_MS: u64 = 1_700_000_000_000;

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

    /// Sets the wall clock to a time that is wrong by up to a day, in either direction.
    pub(super) fn jump(&mut self, random: &mut Random) {
        let error_ms = random.pick(&[50, 20_000, 600_000, DAY_MS]);
        self.unix_ms = random.within(UNIX_MS - error_ms..UNIX_MS + error_ms);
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
