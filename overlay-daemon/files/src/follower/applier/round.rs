//! The steps within a *round*, which applies one version: fetch, install, notify the program, confirm, and tidy. The
//! result of one action decides the next action.
//!
//! If the program refuses a version, the follower restores the *fallback*, which is the last good version, and notifies
//! the program again. But a failed reload does not always mean a bad version: `nginx -s reload` also fails while nginx
//! restarts. So if the program fails on the previous version too, the refused version gets one more attempt.
//!
//! A *version* is a set of files, and `content` is its hash. A *key version* identifies one write of the key, and a
//! [`Revision`] has both. The *wanted* revision is the one that should be in place. Points in time are durations since
//! the follower started.

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::Applier;
use super::attempts::Attempts;
use super::reporting::Setback;
use crate::content::Revision;
use crate::follower::action::{Action, DiskAction, InPlace};
use crate::follower::failure::Failure;
use crate::report::ProblemKind;
use crate::timing::{INSPECTION_INTERVAL, STABLE_AFTER, STARTUP_GRACE};

const TIDY: Action = Action::Disk(DiskAction::Tidy);
const ROLL_BACK: Action = Action::Disk(DiskAction::RollBack);

const DAMAGED: &str = "the files were changed or deleted";
const KEEPS_CHANGING: &str = "something keeps changing the files: stop that, and then set the key again";

impl Applier {
    /// Handles the result of an action. `in_place` is the version at the path after the action.
    pub(crate) fn handle_done(
        &mut self,
        action: Action,
        result: Result<(), Failure>,
        in_place: Option<InPlace>,
        now: Duration,
    ) {
        // Other actions than an inspection may find damage too.
        let before = std::mem::replace(&mut self.files.in_place, in_place);
        if let (Some(lost), None) = (before, in_place) {
            self.handle_damage(lost.content, now);
        }

        self.next = self.advance(action, result, before, now);

        // Report a refusal only at the end of the round, so that its reader finds the rollback finished.
        if self.next == Some(TIDY)
            && let Some(refusal) = self.refusal.take()
        {
            self.record_setback(refusal);
        }
        self.reporting.update(&self.files, self.newest_believed);
    }

    /// Returns the next action, or None at the end of the round. `before` was in place before `action`.
    fn advance(
        &mut self,
        action: Action,
        result: Result<(), Failure>,
        before: Option<InPlace>,
        now: Duration,
    ) -> Option<Action> {
        match (action, result) {
            (Action::Fetch(revision), Ok(())) => Some(Action::Disk(DiskAction::Install(revision))),
            (Action::Disk(DiskAction::Install(revision)), Ok(())) => {
                self.files.has_accepted_predecessor = before.is_some_and(|before| before.is_accepted);
                self.handle_switch(Some(revision.key_version), now)
            }
            (Action::Fetch(revision) | Action::Disk(DiskAction::Install(revision)), Err(failure)) => {
                self.handle_not_installed(revision, &failure, now);
                if self.is_stuck_on_trial(now) { Some(ROLL_BACK) } else { Some(TIDY) }
            }
            (Action::Notify(_), Ok(())) => Some(Action::Disk(DiskAction::Confirm)),
            (Action::Notify(content), Err(failure)) => Some(self.handle_not_accepted(content, &failure, now)),
            (Action::Disk(DiskAction::RollBack), Ok(())) => self.handle_rolled_back(now),
            (Action::Disk(DiskAction::RollBack), Err(failure)) => {
                if let Some(refusal) = &mut self.refusal {
                    refusal.reason += &format!(". The last good version cannot be put back: {failure}");
                }
                Some(TIDY)
            }
            (Action::Disk(DiskAction::Inspect(_)), _) if self.needs_fallback(before) => Some(ROLL_BACK),
            (Action::Disk(DiskAction::Inspect(revision)), _) => self.handle_inspected(revision, now),
            // If the acceptance can't be saved, a restart only notifies the program once more.
            (Action::Disk(DiskAction::Confirm), _) => Some(TIDY),
            // If leftovers are in the way, the next version reports the error.
            (Action::Disk(DiskAction::Tidy), _) => None,
        }
    }

    /// Whether damaged files must be restored from the fallback. Usually they are fetched again, but that does not help
    /// while the key has a refused version.
    fn needs_fallback(&self, before: Option<InPlace>) -> bool {
        let was_saved = before.is_some_and(|before| before.is_accepted && before.is_fallback);
        !self.has_files() && was_saved && self.wanted.as_ref().is_some_and(Attempts::is_refused)
    }

    /// Whether to restore the fallback after the wanted version could not be fetched or installed.
    ///
    /// A version is *on trial* if the pod got it as a canary, and it has not become stable. Once the rollout withdraws
    /// it, the pod must not keep it just because the stable version can't be fetched. The follower first allows some
    /// time for the wanted write to spread to all daemons.
    fn is_stuck_on_trial(&self, now: Duration) -> bool {
        let (Some(in_place), Some(wanted)) = (self.files.in_place, &self.wanted) else { return false };
        let is_withdrawn = in_place.is_on_trial && !wanted.revision.is_on_trial;
        is_withdrawn && in_place.has_fallback && !wanted.is_spreading(now)
    }

