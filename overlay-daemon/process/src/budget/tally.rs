//! Counts an event, and lets the log mention it at a limited rate.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

const LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    total: u64,
    logged_at: Option<Instant>,
}

impl Tally {
    pub(super) fn total(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).total
    }

    /// Lets the log mention the next event, however soon it comes.
    pub(super) fn log_next_event(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).logged_at = None;
    }

    /// Adds events. Returns the total if the log should mention them.
    pub(super) fn add(&self, count: u64, now: Instant) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.total += count;
        if count == 0 || state.logged_at.is_some_and(|at| now < at + LOG_INTERVAL) {
            return None;
        }
        state.logged_at = Some(now);
        Some(state.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_has_the_first_event_and_then_one_line_in_an_interval() {
        let tally = Tally::default();
        let start = Instant::now();
        let add = |(count, seconds)| tally.add(count, start + Duration::from_secs(seconds));
        assert_eq!([(0, 0), (1, 1), (5, 30), (1, 31)].map(add), [None, Some(1), None, Some(7)]);
    }
}
