//! Collects the applier's results for the report and for the log.
//!
//! The log gets every failure. The report gets only failures of the wanted version, since a pipeline acts on them. For
//! example, if the program refuses B after the key has moved on to C, the wait for C must not fail.

use overlay_client::{ObjectName, Version};

use super::path_state::PathState;
use crate::content::Revision;
use crate::report::{ApplyOutcome, Problem, ProblemKind, shorten};

/// Why a version is not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setback {
    pub(crate) content: ObjectName,
    pub(crate) kind: ProblemKind,
    pub(crate) reason: String,
}

#[derive(Debug, Default)]
pub(super) struct Reporting {
    outcome: ApplyOutcome,
    /// The latest setback that has not been logged yet.
    warning: Option<Setback>,
}

impl Reporting {
    pub(super) fn outcome(&self) -> &ApplyOutcome {
        &self.outcome
    }

    pub(super) fn take_warning(&mut self) -> Option<Setback> {
        self.warning.take()
    }

    /// Queues a setback for the log, and reports it if it concerns the `wanted` version.
    pub(super) fn handle_setback(&mut self, mut setback: Setback, wanted: Option<Revision>) {
        setback.reason = shorten(&setback.reason);
        self.warning = Some(setback.clone());
        let Setback { content, kind, reason } = setback;
        let Some(Revision { version, .. }) = wanted.filter(|wanted| wanted.content == content) else { return };
        // Report a refusal once, even if its message contains a timestamp that changes.
        let was_refused = self.outcome.problem.as_ref().is_some_and(|known| known.refuses(version));
        if kind == ProblemKind::Pending || !was_refused {
            self.outcome.problem = Some(Problem { version: version.to_string(), kind, reason });
        }
    }

    /// Reports that the program has not answered, unless this write already has a problem.
    pub(super) fn handle_slow_answer(&mut self, version: Version) {
        let version = version.to_string();
        if self.outcome.problem.as_ref().is_none_or(|known| known.version != version) {
            let reason = "the program has not answered yet".to_owned();
            self.outcome.problem = Some(Problem { version, kind: ProblemKind::Pending, reason });
        }
    }

    /// Damaged files no longer count as applied.
    pub(super) fn handle_damage(&mut self) {
        self.outcome.applied = None;
    }

    /// Reports the applied version. A problem is cleared only when the `newest` write is applied.
    pub(super) fn update(&mut self, files: &PathState, newest: Option<Version>) {
        let version = files.applied_version();
        self.outcome.applied_version = Some(version.map(|version| version.to_string()).unwrap_or_default());
        if let Some(in_place) = files.in_place.filter(|in_place| in_place.is_accepted) {
            self.outcome.applied = Some(in_place.content);
        }
        if version.is_some() && version == newest {
            self.outcome.problem = None;
        }
    }
}
