//! The steps within a round. The result of one action decides the next action.

use std::time::Duration;

use overlay_client::Version;

use super::Applier;
use crate::content::Revision;
use crate::follower::action::{Action, DiskAction, InPlace};
use crate::follower::failure::Failure;
use crate::timing::{INSPECTION_INTERVAL, STARTUP_GRACE};

const TIDY: Action = Action::Disk(DiskAction::Tidy);
const ROLL_BACK: Action = Action::Disk(DiskAction::RollBack);

impl Applier {
    /// Handles the result of an action. `in_place` is the version at the path after the action.
    pub(crate) fn handle_done(
        &mut self,
        action: Action,
        result: Result<(), Failure>,
        in_place: Option<InPlace>,
        now: Duration,
    ) {
        // Any action may find damage, not only an inspection.
        let before = std::mem::replace(&mut self.files.in_place, in_place);
        if let (Some(lost), None) = (before, in_place) {
            self.handle_damage(lost.content, now);
        }

        self.next = self.advance(action, result, before, now);

        // A refusal is logged and reported only at the end of the round, so that whoever reads the report finds the
        // rollback finished.
        if self.next == Some(TIDY)
            && let Some(refusal) = self.refusal.take()
        {
            self.record_setback(refusal);
        }
        self.reporting.update(&self.files, self.newest_believed);
    }

    /// Records the result, and returns the next action, or None at the end of the round. `before` was in place before
    /// `action`.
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
            (Action::Disk(DiskAction::RollBack), Ok(())) => {
                self.count_refusal(now);
                // Notify again: the program may have loaded part of the refused version, or have stopped because of it.
                self.handle_switch(None, now)
            }
            (Action::Disk(DiskAction::RollBack), Err(failure)) => {
                self.handle_failed_rollback(&failure);
                Some(TIDY)
            }
            (Action::Disk(DiskAction::Inspect(_)), _) if self.needs_fallback(before) => Some(ROLL_BACK),
            (Action::Disk(DiskAction::Inspect(revision)), _) => self.handle_inspected(revision, now),
            // If the acceptance can't be saved, a restart only notifies the program once more.
            (Action::Disk(DiskAction::Confirm), _) => Some(TIDY),
            // A failure to tidy is ignored. If leftovers are in the way of the next version, that round reports it.
            (Action::Disk(DiskAction::Tidy), _) => None,
        }
    }

    /// Resets the timers after an installation or a rollback, and returns the notification of the program.
    /// `key_version` is None after a rollback.
    /// An inspection sets it again if the restored files are those of the wanted write.
    fn handle_switch(&mut self, key_version: Option<Version>, now: Duration) -> Option<Action> {
        let in_place = self.files.in_place?;
        self.files.switched_at = now;
        self.files.key_version = key_version;
        // Without another version to go back to, these may be the program's first usable files, so the program gets
        // time to start.
        self.files.grace_until = if in_place.has_fallback { now } else { now + STARTUP_GRACE };
        self.files.notification.reset();
        Some(Action::Notify(in_place.content))
    }

    /// Schedules the next check of the files for damage, and repeats a notification that is due.
    ///
    /// `revision` is the wanted one. If the key was set again to the files that are in place, they count as that write,
    /// without a download.
    fn handle_inspected(&mut self, revision: Option<Revision>, now: Duration) -> Option<Action> {
        self.files.inspect_at = now + INSPECTION_INTERVAL;
        // With missing or damaged files, the program has nothing to load. `poll_action` starts the download.
        let content = self.files.in_place?.content;
        if let Some(revision) = revision.filter(|revision| revision.content == content) {
            self.files.key_version = Some(revision.key_version);
        }
        (self.notify_at()? <= now).then_some(Action::Notify(content))
    }
}
