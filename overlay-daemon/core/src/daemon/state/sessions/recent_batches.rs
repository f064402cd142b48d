//! The memory of the batches that writers have only just been given.
//!
//! One message to thousands of subscribers gives each of their writers a batch in the same instant. That is no overload,
//! because prompt subscribers have taken it a moment later. So a batch counts as pressure only once it has waited for one
//! or two periods, as a request in flight does.

use overlay_protocol::time::Millis;

const PERIOD_MS: u64 = 2_000;

/// The bytes of the unfinished batches of this period and of the last one.
#[derive(Debug, Default)]
pub(super) struct RecentBatches {
    period: u64,
    of_this_period: u64,
    of_last_period: u64,
}

impl RecentBatches {
    pub(super) fn bytes(&self) -> u64 {
        self.of_this_period + self.of_last_period
    }

    /// Forgets the batches that are no longer recent.
    pub(super) fn advance(&mut self, now: Millis) {
        let period = now.0 / PERIOD_MS;
        if period > self.period {
            self.of_last_period = if period == self.period + 1 { self.of_this_period } else { 0 };
            self.of_this_period = 0;
            self.period = period;
        }
    }

    pub(super) fn add(&mut self, began_at: Millis, bytes: u64) {
        if let Some(sum) = self.sum_of(began_at) {
            *sum += bytes;
        }
    }

    pub(super) fn remove(&mut self, began_at: Millis, bytes: u64) {
        if let Some(sum) = self.sum_of(began_at) {
            *sum = sum.saturating_sub(bytes);
        }
    }

    fn sum_of(&mut self, began_at: Millis) -> Option<&mut u64> {
        match self.period.checked_sub(began_at.0 / PERIOD_MS)? {
            0 => Some(&mut self.of_this_period),
            1 => Some(&mut self.of_last_period),
            _ => None,
        }
    }
}
