//! Slows down an accept loop after errors. When file descriptors run out, the connection stays in the
//! kernel's queue, and the next accept fails at once: without a pause the loop would spin (S3).

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::system::clock::Clock;

/// The pause after an error of the system, such as a lack of descriptors or memory.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);
/// The pause after an error of the connection: at most 100 a second.
const CONNECTION_ERROR_PAUSE: Duration = Duration::from_millis(10);

/// The pauses of one accept loop.
#[derive(Debug, Default)]
pub(super) struct AcceptBackoff {
    not_before: Option<Instant>,
}

impl AcceptBackoff {
    /// Waits until the next accept may be tried. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if let Some(not_before) = self.not_before {
            sleep_until(not_before).await;
            self.not_before = None;
        }
    }

    /// Starts a pause after a failed accept.
    pub(super) fn handle_error(&mut self, error: &io::Error, clock: Clock) {
        let pause = if is_connection_error(error) { CONNECTION_ERROR_PAUSE } else { EXHAUSTED_PAUSE };
        self.not_before = Some(clock.deadline(pause));
    }
}

/// Whether an accept failed because the client had closed the connection.
pub(super) fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    /// S3: an accept loop gets at most 100 errors a second, whichever they are.
    #[tokio::test(start_paused = true)]
    async fn s3_no_error_makes_an_accept_loop_spin() {
        let clock = Clock::start();
        for (errno, most) in [(Errno::MFILE, 10), (Errno::NFILE, 10), (Errno::NOMEM, 10), (Errno::CONNABORTED, 100)] {
            let mut backoff = AcceptBackoff::default();
            let end = clock.deadline(Duration::from_secs(1));
            let mut errors = 0;
            while clock.instant() < end {
                backoff.wait().await;
                backoff.handle_error(&errno.into(), clock);
                errors += 1;
            }
            assert!(errors <= most + 1, "{errno}: {errors} errors in a second");
        }
    }
}
