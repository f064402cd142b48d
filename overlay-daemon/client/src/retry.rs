//! How a client tries again after a failure.
//!
//! Daemons restart, drain and shed load as a matter of course, so everything that a client does may need several attempts.
//! [`retry`] is the loop that makes them, and a [`Retryable`] says which failures are worth another one. All delays come
//! from a [`Backoff`], whose jitter keeps the clients of a failed daemon from returning at the same moment.
//!
//! The publisher and a subscription's driver have to go on handling events while they wait. They use a [`Backoff`] in
//! their own event loops.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::sleep;

const MIN_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(2);

/// Delays that double from [`MIN_DELAY`] to [`MAX_DELAY`], each with some jitter added.
pub(crate) struct Backoff(ExponentialBackoff);

impl Backoff {
    pub(crate) fn new() -> Self {
        let builder = ExponentialBuilder::new()
            .with_jitter()
            .with_min_delay(MIN_DELAY)
            .with_max_delay(MAX_DELAY)
            .without_max_times();
        Self(builder.build())
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub(crate) fn next_delay(&mut self) -> Duration {
        self.0.next().unwrap_or(MAX_DELAY)
    }

    /// Starts again with the shortest delay.
    pub(crate) fn reset(&mut self) {
        *self = Self::new();
    }
}

/// Something that may need several attempts, together with what it remembers from one to the next.
pub(crate) trait Retryable {
    type Output;
    type Error;

    async fn attempt(&mut self) -> Result<Self::Output, Self::Error>;

    /// Returns the delay before the next attempt, or the error with which the operation gives up.
    fn handle_failure(&mut self, error: Self::Error) -> Result<Duration, Self::Error>;
}

/// Attempts `operation` until it succeeds or gives up.
pub(crate) async fn retry<R: Retryable>(mut operation: R) -> Result<R::Output, R::Error> {
    loop {
        let delay = match operation.attempt().await {
            Ok(output) => return Ok(output),
            Err(error) => operation.handle_failure(error)?,
        };
        sleep(delay).await;
    }
}
