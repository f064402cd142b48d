//! Decides what follows when the program that reads the files fails to load a version.
//!
//! If the program refuses a version, the follower restores the fallback, and notifies the program again. But a failed
//! reload does not always mean a bad version: `nginx -s reload` also fails while nginx restarts. So if the program
//! fails on the previous version too, the refused version gets one more attempt.
//!
//! A refusal passes through this file as follows:
//!
//! 1. The notification fails. `handle_not_accepted` sets `self.refusal`, and asks for a rollback.
//! 2. The fallback is restored. `count_refusal` gives up the refused version, and the program is notified again.
//! 3. If that notification fails too, `handle_not_accepted` runs again, and may schedule the second attempt.

use std::time::Duration;

use overlay_client::ObjectName;

use super::Applier;
use super::attempts::Attempts;
use super::reporting::Setback;
use crate::follower::action::{Action, DiskAction};
use crate::follower::failure::Failure;
use crate::report::ProblemKind;

impl Applier {
    /// Handles a failed notification, and returns the next action. The first row that applies decides:
    ///
    /// | Situation | Effect |
    /// | --- | --- |
    /// | this round has just restored the fallback | the refused version may get its second attempt |
    /// | the program is down, or may still be starting | reported as pending |
    /// | there is a fallback | rolled back. `self.refusal` holds the report until the round ends |
    /// | otherwise | reported as refused |
    pub(super) fn handle_not_accepted(&mut self, content: ObjectName, failure: &Failure, now: Duration) -> Action {
        // Unless a rollback replaces the files, the program is notified of them again after a backoff.
        self.files.notification.postpone(now);
        let has_just_rolled_back = self.refusal.is_some();
        if has_just_rolled_back {
            self.retry_first_refusal(now);
            return Action::Disk(DiskAction::Tidy);
        }

        // The failure of a program that is down, or may still be starting, says nothing about the version.
        let is_refusal = !matches!(failure, Failure::NotReady(_)) && now >= self.files.grace_until;
        let kind = if is_refusal { ProblemKind::Refused } else { ProblemKind::Pending };
        let setback = Setback { content, kind, reason: failure.to_string() };
        if is_refusal && self.files.in_place.is_some_and(|in_place| in_place.has_fallback) {
            self.refusal = Some(setback);
            return Action::Disk(DiskAction::RollBack);
        }
        self.record_setback(setback);
        Action::Disk(DiskAction::Tidy)
    }

    /// Gives up the refused version after its rollback, unless it deserves a second attempt. Does nothing if the
    /// rollback had another cause than a refusal, such as a rollout that has withdrawn the version.
    pub(super) fn count_refusal(&mut self, now: Duration) {
        if let Some(wanted) = self.attempts_at_refused() {
            wanted.refusals += 1;
            wanted.fetch.give_up();
        }
        // The program had not accepted the replaced files either, so it may have been down all along.
        if !self.files.has_accepted_predecessor {
            self.retry_first_refusal(now);
        }
    }

    /// Adds the failure of the rollback to the report of the refusal.
    pub(super) fn handle_failed_rollback(&mut self, failure: &Failure) {
        if let Some(refusal) = &mut self.refusal {
            refusal.reason += &format!(". The last good version cannot be put back: {failure}");
        }
    }

    /// Schedules a second attempt after a first refusal. Call it if the program has also failed just before or after
    /// the refusal, since it may then only have been down.
    fn retry_first_refusal(&mut self, now: Duration) {
        if let Some(wanted) = self.attempts_at_refused().filter(|wanted| wanted.refusals == 1) {
            wanted.fetch.postpone(now);
        }
    }

    /// When the next attempt at a refused version may begin, if its backoff ends at `due`. The scheduler asks this
    /// while the program has yet to accept the restored files. None means that the attempt waits for that acceptance.
    pub(super) fn retry_time_after_rollback(&self, due: Duration) -> Option<Duration> {
        // If the program has never run the restored files, it may never accept them. The attempt then waits only until
        // the program has had time to start. `is_fallback` tells the two cases apart: after a rollback, the restored
        // version remains the fallback only if the program had accepted it before.
        let has_run_restored_files = self.files.in_place.is_some_and(|in_place| in_place.is_fallback);
        if has_run_restored_files { None } else { Some(due.max(self.files.grace_until)) }
    }

    /// The attempts at the version that the program has refused in this round. None if there was no refusal, or if that
    /// version is no longer wanted.
    fn attempts_at_refused(&mut self) -> Option<&mut Attempts> {
        self.attempts_at(self.refusal.as_ref()?.content)
    }

    /// Whether the program has refused the wanted version, and the applier plans no further attempt.
    pub(crate) fn is_refused(&self) -> bool {
        // `wanted.is_refused()` is also true if the user's check or a size limit has refused the version.
        self.next.is_none() && self.wanted.as_ref().is_some_and(|wanted| wanted.refusals > 0 && wanted.is_refused())
    }

    /// Makes another attempt at a version that the program has refused. The version may have needed other files of the
    /// pod, so this is called when such files change.
    pub(crate) fn retry_refused(&mut self) {
        if self.is_refused()
            && let Some(wanted) = &mut self.wanted
        {
            wanted.fetch.reset();
        }
    }
}
