//! How a client tries again after a failure.
//!
//! Daemons restart, drain and shed load as a matter of course, so everything that a client does may need several attempts.
//! [`retry`] is the loop that makes them, and a [`Retryable`] says which failures are worth another one. All delays come
//! from a [`Backoff`], whose jitter keeps the clients of a failed daemon from returning at the same moment.
//!
//! The publisher and a subscription's driver have to go on handling events while they wait. They use a [`Backoff`] in
//! their own event loops.

use std::time::Duration;

use overlay_transport::system::backoff::Backoff;
use tokio::time::sleep;

const MIN_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(2);

/// The delays between a client's attempts.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(MIN_DELAY, MAX_DELAY)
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
