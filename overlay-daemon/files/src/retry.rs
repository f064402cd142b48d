//! Pauses between attempts.

use std::future::pending;
use std::time::Duration;

use overlay_transport::system::backoff::Backoff;
use tokio::time::{Instant, sleep_until};

/// It is short, since the usual cause is a daemon that is about to get a value.
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// Pauses that double up to `longest`, before jitter.
pub(crate) fn backoff(longest: Duration) -> Backoff {
    Backoff::new(FIRST_PAUSE, longest)
}

/// When a state machine makes its next attempt at something. The first is due at the time zero.
#[derive(Debug)]
pub(crate) struct Retry {
    due: Option<Duration>,
    backoff: Backoff,
}

impl Retry {
    pub(crate) fn new(longest_pause: Duration, seed: u64) -> Self {
        Self { due: Some(Duration::ZERO), backoff: backoff(longest_pause).with_seed(seed) }
    }

    /// None if there is to be no further attempt.
    pub(crate) fn due(&self) -> Option<Duration> {
        self.due
    }

    pub(crate) fn postpone(&mut self, now: Duration) {
        self.due = Some(now + self.backoff.next_delay());
    }

    pub(crate) fn give_up(&mut self) {
        self.due = None;
    }

    pub(crate) fn reset(&mut self) {
        self.due = Some(Duration::ZERO);
        self.backoff.reset();
    }
}

/// Waits until a time, or for ever if there is none.
pub(crate) async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
