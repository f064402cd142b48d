//! Counts what clients publish, so that an administrator can find the sender of a flood. Nothing here affects messages.

use overlay_protocol::report::Volume;
use overlay_protocol::time::Millis;

const PERIOD_MS: u64 = 30_000;

/// What one session has published. By totals alone, an old and quiet session would outrank a new flood.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SessionVolume {
    total: Volume,
    period: u64,
    /// The totals when this period began, and when the one before it did.
    before_period: Volume,
    before_last_period: Volume,
}

impl SessionVolume {
    pub(crate) fn add_message(&mut self, size: u32, now: Millis) {
        self.advance(now);
        self.total.add_message(size);
    }

    pub(crate) fn total(self) -> Volume {
        self.total
    }

    /// The messages of the last 30 to 60 s. That time is the same for all sessions.
    pub(crate) fn recent(mut self, now: Millis) -> Volume {
        self.advance(now);
        self.total.since(self.before_last_period)
    }

    fn advance(&mut self, now: Millis) {
        let period = now.0 / PERIOD_MS;
        if period > self.period {
            self.before_last_period = if period == self.period + 1 { self.before_period } else { self.total };
            self.before_period = self.total;
            self.period = period;
        }
    }
}