    /// Resets the timers after an installation or a rollback, and returns the notification of the program.
    /// `key_version` is None after a rollback.
    fn handle_switch(&mut self, key_version: Option<Version>, now: Duration) -> Option<Action> {
        let in_place = self.files.in_place?;
        self.files.switched_at = now;
        self.files.key_version = key_version;
        // Without another version to go back to, the program may only now be able to start.
        self.files.grace_until = if in_place.has_fallback { now } else { now + STARTUP_GRACE };
        self.files.notification.reset();
        Some(Action::Notify(in_place.content))
    }

    /// Schedules the next check of the files for damage, and repeats a notification that is due.
    ///
    /// If the key was set again to the files that are in place, they count as that write, without a download.
    fn handle_inspected(&mut self, revision: Option<Revision>, now: Duration) -> Option<Action> {
        self.files.inspect_at = now + INSPECTION_INTERVAL;
        let content = self.files.in_place?.content;
        if let Some(revision) = revision.filter(|revision| revision.content == content) {
            self.files.key_version = Some(revision.key_version);
        }
        (self.notify_at()? <= now).then_some(Action::Notify(content))
    }

    /// Somebody has changed or deleted the files. They are fetched again, unless that has happened too often.
    fn handle_damage(&mut self, content: ObjectName, now: Duration) {
        self.files.key_version = None;
        self.reporting.handle_damage();
        let was_stable = now >= self.files.switched_at + STABLE_AFTER;
        let mut setback = Setback { content, kind: ProblemKind::Pending, reason: DAMAGED.to_owned() };
        if let Some(wanted) = &mut self.wanted {
            wanted.damages = if was_stable { 1 } else { wanted.damages + 1 };
            if wanted.is_damaged_too_often() && wanted.revision.content == content {
                wanted.fetch.give_up();
                setback = Setback { content, kind: ProblemKind::Refused, reason: KEEPS_CHANGING.to_owned() };
            }
        }
        self.record_setback(setback);
    }

    /// The download, the check or the installation has failed.
    fn handle_not_installed(&mut self, revision: Revision, failure: &Failure, now: Duration) {
        let Some(wanted) = self.attempts_at(revision.content) else { return };
        match failure {
            Failure::Refused(_) => wanted.fetch.give_up(),
            Failure::Volume(_) | Failure::NotReady(_) => wanted.fetch.postpone(now),
        }
        // An error of the volume is retried, but reported as a refusal, since the user probably has to help.
        let kind = match failure {
            Failure::Refused(_) | Failure::Volume(_) => ProblemKind::Refused,
            // Just after a write, the daemon that serves the download may not have it yet. That is not worth a report.
            Failure::NotReady(_) if wanted.is_spreading(now) => return,
            Failure::NotReady(_) => ProblemKind::Pending,
        };
        self.record_setback(Setback { content: revision.content, kind, reason: failure.to_string() });
    }

    /// The notification has failed. Rolls back if that is a refusal and there is a fallback.
    fn handle_not_accepted(&mut self, content: ObjectName, failure: &Failure, now: Duration) -> Action {
        self.files.notification.postpone(now);
        let has_just_rolled_back = self.refusal.is_some();
        if has_just_rolled_back {
            self.retry_first_refusal(now);
            return TIDY;
        }

        // Until `grace_until`, the program may still be starting, so its failure says nothing about the version.
        let is_refusal = !matches!(failure, Failure::NotReady(_)) && now >= self.files.grace_until;
        let kind = if is_refusal { ProblemKind::Refused } else { ProblemKind::Pending };
        let setback = Setback { content, kind, reason: failure.to_string() };
        if is_refusal && self.files.in_place.is_some_and(|in_place| in_place.has_fallback) {
            self.refusal = Some(setback);
            return ROLL_BACK;
        }
        self.record_setback(setback);
        TIDY
    }

    /// Notifies the program again, since it may have loaded part of the refused version, or have stopped because of it.
    fn handle_rolled_back(&mut self, now: Duration) -> Option<Action> {
        if let Some(wanted) = self.attempts_at_refused() {
            wanted.refusals += 1;
            wanted.fetch.give_up();
        }
        // The program had not accepted the replaced files either, so it may have been down all along.
        if !self.files.has_accepted_predecessor {
            self.retry_first_refusal(now);
        }
        self.handle_switch(None, now)
    }

    /// Schedules a second attempt after a first refusal. Call it if the program has also failed just before or after
    /// the refusal, since it may then only have been down.
    fn retry_first_refusal(&mut self, now: Duration) {
        if let Some(wanted) = self.attempts_at_refused().filter(|wanted| wanted.refusals == 1) {
            wanted.fetch.postpone(now);
        }
    }

    /// The attempts at this version. None if the version is not wanted any more.
    fn attempts_at(&mut self, content: ObjectName) -> Option<&mut Attempts> {
        self.wanted.as_mut().filter(|wanted| wanted.revision.content == content)
    }

    /// The attempts at the version that the program has refused in this round.
    fn attempts_at_refused(&mut self) -> Option<&mut Attempts> {
        self.attempts_at(self.refusal.as_ref()?.content)
    }

    /// Queues a failure for the log, and reports it if it concerns the wanted version.
    fn record_setback(&mut self, setback: Setback) {
        let wanted = self.wanted_revision();
        self.reporting.handle_setback(setback, wanted);
    }
}
