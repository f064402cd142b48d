//! Pauses between attempts.

use std::future::pending;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::{Instant, sleep_until};

/// It is short, since the usual cause is a daemon that is about to get a value.
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// Pauses that double up to a limit. Jitter makes each up to twice as long.
#[derive(Debug)]
pub(crate) struct Backoff {
    longest: Duration,
    pauses: ExponentialBackoff,
}

impl Backoff {
    pub(crate) fn up_to(longest: Duration) -> Self {
        let builder = ExponentialBuilder::new().with_jitter().with_min_delay(FIRST_PAUSE).with_max_delay(longest);
        Self { longest, pauses: builder.without_max_times().build() }
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        self.pauses.next().unwrap_or(self.longest)
    }

    pub(crate) fn reset(&mut self) {
        *self = Self::up_to(self.longest);
    }
}

/// Waits until a time, or for ever if there is none.
pub(crate) async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
