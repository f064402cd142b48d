//! Decides what follows when the files are damaged, or a version can't be fetched or installed.
//!
//! The usual remedy is another download. Where that can't help, the follower restores the *fallback*, which is the last
//! good version. A [`Setback`] is a failure to log and report, either as pending or as a refusal.
//!
//! `content` is the hash of a version's files, and a *key version* identifies one write of the key. The *wanted*
//! revision is the write that should be in place. Points in time are durations since the follower started.
//!
//! `round.rs` calls these methods with the result of each action. They use three fields of the `Applier`:
//!
//! - `files` describes the follower's path. `files.in_place` is the intact version there, if there is one.
//! - `wanted` has the wanted revision, and counts the attempts to apply it. `wanted.fetch` schedules the download:
//!   `postpone` retries after a backoff, and `give_up` ends the retries. A new write of the key resets all of this.
//! - `reporting` prepares the *report*, the value in the mesh that says which version the follower has applied.

use std::time::Duration;

use overlay_client::ObjectName;

use super::Applier;
use super::attempts::Attempts;
use super::reporting::Setback;
use crate::content::Revision;
use crate::follower::action::InPlace;
use crate::follower::failure::Failure;
use crate::report::ProblemKind;
use crate::timing::STABLE_AFTER;

const DAMAGED: &str = "the files were changed or deleted";
const KEEPS_CHANGING: &str = "something keeps changing the files: stop that, and then set the key again";

impl Applier {
    /// Records that somebody has changed or deleted the files of the version `content`.
    ///
    /// The caller has cleared `files.in_place`, which is enough to make the follower fetch the wanted version again.
    /// But a program may rewrite its files at each reload, and each repair causes another reload. So the follower gives
    /// up after too many damages in a row.
    pub(super) fn handle_damage(&mut self, content: ObjectName, now: Duration) {
        // No write counts as applied any more, neither here nor in the report.
        self.files.key_version = None;
        self.reporting.handle_damage();
        // `switched_at` is the last installation or rollback. Damage long after that begins a new count.
        let was_intact_for_long = now >= self.files.switched_at + STABLE_AFTER;
        let mut setback = Setback { content, kind: ProblemKind::Pending, reason: DAMAGED.to_owned() };
        if let Some(wanted) = &mut self.wanted {
            wanted.damages = if was_intact_for_long { 1 } else { wanted.damages + 1 };
            // Damage to another version, such as a restored fallback, does not end the attempts at the wanted one.
            if wanted.is_damaged_too_often() && wanted.revision.content == content {
                wanted.fetch.give_up();
                setback = Setback { content, kind: ProblemKind::Refused, reason: KEEPS_CHANGING.to_owned() };
            }
        }
        self.record_setback(setback);
    }

    /// Whether damaged files must be restored from the fallback. Usually they are fetched again, but that does not help
    /// while the key has a refused version.
    ///
    /// `before` was in place before the inspection that has just ended. The fallback must be a copy of that version.
    pub(super) fn needs_fallback(&self, before: Option<InPlace>) -> bool {
        // `is_accepted`: the program had accepted these files. `is_fallback`: the saved fallback is this same version.
        let was_saved = before.is_some_and(|before| before.is_accepted && before.is_fallback);
        !self.has_files() && was_saved && self.wanted.as_ref().is_some_and(Attempts::is_refused)
    }

    /// Retries or gives up `revision` after its download, the user's check or its installation has failed.
    pub(super) fn handle_not_installed(&mut self, revision: Revision, failure: &Failure, now: Duration) {
        // The failure no longer matters if another version is wanted by now.
        let Some(wanted) = self.attempts_at(revision.content) else { return };
        // `Refused` means that the version itself is bad, so another attempt would fail too. `Volume` is a failed write
        // to the disk. `NotReady` is a failed download, or a check that asks for another attempt.
        match failure {
            Failure::Refused(_) => wanted.fetch.give_up(),
            Failure::Volume(_) | Failure::NotReady(_) => wanted.fetch.postpone(now),
        }
        // An error of the volume is retried, but reported as a refusal, since the user probably has to help.
        let kind = match failure {
            Failure::Refused(_) | Failure::Volume(_) => ProblemKind::Refused,
            // A write counts as *spreading* for its first second as the wanted revision. The daemon that serves the
            // download may not have the write yet, which is not worth a report.
            Failure::NotReady(_) if wanted.is_spreading(now) => return,
            Failure::NotReady(_) => ProblemKind::Pending,
        };
        self.record_setback(Setback { content: revision.content, kind, reason: failure.to_string() });
    }

    /// Whether to restore the fallback after the wanted version could not be fetched or installed.
    ///
    /// A version is *on trial* while a rollout tries it on a few pods. Once the rollout withdraws it, the pod must not
    /// keep it just because its replacement can't be fetched. The follower first allows some time for the wanted write
    /// to spread to all daemons.
    pub(super) fn is_stuck_on_trial(&self, now: Duration) -> bool {
        let (Some(in_place), Some(wanted)) = (self.files.in_place, &self.wanted) else { return false };
        // The follower is now asked for a version that is not on trial, so the trial of the installed files is over.
        let is_withdrawn = in_place.is_on_trial && !wanted.revision.is_on_trial;
        is_withdrawn && in_place.has_fallback && !wanted.is_spreading(now)
    }
}
