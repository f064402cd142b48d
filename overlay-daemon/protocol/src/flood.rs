//! The limit on useless frames: those that are rejected or dropped, or that cost an answer and bring
//! nothing. Messages, chunks and gossip records that are accepted never count, so traffic is not slowed.

use crate::time::Millis;
use crate::token_bucket::TokenBucket;

/// Useless frames a second that a session may send in the long run.
pub const FRAMES_PER_SECOND: u32 = 1_000;
/// Useless frames that a session may send at once: the chunks of two dozen messages that were rejected while
/// they were on their way.
pub const FRAMES_AT_ONCE: u32 = 4_000;
/// A rejected START counts as so many frames, since its token's signature was verified first.
pub const FRAMES_PER_START: u32 = 5;
/// Milliseconds for which a session above the limit is not read.
pub const PAUSE_MS: u64 = 100;
/// Milliseconds of such pauses after which the session ends.
pub const MAX_PAUSES_MS: u64 = 10_000;

/// What to do with a session that has sent useless frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FloodVerdict {
    /// Nothing.
    Continue,
    /// Don't read from it until this time.
    Pause(Millis),
    /// End it.
    Close,
}

/// Counts the useless frames of one session.
#[derive(Clone, Debug)]
pub struct FloodGuard {
    bucket: TokenBucket,
    /// When the current series of pauses began. It ends once half of the bucket has refilled.
    pausing_since: Option<Millis>,
}

impl FloodGuard {
    /// Creates a guard that has counted nothing.
    #[must_use]
    pub fn new(now: Millis) -> Self {
        Self { bucket: TokenBucket::new(FRAMES_PER_SECOND, FRAMES_AT_ONCE, now), pausing_since: None }
    }

    /// Counts `frames` useless frames.
    pub fn count(&mut self, frames: u32, now: Millis) -> FloodVerdict {
        if self.bucket.wait_for(FRAMES_AT_ONCE / 2, now) == 0 {
            self.pausing_since = None;
        }
        if (0..frames).all(|_| self.bucket.take(now)) {
            return FloodVerdict::Continue;
        }
        let since = *self.pausing_since.get_or_insert(now);
        if now.since(since) < MAX_PAUSES_MS { FloodVerdict::Pause(now.after(PAUSE_MS)) } else { FloodVerdict::Close }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// F6: a flood is throttled, then the session ends. The number of frames that are read is bounded.
    #[test]
    fn f6_ten_million_frames_are_throttled_then_the_session_ends() {
        let mut guard = FloodGuard::new(Millis(0));
        let mut now = Millis(0);
        let mut read = 0_u64;
        while read < 10_000_000 {
            read += 1;
            match guard.count(1, now) {
                FloodVerdict::Continue => {}
                FloodVerdict::Pause(until) => now = until,
                FloodVerdict::Close => break,
            }
        }
        let most = u64::from(FRAMES_AT_ONCE) + u64::from(FRAMES_PER_SECOND) * (MAX_PAUSES_MS + PAUSE_MS) / 1_000;
        assert!(read <= most + MAX_PAUSES_MS / PAUSE_MS + 1, "{read} frames");
        assert_eq!(now, Millis(MAX_PAUSES_MS));
    }

    #[test]
    fn useless_frames_within_the_rate_are_free() {
        let mut guard = FloodGuard::new(Millis(0));
        for second in 0..10_000 {
            assert_eq!(guard.count(FRAMES_PER_SECOND, Millis(second * 1_000)), FloodVerdict::Continue);
        }
    }

    #[test]
    fn a_burst_is_forgotten_once_the_session_is_calm() {
        let mut guard = FloodGuard::new(Millis(0));
        for minute in 0..100 {
            let now = Millis(minute * 60_000);
            assert_eq!(guard.count(FRAMES_AT_ONCE, now), FloodVerdict::Continue);
            assert_eq!(guard.count(1, now), FloodVerdict::Pause(now.after(PAUSE_MS)));
        }
    }
}
