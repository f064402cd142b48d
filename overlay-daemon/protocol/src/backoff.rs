//! When to retry what a peer has rejected for now (C-3): after exponential delays with jitter, and not for
//! ever.

use crate::time::Millis;

/// Milliseconds before the first retry, if the rejection names no time.
pub const INITIAL_DELAY_MS: u64 = 250;
/// Milliseconds before any retry, at most. A longer time that a rejection asks for is cut to this.
pub const MAX_DELAY_MS: u64 = 60_000;
/// Milliseconds from the first of several rejections in a row to the last retry. Then the session ends, and
/// a new one is dialed.
pub const GIVE_UP_MS: u64 = 300_000;
/// Jitter adds up to this part of a delay, so that daemons that were rejected together don't retry
/// together.
const JITTER_DIVISOR: u64 = 4;

/// Counts rejections in a row, and computes the delay after each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backoff {
    rejections: u32,
    since: Option<Millis>,
}

impl Backoff {
    /// Returns the milliseconds to wait after one more rejection, which asks for `retry_after_ms`. None
    /// after [`GIVE_UP_MS`].
    pub fn next_delay(&mut self, retry_after_ms: u64, now: Millis, jitter: &mut Jitter) -> Option<u64> {
        let since = *self.since.get_or_insert(now);
        if now.since(since) >= GIVE_UP_MS {
            return None;
        }
        let doubled = INITIAL_DELAY_MS.saturating_mul(1 << self.rejections.min(16));
        self.rejections = self.rejections.saturating_add(1);
        let delay = doubled.max(retry_after_ms).min(MAX_DELAY_MS);
        Some(delay + jitter.below(delay / JITTER_DIVISOR + 1))
    }

    /// Whether there was a rejection since the last [reset](Self::reset).
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.since.is_some()
    }

    /// Something was accepted: the next rejection is the first.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

/// A pseudo-random generator for the jitter of retries: SplitMix64 (Steele, Lea and Flood, OOPSLA 2014).
/// Not for anything secret.
#[derive(Clone, Debug)]
pub struct Jitter(u64);

impl Jitter {
    /// Creates a generator with this seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31).checked_rem(bound).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// C-3: a delay is never shorter than asked for, and has at most a quarter of jitter.
    #[test]
    fn delays_double_to_a_maximum() {
        let mut backoff = Backoff::default();
        let mut jitter = Jitter::new(1);
        let mut delay = |retry_after| backoff.next_delay(retry_after, Millis(0), &mut jitter).unwrap();
        for (retry_after, least) in [
            (0, 250),
            (0, 500),
            (4_000, 4_000),
            (0, 2_000),
            (0, 4_000),
            (0, 8_000),
            (0, 16_000),
            (0, 32_000),
            (0, 60_000),
            (1, 60_000),
        ] {
            let got = delay(retry_after);
            assert!((least..=least + least / 4).contains(&got), "{got} for at least {least}");
        }
        backoff.reset();
        assert!(backoff.next_delay(0, Millis(0), &mut jitter).unwrap() <= 312, "it starts again");
    }

    #[test]
    fn it_gives_up() {
        let mut backoff = Backoff::default();
        let mut jitter = Jitter::new(1);
        assert!(backoff.next_delay(0, Millis(7), &mut jitter).is_some());
        assert!(backoff.next_delay(0, Millis(GIVE_UP_MS + 6), &mut jitter).is_some());
        assert_eq!(backoff.next_delay(0, Millis(GIVE_UP_MS + 7), &mut jitter), None);
    }

    #[test]
    fn seeds_differ() {
        let rows = [1, 2, 3].map(|seed| {
            let mut jitter = Jitter::new(seed);
            [(); 8].map(|()| jitter.below(1_000))
        });
        assert!(rows[0] != rows[1] && rows[1] != rows[2] && rows[0].iter().any(|n| *n != rows[0][0]));
        assert_eq!(Jitter::new(9).below(0), 0);
    }

    /// F4: a peer that asks for the longest possible delay gets the maximum, at any time.
    #[test]
    fn f4_the_longest_delay_is_clamped() {
        for (retry_after, now) in [(u64::MAX, 0), (u64::MAX - 1, u64::MAX), (u64::MAX, u64::MAX / 2)] {
            let mut backoff = Backoff::default();
            for _ in 0..100 {
                let got = backoff.next_delay(retry_after, Millis(now), &mut Jitter::new(retry_after)).unwrap();
                assert!((MAX_DELAY_MS..=MAX_DELAY_MS + MAX_DELAY_MS / 4).contains(&got), "{got}");
            }
        }
    }
}
