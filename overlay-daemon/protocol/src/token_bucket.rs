//! The rate limiter behind quotas, caps and the bounds on floods.

use crate::time::Millis;

/// A token bucket that refills at a constant rate, up to a burst.
///
/// Counts thousandths of a token, so that a millisecond counts even at one token a second. If the clock
/// jumps, it grants at most one burst.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    per_second: u64,
    capacity: u64,
    level: u64,
    /// What is paid off before the level rises again.
    debt: u64,
    refilled_at: Millis,
}

impl TokenBucket {
    /// Creates a full bucket of `burst` tokens that gets `per_second` new ones a second.
    #[must_use]
    pub fn new(per_second: u32, burst: u32, now: Millis) -> Self {
        let capacity = u64::from(burst) * 1000;
        Self { per_second: u64::from(per_second), capacity, level: capacity, debt: 0, refilled_at: now }
    }

    /// Returns the same bucket with another rate and burst. It keeps its tokens, as far as they fit.
    #[must_use]
    pub fn resized(&self, per_second: u32, burst: u32, now: Millis) -> Self {
        let mut old = self.clone();
        old.refill(now);
        let new = Self::new(per_second, burst, now);
        Self { level: old.level.min(new.capacity), debt: old.debt, ..new }
    }

    /// Takes one token. Returns false if there is none.
    pub fn take(&mut self, now: Millis) -> bool {
        self.refill(now);
        let has_token = self.level >= 1000;
        if has_token {
            self.level -= 1000;
        }
        has_token
    }

    /// Takes `tokens`, and goes into debt for those that are lacking.
    pub fn charge(&mut self, tokens: u32, now: Millis) {
        self.refill(now);
        let cost = u64::from(tokens) * 1000;
        self.debt += cost.saturating_sub(self.level);
        self.level = self.level.saturating_sub(cost);
    }

    /// Milliseconds until the bucket is half full.
    #[must_use]
    pub fn wait_for_half(&self, now: Millis) -> u64 {
        self.wait_for(u32::try_from(self.capacity / 2000).unwrap_or(u32::MAX), now)
    }

    /// Milliseconds until there is a token; 0 if there is one.
    #[must_use]
    pub fn wait_ms(&self, now: Millis) -> u64 {
        self.wait_for(1, now)
    }

    /// Milliseconds until there are `tokens`, if none is taken meanwhile.
    #[must_use]
    pub fn wait_for(&self, tokens: u32, now: Millis) -> u64 {
        let level = self.level.saturating_add(now.since(self.refilled_at).saturating_mul(self.per_second));
        (u64::from(tokens) * 1000 + self.debt).saturating_sub(level).div_ceil(self.per_second.max(1))
    }

    fn refill(&mut self, now: Millis) {
        let gained = now.since(self.refilled_at).saturating_mul(self.per_second);
        let repaid = gained.min(self.debt);
        self.debt -= repaid;
        self.level = self.level.saturating_add(gained - repaid).min(self.capacity);
        self.refilled_at = self.refilled_at.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks for a token ten times, and returns how many were granted.
    fn take_up_to_ten(bucket: &mut TokenBucket, now: Millis) -> usize {
        let mut taken = 0;
        for _ in 0..10 {
            if bucket.take(now) {
                taken += 1;
            }
        }
        taken
    }

    /// I-9, G-6: an empty bucket says when it has the next token.
    #[test]
    fn a_bucket_refills_with_time() {
        let mut bucket = TokenBucket::new(200, 3, Millis(0));
        let taken = take_up_to_ten(&mut bucket, Millis(0));
        assert_eq!((taken, bucket.wait_ms(Millis(0))), (3, 5));
        assert!(!bucket.take(Millis(4)) && bucket.take(Millis(5)));
    }

    /// G9
    #[test]
    fn a_jumping_clock_grants_one_burst() {
        for jump in [0, 86_400_000, u64::MAX] {
            let mut bucket = TokenBucket::new(u32::MAX, 4, Millis(1_000));
            while bucket.take(Millis(1_000)) {}
            assert_eq!(take_up_to_ten(&mut bucket, Millis(jump)), if jump > 1_000 { 4 } else { 0 });
        }
    }
}
