//! A message's timeout includes its wait behind earlier ones. So `pub` reads only as far ahead as the mesh accepts in a
//! part of that time, and a full link slows it down instead of ending it.

use std::time::Duration;

const FIRST_LIMIT: usize = 4;
const MAX_LIMIT: usize = 1_024;
/// The queue should delay a message by one such part of its timeout.
const TIMEOUT_PARTS: u32 = 16;

/// How many messages may wait for their answers.
pub(super) struct ReadAhead {
    limit: usize,
    max_delay: Duration,
    fastest: Duration,
}

impl ReadAhead {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { limit: FIRST_LIMIT, max_delay: timeout / TIMEOUT_PARTS, fastest: Duration::MAX }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn handle_accepted(&mut self, elapsed: Duration) {
        self.fastest = self.fastest.min(elapsed);
        let limit = if elapsed - self.fastest <= self.max_delay { self.limit + 1 } else { self.limit - 1 };
        self.limit = limit.clamp(1, MAX_LIMIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pub_reads_far_ahead_on_a_long_link_but_not_on_a_full_one() {
        for (round_trip_ms, ms_per_message, expected) in [(2_000, 0, 1_024..=1_024), (1, 60, 10..=20)] {
            let mut read_ahead = ReadAhead::new(Duration::from_secs(10));
            for _ in 0..2_000 {
                read_ahead
                    .handle_accepted(Duration::from_millis(round_trip_ms + ms_per_message * read_ahead.limit() as u64));
            }
            assert!(expected.contains(&read_ahead.limit()), "{}", read_ahead.limit());
        }
    }
}
