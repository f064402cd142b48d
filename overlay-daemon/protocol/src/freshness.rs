//! A frame may have waited in a queue for any time, so its arrival says nothing about the present. Only an answer
//! proves that a session is *fresh*, and only as of the time when its question was sent: everything that the other side
//! had sent before that time has arrived.
//!
//! The question is the request that opens a session or stream, and then a ping. Clients and daemons both follow one
//! schedule, with one ping at a time:
//!
//! | Since the last question | The next ping is sent |
//! | --- | --- |
//! | [`EARLY_PING_MS`] | as soon as any frame arrives, since the process is awake then, and the session may be busy |
//! | [`PING_MS`] | in any case |
//!
//! So an answer may take 2.5 s on a quiet session, and 3.75 s on a busy one, before the session stops being fresh.

use crate::time::Millis;
use crate::transport::Transport;

/// A session is fresh for this long after a question that it has answered.
pub const FRESH_MS: u64 = 7_500;
/// The longest time from one question to the next, if the first has its answer.
pub const PING_MS: u64 = ping_interval_ms(FRESH_MS);
/// The time that is left for the answer then.
pub const PONG_TIMEOUT_MS: u64 = FRESH_MS - PING_MS;
/// From this time on, a frame that arrives prompts the next question.
pub const EARLY_PING_MS: u64 = PING_MS / 2;

/// For how long an answer keeps a link between daemons fresh. No setting changes that, since the promises depend on it.
#[must_use]
pub const fn fresh_ms(transport: Option<Transport>) -> u64 {
    match transport {
        Some(Transport::Tor) => 2 * FRESH_MS,
        Some(Transport::Tcp | Transport::Quic) | None => FRESH_MS,
    }
}

/// The longest time between two pings that leaves a third of `fresh_ms` for the answer.
pub const fn ping_interval_ms(fresh_ms: u64) -> u64 {
    fresh_ms / 3 * 2
}

/// What the answers on one session have proved.
#[derive(Clone, Copy, Debug)]
pub struct Freshness {
    /// When the last question was sent that was answered in time.
    asked_at: Millis,
    fresh_ms: u64,
}

impl Default for Freshness {
    fn default() -> Self {
        Self::new(FRESH_MS, Millis(0))
    }
}

impl Freshness {
    /// A session whose first question is sent `now`. The caller relies on nothing before that has its answer.
    pub fn new(fresh_ms: u64, now: Millis) -> Self {
        Self { asked_at: now, fresh_ms }
    }

    /// Handles the answer to a ping. One that took more than half of the time is ignored: the next would come too late,
    /// and the session would be fresh and stale in turns.
    pub fn handle_answer(&mut self, asked_at: Millis, now: Millis) {
        if now.since(asked_at) <= self.fresh_ms / 2 {
            self.asked_at = self.asked_at.max(asked_at);
        }
    }

    /// When the last question was sent that was answered in time.
    pub(crate) fn asked_at(&self) -> Millis {
        self.asked_at
    }

    /// When the session stops being fresh, unless another answer comes.
    pub fn stale_at(&self) -> Millis {
        self.asked_at.after(self.fresh_ms)
    }

    /// Whether the last answer still counts.
    pub fn is_fresh(&self, now: Millis) -> bool {
        now < self.stale_at()
    }

    /// When a session whose last frame came at `heard_at` counts as silent, and not only as slow. If nothing has come
    /// since the unanswered ping was due, that is as soon as it is stale.
    pub(crate) fn silent_at(&self, heard_at: Millis) -> Millis {
        let ping_due_at = self.asked_at.after(ping_interval_ms(self.fresh_ms));
        if heard_at <= ping_due_at { self.stale_at() } else { heard_at.after(self.fresh_ms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_from_its_question_unless_it_is_late() {
        for (asked_at, answered_at, stale_at) in [(5_000, 5_001, 12_500), (5_000, 8_750, 12_500), (5_000, 8_751, 8_500)]
        {
            let mut freshness = Freshness::new(FRESH_MS, Millis(1_000));
            freshness.handle_answer(Millis(asked_at), Millis(answered_at));
            assert_eq!(freshness.stale_at(), Millis(stale_at), "answered at {answered_at}");
        }
    }

    #[test]
    fn frames_delay_only_the_silence() {
        let freshness = Freshness::new(FRESH_MS, Millis(0));
        assert_eq!(freshness.silent_at(Millis(5_000)), Millis(7_500));
        assert_eq!(freshness.silent_at(Millis(7_000)), Millis(14_500));
        assert!(!freshness.is_fresh(Millis(7_500)));
    }
}
