//! Logs why no daemon gives the sidecar a session. Otherwise only the application would know, from its answers.

use std::convert::Infallible;
use std::time::Duration;

use overlay_client::{Client, FailedAttempt};
use tokio::time::Instant;

use overlay_process::stderr;

/// How long attempts fail before that is logged. One may meet a daemon that stops, or that lacks a new configuration.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Logs each outage, and its end.
pub(super) async fn run(client: &Client) -> Infallible {
    let mut attempts = client.attempts();
    let mut log = Log::default();
    loop {
        if let Some(line) = log.handle_attempt(attempts.next().await, Instant::now()) {
            stderr::print_line(format_args!("{line}"));
        }
    }
}

#[derive(Debug, Default)]
struct Log {
    failing_since: Option<Instant>,
    /// Whether the failure that was logged last is a refusal.
    logged: Option<bool>,
}

impl Log {
    /// The line for an attempt, if any. A refusal is news also during an outage.
    fn handle_attempt(&mut self, failure: Option<FailedAttempt>, now: Instant) -> Option<String> {
        let Some(failure) = failure else {
            return std::mem::take(self).logged.map(|_| "the sidecar has a session again".to_owned());
        };
        let has_lasted = now >= *self.failing_since.get_or_insert(now) + WARN_AFTER;
        (has_lasted && self.logged < Some(failure.is_refusal)).then(|| {
            self.logged = Some(failure.is_refusal);
            match failure {
                FailedAttempt { is_refusal: true, reason, .. } => format!(
                    "warning: the daemons refuse this sidecar, so see whether spec.sidecar or spec.auth.clients still has an entry for it: {reason}"
                ),
                FailedAttempt { reason, .. } => format!("warning: the sidecar has no session: {reason}"),
            }
        })
    }
}
