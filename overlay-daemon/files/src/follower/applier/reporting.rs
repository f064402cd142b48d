//! Collects the results of applying versions, for the follower's log and for its report in the mesh.
//!
//! The log gets every failure. The report gets only failures of the wanted version, since commands that wait for a
//! version act on them. For example, if the program refuses B after the key has moved on to C, the wait for C must not
//! fail.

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
        let Some(Revision { key_version, .. }) = wanted.filter(|wanted| wanted.content == content) else { return };
        // A repeated refusal of one write keeps its first reason. Otherwise, a timestamp in the reason would cause a
        // new report at each retry.
        let was_refused = self.outcome.problem.as_ref().is_some_and(|known| known.refuses(key_version));
        if kind == ProblemKind::Pending || !was_refused {
            self.outcome.problem = Some(Problem { version: key_version.to_string(), kind, reason });
        }
    }

    /// Reports that the program is slow to answer the notification about this write. If the write already has a
    /// problem, that problem stays in the report.
    pub(super) fn handle_slow_answer(&mut self, key_version: Version) {
        let key_version = key_version.to_string();
        if self.outcome.problem.as_ref().is_none_or(|known| known.version != key_version) {
            let reason = "the program has not answered yet".to_owned();
            self.outcome.problem = Some(Problem { version: key_version, kind: ProblemKind::Pending, reason });
        }
    }

    /// Withdraws the applied version, because somebody has changed or deleted its files.
    pub(super) fn handle_damage(&mut self) {
        self.outcome.applied = None;
    }

    /// Copies the applied version from `files` into the report.
    ///
    /// A problem is cleared only when the `newest` believed write is applied.
    pub(super) fn update(&mut self, files: &PathState, newest: Option<Version>) {
        let key_version = files.applied_key_version();
        // This field is never None, because a stored report without it counts for every version of the key.
        self.outcome.applied_version = Some(key_version.map(|key_version| key_version.to_string()).unwrap_or_default());
        // `applied` stays while newer files await the program's answer.
        if let Some(in_place) = files.in_place.filter(|in_place| in_place.is_accepted) {
            self.outcome.applied = Some(in_place.content);
        }
        if key_version.is_some() && key_version == newest {
            self.outcome.problem = None;
        }
    }
}
