//! Forwards the results of applying versions to the log and to the reporter.
//!
//! A follower may retry a failed download every few seconds for hours. The journal logs the failure once, and wakes the
//! reporter only when the outcome changes.

use tokio::sync::watch;

use super::applier::{Applier, Setback};
use super::options::FollowOptions;
use crate::content::short_name;
use crate::log::{LastWarning, Log};
use crate::report::{ApplyOutcome, ProblemKind};

pub(super) struct Journal<'a> {
    options: &'a FollowOptions,
    log: &'a Log,
    /// The last failure that was logged.
    failure_warning: LastWarning,
    /// The same for the warning that the daemon has an older write of the key than the follower has seen.
    stale_daemon_warning: LastWarning,
    outcome: watch::Sender<ApplyOutcome>,
}

impl<'a> Journal<'a> {
    pub(super) fn new(options: &'a FollowOptions, log: &'a Log) -> Self {
        let outcome = watch::Sender::default();
        Self {
            options,
            log,
            failure_warning: LastWarning::default(),
            stale_daemon_warning: LastWarning::default(),
            outcome,
        }
    }

    /// The reporter's end of the channel.
    pub(super) fn subscribe(&self) -> watch::Receiver<ApplyOutcome> {
        self.outcome.subscribe()
    }

    /// Logs the applier's new failure, and a daemon that lags.
    pub(super) fn log_warnings(&mut self, applier: &mut Applier) {
        let FollowOptions { key, path, .. } = self.options;
        if let Some(Setback { content, kind, reason }) = applier.take_warning() {
            let verdict = if kind == ProblemKind::Refused { "is refused" } else { "is not applied yet" };
            self.failure_warning.raise(self.log, format!("{} of {key} {verdict}: {reason}", short_name(content)));
        }
        if applier.is_ahead_of_watch() {
            let text = format!("{} is left as it is: the daemon has an older version of {key}", path.display());
            self.stale_daemon_warning.raise(self.log, text);
        } else {
            self.stale_daemon_warning.clear();
        }
    }

    /// Sends a changed outcome to the reporter, and logs a newly applied version.
    pub(super) fn publish(&mut self, outcome: &ApplyOutcome) {
        if *self.outcome.borrow() == *outcome {
            return;
        }
        let before = self.outcome.send_replace(outcome.clone());
        // The problem is over, so the same failure is logged again if it returns.
        if outcome.problem.is_none() {
            self.failure_warning.clear();
        }
        if let Some(content) = outcome.applied.filter(|content| before.applied != Some(*content)) {
            let FollowOptions { key, path, .. } = self.options;
            self.log.info(format!("{} has {} of {key}", path.display(), short_name(content)));
        }
    }
}
