//! A small request makes a daemon send its whole log. So that a peer can't use this to exhaust the daemon, each link
//! may be sent the log only a few times a minute.

use crate::time::Millis;

/// How many times within one window a link may be sent everything that the log holds or gets meanwhile.
const MAX_READS: u64 = 3;
const WINDOW_MS: u64 = 60_000;
/// An answer should take a link about this long. The peer can then turn to a faster link before it is far behind.
const ANSWER_MS: u64 = 1_000;
const MAX_ANSWER_MS: u64 = 3_000;
const MIN_ANSWER_BYTES: u64 = 96 << 10;
pub(in crate::gossip) const MAX_ANSWER_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, Debug)]
struct Window {
    began_at: Millis,
    /// The total of all bytes that had been logged when it began.
    logged_bytes: u64,
}

/// The bytes that one link may be sent in answers.
#[derive(Debug, Default)]
pub(in crate::gossip) struct AnswerQuota {
    window: Option<Window>,
    spent: u64,
    last_answer_bytes: u64,
    last_answer_at: Millis,
}

impl AnswerQuota {
    /// Begins a new window if the last one is over, and returns whether the link may get another answer. The log holds
    /// up to `store_bytes`, and `logged_bytes` is the total of all that was ever added to it.
    pub(in crate::gossip) fn check(&mut self, store_bytes: u64, logged_bytes: u64, now: Millis) -> bool {
        let window = match self.window {
            Some(window) if now.since(window.began_at) < WINDOW_MS => window,
            _ => {
                self.spent = 0;
                Window { began_at: now, logged_bytes }
            }
        };
        self.window = Some(window);
        let new_bytes = logged_bytes - window.logged_bytes;
        self.spent < MAX_READS * (store_bytes + new_bytes)
    }

    /// The size at which the next answer ends. A peer asks again when it has the last one, which shows the link's rate.
    pub(in crate::gossip) fn answer_bytes(&self, round_trip_ms: u64, now: Millis) -> u64 {
        let bytes_per_ms = self.last_answer_bytes / now.since(self.last_answer_at).max(1);
        // The link is idle for a round trip between two answers, so they must last for several.
        let duration_ms = (ANSWER_MS + 4 * round_trip_ms).min(MAX_ANSWER_MS);
        (bytes_per_ms * duration_ms).clamp(MIN_ANSWER_BYTES, MAX_ANSWER_BYTES)
    }

    pub(in crate::gossip) fn handle_answer(&mut self, bytes: u64, now: Millis) {
        self.spend(bytes);
        self.last_answer_bytes = bytes;
        self.last_answer_at = now;
    }

    pub(in crate::gossip) fn spend(&mut self, bytes: u64) {
        self.spent += bytes;
    }
}
