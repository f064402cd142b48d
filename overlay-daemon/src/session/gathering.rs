//! Lets the messages for a busy subscriber gather, so that one write carries several.
//!
//! A write wakes the subscriber's sidecar and its application, which costs more than the messages in it.

use std::time::Duration;

use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::limits::WRITE_BYTES;
use tokio::time::Instant;

/// How long a writer pauses. tokio's timers add up to another millisecond.
pub(super) const PAUSE: Duration = Duration::from_millis(2);
/// A subscriber is busy if its messages come this soon after the writer was ready for them.
const BUSY_WITHIN: Duration = Duration::from_millis(3);
/// Pauses in a row that may each gather only one message. Its publisher then probably waits for the subscriber's reply.
const MAX_USELESS_PAUSES: u32 = 8;
/// So many batches then follow without a pause.
const BATCHES_AFTER_USELESS_PAUSES: u32 = 1_024;

/// Decides after which batches the writer of a session pauses. It never does after an answer, or for a peer.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// When the writer was ready again, if its last batch had only messages.
    ready_at: Option<Instant>,
    has_paused: bool,
    useless_pauses: u32,
    batches_without_pause: u32,
}

impl Gathering {
    /// Whether to pause after this batch, which has just come. `lane_depth` is the most frames that can gather.
    pub(super) fn handle_batch(&mut self, batch: &[Frame], lane_depth: u32, now: Instant) -> bool {
        let has_only_messages =
            batch.iter().all(|frame| frame.app == AppProto::PUBSUB && frame.flags.has(Flags::EVENT));
        if self.has_paused {
            self.handle_gathered(batch.len());
        }
        let is_busy = self.ready_at.is_some_and(|ready_at| now <= ready_at + BUSY_WITHIN);
        // A subscriber with a backlog gets full batches anyway, and must not lose speed.
        let bytes: usize = batch.iter().map(Frame::wire_len).sum();
        let is_small = bytes < WRITE_BYTES && batch.len() <= lane_depth as usize / 2;
        self.has_paused = has_only_messages && is_busy && is_small && self.batches_without_pause == 0;
        self.batches_without_pause = self.batches_without_pause.saturating_sub(1);
        self.ready_at = has_only_messages.then_some(now);
        self.has_paused
    }

    fn handle_gathered(&mut self, frames: usize) {
        self.useless_pauses = if frames > 1 { 0 } else { self.useless_pauses + 1 };
        if self.useless_pauses == MAX_USELESS_PAUSES {
            self.useless_pauses = 0;
            self.batches_without_pause = BATCHES_AFTER_USELESS_PAUSES;
        }
    }

    /// The writer waits for its next batch.
    pub(super) fn handle_ready(&mut self, now: Instant) {
        if let Some(ready_at) = &mut self.ready_at {
            *ready_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::identity::TenantId;

    use super::*;

    fn frames(count: usize, flags: Flags, app: AppProto, bytes: usize) -> Vec<Frame> {
        vec![Frame::new(flags, app, TenantId(0), 3, vec![0; bytes].into()); count]
    }

    fn messages(count: usize) -> Vec<Frame> {
        frames(count, Flags::EVENT, AppProto::PUBSUB, 100)
    }

    /// The pauses in 300 equal batches, each of which comes so long after the writer was ready.
    fn pauses(batch: &[Frame], wait_us: u64) -> usize {
        let mut gathering = Gathering::default();
        let mut now = Instant::now();
        let mut pauses = 0;
        for _ in 0..300 {
            now += Duration::from_micros(wait_us);
            if gathering.handle_batch(batch, 256, now) {
                pauses += 1;
                now += PAUSE;
            }
            gathering.handle_ready(now);
        }
        pauses
    }

    #[test]
    fn only_small_batches_of_a_busy_subscriber_are_followed_by_a_pause() {
        for (case, batch, wait_us, want) in [
            ("busy", messages(2), 500, 299),
            ("quiet", messages(2), 3_500, 0),
            ("one message at a time", messages(1), 500, 8),
            ("a backlog of small messages", messages(256), 0, 0),
            ("large messages", frames(2, Flags::EVENT, AppProto::PUBSUB, 40_000), 0, 0),
            ("answers", [messages(2), frames(1, Flags::RESP, AppProto::PUBSUB, 10)].concat(), 0, 0),
            ("gossip", frames(2, Flags::REQ, AppProto::GOSSIP, 100), 0, 0),
        ] {
            assert_eq!(pauses(&batch, wait_us), want, "{case}");
        }
    }
}
