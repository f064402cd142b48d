//! Decides the next action of one follower. Performs no I/O.
//!
//! A key may change faster than the program reloads. If each write restarted the work, the program would never get a
//! version. So actions come in *rounds*, and a round runs to its end before the next download begins:
//!
//! ```text
//! Fetch ──▶ Install ──▶ Notify ──▶ Confirm ──▶ Tidy
//!           Inspect ──▶ │  ▲
//!               refused ▼  │
//!                     RollBack
//! ```
//!
//! This file decides when a round begins. `round` has the steps within a round, `refusal` and `repair` handle its
//! failures, and `completion` ends a run with `--once`.

mod attempts;
mod path_state;
mod reporting;
mod round;
mod refusal;
mod repair;
mod completion;

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::action::{Action, DiskAction, Stored};
use super::freshness::{FilesAge, WatchHealth, Watched};
use crate::content::Revision;
use crate::report::ApplyOutcome;
use attempts::Attempts;
use path_state::PathState;
use reporting::Reporting;

pub(crate) use completion::Completion;
pub(crate) use reporting::Setback;

/// The state machine of one follower.
///
/// Call [`Self::handle_watch`], carry out [`Self::poll_action`], and pass the result to [`Self::handle_done`]. If there
/// is no action, wait for the watch or until [`Self::poll_timeout`].
#[derive(Debug)]
pub(crate) struct Applier {
    /// The latest value from the watch. It may not be believed yet.
    watched: Watched,
    /// The key version of the last write that was believed, perhaps by an earlier run. See `freshness`.
    newest_believed: Option<Version>,
    /// The revision that should be in place, with its download timer and its counts of failures. None while the watch
    /// has no value that is believed.
    wanted: Option<Attempts>,
    files: PathState,
    /// The next action of the round that is under way.
    next: Option<Action>,
    /// The program's refusal in this round. It is reported at the end, when the good version is in use again.
    refusal: Option<Setback>,
    reporting: Reporting,
    seed: u64,
}

impl Applier {
    /// Starts from the state that an earlier run has left. The seed spreads the retries of many followers.
    pub(crate) fn new(stored: Stored, seed: u64) -> Self {
        let files = PathState::new(stored, seed);
        let mut reporting = Reporting::default();
        reporting.update(&files, stored.newest);
        Self {
            watched: Watched::default(),
            newest_believed: stored.newest,
            wanted: None,
            files,
            next: None,
            refusal: None,
            reporting,
            seed,
        }
    }

    /// Updates the wanted revision. Call it before each poll, but not while an action is under way.
    pub(crate) fn handle_watch(&mut self, watched: Watched, now: Duration) {
        self.watched = watched;
        let is_believed = self.believed_from().is_some_and(|time| time <= now);
        let believed = if is_believed { watched.value } else { None };
        if believed == self.wanted_revision() {
            return;
        }
        // Without a believed value, the files in place simply stay.
        self.wanted = None;
        if let Some(revision) = believed {
            self.set_wanted(revision, now);
        }
    }

    /// Begins the attempts at a new write of the key.
    fn set_wanted(&mut self, revision: Revision, now: Duration) {
        self.wanted = Some(Attempts::new(revision, now, self.seed));
        self.newest_believed = Some(revision.key_version);
        // The path may already have these files. An inspection then records the new write without a download.
        self.files.inspect_at = now;

        // Don't install a change that was reverted during its download.
        if self.files.has(revision.content) && matches!(self.next, Some(Action::Disk(DiskAction::Install(_)))) {
            self.next = Some(Action::Disk(DiskAction::Tidy));
        }
    }

    /// The action that is due now.
    pub(crate) fn poll_action(&self, now: Duration) -> Option<Action> {
        let is_due = |time: Option<Duration>| time.is_some_and(|time| time <= now);
        // A round that is under way goes first. A download precedes a notification, since it replaces the files.
        if self.next.is_some() {
            self.next
        } else if is_due(self.fetch_at()) {
            self.wanted_revision().map(Action::Fetch)
        } else if is_due(self.notify_at()) || self.files.inspect_at <= now {
            // A repeated notification begins with an inspection, so that the program is not asked to load damaged
            // files.
            // If the inspection finds the files of the wanted revision, they count as that write.
            Some(Action::Disk(DiskAction::Inspect(self.wanted_revision())))
        } else {
            None
        }
    }

