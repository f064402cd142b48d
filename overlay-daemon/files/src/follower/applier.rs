//! Decides the next action of one follower. Performs no I/O, and times are durations since the follower began.
//!
//! A follower keeps the value of a key at a *path*, a file or folder that the user's *program* reads.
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
//! A round downloads the files, puts them in place, and notifies the program. It then records that the program has
//! accepted them, or restores earlier files after a refusal. `Inspect` checks that the files in place are intact.
//!
//! This file decides when a round begins. `round` has the steps within a round.
//!
//! A *version* is a set of files, and `content` is its hash. A *key version* identifies one write of the key, and a
//! [`Revision`] has both. The watch's value is *believed* once it can't be a stale value from a lagging daemon: see
//! `freshness`. The believed revision is the *wanted* one.

mod attempts;
mod path_state;
mod reporting;
mod round;

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::action::{Action, DiskAction, Stored};
use super::freshness::{FilesAge, WatchHealth, Watched};
use crate::content::Revision;
use crate::report::ApplyOutcome;
use attempts::Attempts;
use path_state::PathState;
use reporting::Reporting;

pub(crate) use reporting::Setback;

/// Whether a run with `--once` can end, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// The run must continue.
    Working,
    /// The path has the key's version. Or the mesh has no usable value, and the path has the files of an earlier run.
    HasFiles,
    /// There are no files, and a current daemon has no value.
    NoValue,
    /// The version with this hash was refused.
    Refused(ObjectName),
}

/// The state machine of one follower.
///
/// Call [`Self::handle_watch`], carry out [`Self::poll_action`], and pass the result to [`Self::handle_done`]. If there
/// is no action, wait for the watch or until [`Self::poll_timeout`].
#[derive(Debug)]
pub(crate) struct Applier {
    /// The watch's latest value, which may not be believed yet.
    watched: Watched,
    /// The key version of the last write that was believed, perhaps by an earlier run. See `freshness`.
    newest_believed: Option<Version>,
    /// The revision that should be in place. None while the watch has no value that is believed.
    wanted: Option<Attempts>,
    /// What is at the path, and when to inspect it or notify the program next.
    files: PathState,
    /// The next action of the round that is under way.
    next: Option<Action>,
    /// The program's refusal in this round. It is reported at the end, when the good version is in use again.
    refusal: Option<Setback>,
    /// The outcome to report to the mesh, and the failure to log.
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
        self.wanted = None;
        let Some(revision) = believed else { return };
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
        if self.next.is_some() {
            self.next
        } else if is_due(self.fetch_at()) {
            self.wanted_revision().map(Action::Fetch)
        } else if is_due(self.notify_at()) || self.files.inspect_at <= now {
            // A repeated notification begins with an inspection, so that the program is not asked to load damaged
            // files.
            Some(Action::Disk(DiskAction::Inspect(self.wanted_revision())))
        } else {
            None
        }
    }

    /// When the next action is due, if the watch stays as it is.
    pub(crate) fn poll_timeout(&self) -> Duration {
        let believed_from = if self.wanted.is_none() { self.believed_from() } else { None };
        let timers = [self.fetch_at(), self.notify_at(), believed_from];
        timers.into_iter().flatten().fold(self.files.inspect_at, Ord::min)
    }

    /// Reports that the program is slow to answer [`Action::Notify`]. Nothing is logged.
    pub(crate) fn handle_slow_answer(&mut self) {
        if let Some(key_version) = self.files.key_version {
            self.reporting.handle_slow_answer(key_version);
        }
    }

    /// Whether the program has refused the wanted version, and the applier plans no further attempt.
    pub(super) fn is_refused(&self) -> bool {
        // `refusals` counts only the program's refusals. It stays zero if the user's check or a size limit has refused
        // the version.
        self.next.is_none() && self.wanted.as_ref().is_some_and(|wanted| wanted.refusals > 0 && wanted.is_refused())
    }

    /// Makes another attempt at a version that the program has refused.
    pub(super) fn retry_refused(&mut self) {
        if self.is_refused()
            && let Some(wanted) = &mut self.wanted
        {
            wanted.fetch.reset();
        }
    }

    pub(super) fn has_files(&self) -> bool {
        self.files.in_place.is_some()
    }

    /// The outcome for the follower's report.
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

    /// Whether a run with `--once` can end now.
    pub(crate) fn completion(&self) -> Completion {
        if self.next.is_some() {
            return Completion::Working;
        }
        let Some(Revision { key_version, content, .. }) = self.wanted_revision() else {
            return self.completion_without_value();
        };
        match &self.outcome().problem {
            Some(problem) if problem.refuses(key_version) => Completion::Refused(content),
            _ if self.files.applied_key_version() == Some(key_version) => Completion::HasFiles,
            _ => Completion::Working,
        }
    }

    /// Whether a run with `--once` can end although the watch has no value that is believed.
    fn completion_without_value(&self) -> Completion {
        let will_believe_value = self.believed_from().is_some();
        // The program gets one notification of an earlier run's unaccepted files before the run ends. Only that first
        // attempt is due at time zero.
        let awaits_first_notification = self.notify_at() == Some(Duration::ZERO);
        match self.watched.health {
            WatchHealth::Awaited => Completion::Working,
            _ if will_believe_value || awaits_first_notification => Completion::Working,
            _ if self.has_files() || self.files.has_edited_file => Completion::HasFiles,
            WatchHealth::CurrentSince(_) => Completion::NoValue,
            WatchHealth::Doubtful => Completion::Working,
        }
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

    /// When the next download is due.
    fn fetch_at(&self) -> Option<Duration> {
        let wanted = self.wanted.as_ref().filter(|wanted| !self.files.has(wanted.revision.content))?;
        let due = wanted.fetch.due()?;
        if wanted.refusals == 0 || !self.files.awaits_acceptance() {
            return Some(due);
        }
        // After a rollback, a retry waits until the program accepts the restored files. If the program has never run
        // those files, that may not happen, so the retry waits only until the program has had time to start.
        let has_run_restored_files = self.files.in_place.is_some_and(|in_place| in_place.is_fallback);
        if has_run_restored_files { None } else { Some(due.max(self.files.grace_until)) }
    }

    /// When the next notification is due.
    fn notify_at(&self) -> Option<Duration> {
        // Files that an earlier run left unaccepted may have crashed the program. So wait for the watch's first state,
        // which may replace them.
        let has_heard_watch = self.watched.health != WatchHealth::Awaited;
        if self.files.awaits_acceptance() && has_heard_watch { self.files.notification.due() } else { None }
    }
}

#[cfg(test)]
mod tests;
