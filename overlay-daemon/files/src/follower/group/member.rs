//! One follower in a group, and its retries for late inputs. Performs no I/O.
//!
//! A `Member` adds the retries that the applier does not make by itself. `late_inputs` decides when they are due.

use std::time::Duration;

use overlay_client::ObjectName;

use crate::follower::action::{Action, InPlace};
use crate::follower::applier::Applier;
use crate::follower::failure::Failure;
use crate::follower::freshness::Watched;
use crate::follower::late_inputs::{LateInputs, RetryPolicy};
use crate::report::{ApplyOutcome, ProblemKind, shorten};

#[derive(Debug)]
pub(super) struct Member {
    pub(super) applier: Applier,
    late_inputs: LateInputs,
}

impl Member {
    pub(super) fn new(applier: Applier, policy: RetryPolicy) -> Self {
        Self { applier, late_inputs: LateInputs::new(policy) }
    }

    /// Sets the value that the follower should have, and starts a retry if one is due.
    ///
    /// This is also the handler of the retry timer: the caller passes the value before each task, even if unchanged.
    pub(super) fn handle_watch(&mut self, watched: Watched, now: Duration) {
        self.applier.handle_watch(watched, now);
        if let Some(wanted) = self.applier.wanted_revision() {
            self.late_inputs.handle_wanted(wanted.content);
        }
        if self.retry_at().is_some_and(|time| time <= now) {
            self.applier.retry_refused();
        }
    }

    /// Handles the result of an action, after which `in_place` is the intact version on the disk. Returns a version's
    /// hash if the program has newly accepted it.
    pub(super) fn handle_done(
        &mut self,
        action: Action,
        result: Result<(), Failure>,
        in_place: Option<InPlace>,
        now: Duration,
    ) -> Option<ObjectName> {
        if let Err(failure) = &result {
            self.schedule_retry(action, failure, now);
        }

        let applied_before = self.applier.outcome().applied;
        self.applier.handle_done(action, result, in_place, now);
        let accepted = self.applier.outcome().applied.filter(|applied| applied_before != Some(*applied))?;
        // A delivered signal counts as an acceptance, although the reload may have failed on a late input. So this
        // starts the signal timer, if the policy has one. The first version is no change: the program starts with it.
        if applied_before.is_some() {
            self.late_inputs.handle_change(now);
        }
        Some(accepted)
    }

    /// Starts or advances the retry timer after a failed action, unless the applier handles that failure alone.
    fn schedule_retry(&mut self, action: Action, failure: &Failure, now: Duration) {
        let Some(wanted) = self.applier.wanted_revision() else { return };
        // The applier keeps trying by itself while the mesh or the program is not ready.
        if matches!(failure, Failure::NotReady(_)) {
            return;
        }
        let sets_timer = match action {
            // The program has refused the wanted version. After a rollback, the notification is about the restored
            // version instead.
            Action::Notify(content) => content == wanted.content,
            // Only the program's refusal starts the timer, so a version that fails the user's check at once gets no
            // retry here. But if a retry fails this early, the timer must advance, or that retry would repeat without
            // a pause.
            Action::Fetch(_) => !self.is_first_attempt(),
            // The applier retries these after its own backoff.
            Action::Disk(_) => false,
        };
        if sets_timer {
            self.late_inputs.handle_refusal(wanted.content, now);
        }
    }

    /// Retries a refused version now, if the policy allows retries.
    ///
    /// The group calls this when the missing input may have come: other files of the pod have changed, or a member has
    /// downloaded a new version.
    pub(super) fn retry_refused(&mut self) {
        if self.late_inputs.policy != RetryPolicy::Never {
            self.applier.retry_refused();
        }
    }

    /// Whether the program has not refused the wanted version so far.
    pub(super) fn is_first_attempt(&self) -> bool {
        self.late_inputs.is_first_attempt()
    }

    /// Whether it is time to repeat the signal.
    pub(super) fn is_signal_due(&self, now: Duration) -> bool {
        self.late_inputs.signal_at.is_some_and(|time| time <= now)
    }

    pub(super) fn clear_signal_timer(&mut self) {
        self.late_inputs.signal_at = None;
    }

    pub(super) fn needs_turn(&self, now: Duration) -> bool {
        self.is_signal_due(now) || self.applier.poll_action(now).is_some_and(Action::needs_turn)
    }

    pub(super) fn poll_timeout(&self) -> Duration {
        let timers = [self.retry_at(), self.late_inputs.signal_at];
        timers.into_iter().flatten().fold(self.applier.poll_timeout(), Ord::min)
    }

    /// The outcome for the follower's report. With the policy `Patient`, a refusal is reported as pending while a retry
    /// remains, because the version itself may be good.
    pub(super) fn outcome(&self) -> ApplyOutcome {
        let mut outcome = self.applier.outcome().clone();
        if let Some(problem) = &mut outcome.problem
            && problem.kind == ProblemKind::Refused
            && self.late_inputs.reports_refusal_as_pending()
        {
            problem.kind = ProblemKind::Pending;
            let preface = "retrying for two minutes, in case the kubelet is late with another volume";
            problem.reason = shorten(&format!("{preface}: {}", problem.reason));
        }
        outcome
    }

    /// When the next retry is due. There is one only if the program has refused the wanted version, and the applier
    /// plans no attempt of its own.
    fn retry_at(&self) -> Option<Duration> {
        if self.applier.is_refused() { self.late_inputs.retry_at() } else { None }
    }
}
