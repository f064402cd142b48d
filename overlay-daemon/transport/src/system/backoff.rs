//! Growing delays between attempts.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// Delays that double up to a limit. Jitter then makes each up to twice as long, so that those who have failed together
/// don't try again at the same moment.
#[derive(Debug)]
pub struct Backoff {
    longest: Duration,
    builder: ExponentialBuilder,
    delays: ExponentialBackoff,
}

impl Backoff {
    /// Delays from `first` to `longest`, before jitter.
    #[must_use]
    pub fn new(first: Duration, longest: Duration) -> Self {
        let builder = doubling(first, longest).with_jitter();
        Self { longest, builder, delays: builder.build() }
    }

    /// Draws the jitter from `seed`, so that a simulation can be repeated.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        let builder = self.builder.with_jitter_seed(seed);
        Self { builder, delays: builder.build(), ..self }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.delays.next().unwrap_or(self.longest)
    }

    /// Starts again with the shortest delay.
    pub fn reset(&mut self) {
        self.delays = self.builder.build();
    }
}

/// `first`, doubled `times` times, but at most `longest`. It has no jitter, and serves loops that count their failures.
#[must_use]
pub fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    let delays = doubling(first, longest).build();
    // The delays never end. `take_while` stops at `longest`, so that a huge `times` takes only a few iterations.
    delays.take_while(|delay| *delay < longest).nth(times as usize).unwrap_or(longest)
}

fn doubling(first: Duration, longest: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new().with_min_delay(first).with_max_delay(longest).without_max_times()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_secs(1);
    const LONGEST: Duration = Duration::from_secs(60);

    #[test]
    fn delays_double_up_to_the_longest() {
        let seconds = [0, 1, 2, 5, 6, 31, 32, u32::MAX].map(|times| doubled(FIRST, times, LONGEST).as_secs());
        assert_eq!(seconds, [1, 2, 4, 32, 60, 60, 60, 60]);
    }

    #[test]
    fn jitter_at_most_doubles_a_delay_and_a_reset_starts_again() {
        let mut backoff = Backoff::new(FIRST, LONGEST);
        for _ in 0..2 {
            for times in 0..100 {
                let least = doubled(FIRST, times, LONGEST);
                assert!((least..=2 * least).contains(&backoff.next_delay()), "after {times} failures");
            }
            backoff.reset();
        }
    }

    #[test]
    fn only_a_seed_repeats_the_jitter() {
        let delays = |mut backoff: Backoff| [(); 10].map(|()| backoff.next_delay());
        let new = || Backoff::new(FIRST, LONGEST);
        assert_eq!(delays(new().with_seed(7)), delays(new().with_seed(7)));
        assert_ne!(delays(new()), delays(new()));
    }
}