    /// When the next action is due, if the watch stays as it is.
    pub(crate) fn poll_timeout(&self) -> Duration {
        // A value that is not believed yet needs a timer, so that `handle_watch` runs again when its time has come.
        let believed_from = if self.wanted.is_none() { self.believed_from() } else { None };
        let timers = [self.fetch_at(), self.notify_at(), believed_from];
        timers.into_iter().flatten().fold(self.files.inspect_at, Ord::min)
    }

    /// Reports that the program is slow to answer [`Action::Notify`]. Nothing is logged.
    pub(crate) fn handle_slow_answer(&mut self) {
        // A report names the write that has the problem. Files that a rollback has restored have no key version.
        if let Some(key_version) = self.files.key_version {
            self.reporting.handle_slow_answer(key_version);
        }
    }

    /// Whether the path has an intact version, whether or not the program has accepted it.
    pub(super) fn has_files(&self) -> bool {
        self.files.in_place.is_some()
    }

    pub(crate) fn outcome(&self) -> &ApplyOutcome {
        self.reporting.outcome()
    }

    /// Takes the latest failure that has not been logged yet.
    pub(crate) fn take_warning(&mut self) -> Option<Setback> {
        self.reporting.take_warning()
    }

    /// Whether the watch shows an older write than this path has already seen.
    pub(crate) fn is_ahead_of_watch(&self) -> bool {
        self.watched.value.is_some_and(|value| Some(value.key_version) < self.newest_believed)
    }

    pub(super) fn wanted_revision(&self) -> Option<Revision> {
        self.wanted.as_ref().map(|wanted| wanted.revision)
    }

    /// The time from which the watch's value is believed. None if there is no value, or it may be stale.
    fn believed_from(&self) -> Option<Duration> {
        let value = self.watched.value?;
        let files_age = match self.newest_believed {
            Some(key_version) => FilesAge::Version(key_version),
            None if !self.has_files() || self.files.has(value.content) => FilesAge::Irrelevant,
            None => FilesAge::UndatedFiles,
        };
        self.watched.believed_from(files_age)
    }

    /// When the next download is due. None if no other files are wanted, the follower has given up on them, or a retry
    /// waits for the program.
    fn fetch_at(&self) -> Option<Duration> {
        let wanted = self.wanted.as_ref().filter(|wanted| !self.files.has(wanted.revision.content))?;
        let due = wanted.fetch.due()?;
        // After the program has refused this version, a retry waits until the program has accepted the restored files.
        let is_after_rollback = wanted.refusals > 0 && self.files.awaits_acceptance();
        if is_after_rollback { self.retry_time_after_rollback(due) } else { Some(due) }
    }

    /// When the next notification is due. A notification is repeated until the program accepts the files in place.
    fn notify_at(&self) -> Option<Duration> {
        // Files that an earlier run left unaccepted may have crashed the program. So wait for the watch's first state,
        // which may replace them.
        let has_heard_watch = self.watched.health != WatchHealth::Awaited;
        if self.files.awaits_acceptance() && has_heard_watch { self.files.notification.due() } else { None }
    }

    /// The attempts at this version. None if the version is not wanted any more.
    fn attempts_at(&mut self, content: ObjectName) -> Option<&mut Attempts> {
        self.wanted.as_mut().filter(|wanted| wanted.revision.content == content)
    }

    /// Queues a failure for the log, and reports it if it concerns the wanted version.
    fn record_setback(&mut self, setback: Setback) {
        let wanted = self.wanted_revision();
        self.reporting.handle_setback(setback, wanted);
    }
}

#[cfg(test)]
mod tests;
