//! Answers are sized to last equally long on all slow links, so only their rates tell such links apart.

use crate::time::Millis;

/// A link is slow if a large message or an answer takes this long, apart from the round trip.
pub(in crate::gossip) const SLOW_MS: u64 = 500;

/// How fast a link has delivered its last answer, beside whatever else it carried.
#[derive(Debug, Default)]
pub(in crate::gossip) struct AnswerRate {
    asked_at: Millis,
    bytes: u64,
    bytes_per_ms: Option<u64>,
}

impl AnswerRate {
    pub(in crate::gossip) fn handle_want(&mut self, now: Millis) {
        self.asked_at = now;
        self.bytes = 0;
    }

    /// A message of the answer is complete.
    pub(in crate::gossip) fn handle_message(&mut self, bytes: u64, now: Millis) {
        self.bytes += bytes;
        let elapsed_ms = now.since(self.asked_at).max(1);
        let bytes_per_ms = Some(self.bytes / elapsed_ms);
        // A short answer shows only that the link is at least that fast.
        self.bytes_per_ms = if elapsed_ms < SLOW_MS { bytes_per_ms.max(self.bytes_per_ms) } else { bytes_per_ms };
    }

    /// None until the link has answered.
    pub(in crate::gossip) fn bytes_per_ms(&self) -> Option<u64> {
        self.bytes_per_ms
    }
}
