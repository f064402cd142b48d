//! Real clocks disagree, and wall clocks jump. So each process has a monotonic clock and a wall clock of its own, both
//! at a random offset from the time of the simulation.

use overlay_protocol::time::{Millis, Time};

use super::random::Random;

const DAY_MS: u64 = 86_400_000;
/// The true Unix time at which a simulation begins.
pub(super) const UNIX_MS: u64 = 1_700_000_000_000;

/// A step of a wall clock.
#[derive(Clone, Copy)]
pub(super) struct Jump {
    pub(super) at: u64,
    /// Negative if the clock was set back.
    pub(super) by_ms: i64,
}

/// How far a wall clock has been set ahead, at most, since any moment of the period from `since` until now.
///
/// After a jump of -5 s and then one of +8 s, the clock is 8 s ahead for a time that was read between the two, and 3 s
/// ahead for an earlier one. So the result is 8,000.
pub(super) fn set_ahead_ms(jumps: &[Jump], since: u64) -> u64 {
    let mut total_ms = 0;
    let mut ahead_ms = 0;
    for jump in jumps.iter().rev().take_while(|jump| jump.at >= since) {
        total_ms += jump.by_ms;
        ahead_ms = ahead_ms.max(total_ms);
    }
    ahead_ms.unsigned_abs()
}

/// The two clocks of a process. The fields say what they show at time 0 of the simulation.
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

    /// Sets the wall clock to a time that is wrong by up to a day, in either direction. Returns how far it has moved.
    pub(super) fn jump(&mut self, random: &mut Random) -> i64 {
        let before_ms = self.unix_ms;
        let max_error_ms = random.pick(&[50, 20_000, 600_000, DAY_MS]);
        self.unix_ms = random.within(UNIX_MS - max_error_ms..UNIX_MS + max_error_ms);
        self.unix_ms as i64 - before_ms as i64
    }

    pub(super) fn set_back(&mut self, ms: u64) {
        self.unix_ms -= ms;
    }

    /// Sets the wall clock this far ahead of the true time.
    pub(super) fn set_error(&mut self, error_ms: i64) {
        self.unix_ms = UNIX_MS.saturating_add_signed(error_ms);
    }

    /// What the clocks show at a time of the simulation.
    pub(super) fn at(self, now: u64) -> Time {
        Time { now: Millis(self.monotonic_ms + now), unix_ms: self.unix_ms + now }
    }

    /// The time of the simulation at which the monotonic clock shows `at`.
    pub(super) fn when(self, at: Millis) -> u64 {
        at.0.saturating_sub(self.monotonic_ms)
    }
}
