//! The steps within a *round*, which applies one version: fetch, install, notify the program, confirm, and tidy. The
//! result of one action decides the next action.
//!
//! | Action | What it does |
//! | --- | --- |
//! | `Fetch` | Downloads the version into a staging folder, and runs the user's check. |
//! | `Install` | Puts the staged version *in place*, at the path where the user's program reads it. |
//! | `Notify` | Asks the program to load the version. The program *accepts* or *refuses* it. |
//! | `Confirm` | Records the acceptance on the disk. |
//! | `RollBack` | Puts the last good version back. A second `Notify` follows. |
//! | `Tidy` | Removes the staging folder and unused versions, and ends the round. |
//! | `Inspect` | Runs on a timer, and checks the files for *damage*: somebody has changed or deleted them. |
//!
//! After a failure, a *rollback* may restore the *fallback*, which is the last good version. The module `refusal`
//! handles a failed notification, and `repair` handles damaged files and failed downloads.
//!
//! A *version* is a set of files, and `content` is its hash. A *key version* identifies one write of the key, and a
//! [`Revision`] has both. The *wanted* revision is the one that should be in place. Points in time are durations since
//! the follower started.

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
        // `in_place` is None for damaged files. Any action may find such damage, not only an inspection.
        let before = std::mem::replace(&mut self.files.in_place, in_place);
        if let (Some(lost), None) = (before, in_place) {
            self.handle_damage(lost.content, now);
        }

        self.next = self.advance(action, result, before, now);

        // `self.refusal` holds the program's refusal during the rollback. It is logged and reported only at the end of
        // the round, so that whoever reads the report finds the rollback finished.
        if self.next == Some(TIDY)
            && let Some(refusal) = self.refusal.take()
        {
            self.record_setback(refusal);
        }
        // Update the report. `newest_believed` is the last write that the follower has taken for the key's true value,
        // and not for a lagging daemon's stale one. A reported problem is cleared once that write is applied.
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
                // If the program had not accepted the old files either, it may be down, so a first refusal is retried.
                self.files.has_accepted_predecessor = before.is_some_and(|before| before.is_accepted);
                self.handle_switch(Some(revision.key_version), now)
            }
            (Action::Fetch(revision) | Action::Disk(DiskAction::Install(revision)), Err(failure)) => {
                // Schedule another download, or give up a version that is bad.
                self.handle_not_installed(revision, &failure, now);
                // The files in place usually stay. The exception is a version *on trial*, which a rollout was trying in
                // this pod. Once the rollout has withdrawn it, it must go even if its replacement can't be fetched.
                if self.is_stuck_on_trial(now) { Some(ROLL_BACK) } else { Some(TIDY) }
            }
            (Action::Notify(_), Ok(())) => Some(Action::Disk(DiskAction::Confirm)),
            // A refusal leads to a rollback if there is a fallback. Any other failure ends the round with `Tidy`.
            (Action::Notify(content), Err(failure)) => Some(self.handle_not_accepted(content, &failure, now)),
            (Action::Disk(DiskAction::RollBack), Ok(())) => {
                // Give up the version that the program has refused, unless it deserves a second attempt.
                self.count_refusal(now);
                // Notify again: the program may have loaded part of the refused version, or have stopped because of it.
                self.handle_switch(None, now)
            }
            (Action::Disk(DiskAction::RollBack), Err(failure)) => {
                // The files stay as they are. If a refusal has caused the rollback, its report gets this failure too.
                self.handle_failed_rollback(&failure);
                Some(TIDY)
            }
            // The result of an inspection is in `in_place`. Damaged files are normally fetched again. That does not
            // help while the key has a refused version, so the fallback restores them.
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
        // Until `grace_until`, a failed notification is not a refusal. Without another version to go back to, these may
        // be the program's first usable files, so it gets time to start.
        self.files.grace_until = if in_place.has_fallback { now } else { now + STARTUP_GRACE };
        // The backoff between notifications starts again for these files.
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
        // A notification is due only for files that the program has yet to accept, and only once the watch of the key
        // has reported its state: the key may have a replacement for files that crashed the program.
        (self.notify_at()? <= now).then_some(Action::Notify(content))
    }
}
