//! Records what a follower has achieved, for its log and for its report.

use overlay_client::{ObjectName, Version};
use tokio::sync::watch;

use super::failure::Failure;
use super::options::FollowOptions;
use crate::content::short_name;
use crate::log::{LastWarning, Log};
use crate::report::{Outcome, Problem, ProblemKind, shorten};

pub(super) struct Journal<'a> {
    options: &'a FollowOptions,
    log: &'a Log,
    warning: LastWarning,
    outcome: watch::Sender<Outcome>,
}

impl<'a> Journal<'a> {
    pub(super) fn new(options: &'a FollowOptions, log: &'a Log) -> Self {
        Self { options, log, warning: LastWarning::default(), outcome: watch::Sender::default() }
    }

    pub(super) fn outcome(&self) -> Outcome {
        self.outcome.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Outcome> {
        self.outcome.subscribe()
    }

    pub(super) fn note_applied(&mut self, content: ObjectName) {
        if self.update(Outcome { applied: Some(content), ..self.outcome() }) {
            let FollowOptions { key, path, .. } = self.options;
            self.log.info(format!("{} has {} of {key}", path.display(), short_name(content)));
        }
    }

    /// Logs why a content is not applied. That is reported only if it is the wanted content, whose version is given.
    pub(super) fn note_problem(
        &mut self,
        content: ObjectName,
        wanted_version: Option<Version>,
        kind: ProblemKind,
        failure: &Failure,
    ) {
        let reason = shorten(&failure.to_string());
        let verdict = if kind == ProblemKind::Refused { "is refused" } else { "is not applied yet" };
        self.warning.raise(self.log, format!("{} of {} {verdict}: {reason}", short_name(content), self.options.key));
        let Some(version) = wanted_version.map(|version| version.to_string()) else { return };
        // Words that differ at each attempt, such as a time, must not cause a report for each.
        let outcome = self.outcome();
        let is_repeated =
            |known: &Problem| known.version == version && known.kind == kind && kind == ProblemKind::Refused;
        if !outcome.problem.as_ref().is_some_and(is_repeated) {
            self.update(Outcome { problem: Some(Problem { version, kind, reason }), ..outcome });
        }
    }

    /// Reports that the program has not answered yet, unless something is reported for this version. That is no warning.
    pub(super) fn note_waiting(&self, version: Version) {
        let version = version.to_string();
        let outcome = self.outcome();
        if outcome.problem.as_ref().is_none_or(|known| known.version != version) {
            let reason = "the program has not answered yet".to_owned();
            self.update(Outcome { problem: Some(Problem { version, kind: ProblemKind::Pending, reason }), ..outcome });
        }
    }

    pub(super) fn clear_problem(&mut self) {
        self.warning.clear();
        self.update(Outcome { problem: None, ..self.outcome() });
    }

    /// Returns whether the outcome has changed.
    fn update(&self, next: Outcome) -> bool {
        let has_changed = *self.outcome.borrow() != next;
        if has_changed {
            self.outcome.send_replace(next);
        }
        has_changed
    }
}
