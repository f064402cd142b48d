//! Decides what follows when the files are damaged, or a version can't be fetched or installed.
//!
//! The usual remedy is another download. Where that can't help, the follower restores the fallback.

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
        self.files.key_version = None;
        self.reporting.handle_damage();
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
        let was_saved = before.is_some_and(|before| before.is_accepted && before.is_fallback);
        !self.has_files() && was_saved && self.wanted.as_ref().is_some_and(Attempts::is_refused)
    }

    /// Retries or gives up `revision` after its download, the user's check or its installation has failed.
    pub(super) fn handle_not_installed(&mut self, revision: Revision, failure: &Failure, now: Duration) {
        let Some(wanted) = self.attempts_at(revision.content) else { return };
        match failure {
            Failure::Refused(_) => wanted.fetch.give_up(),
            Failure::Volume(_) | Failure::NotReady(_) => wanted.fetch.postpone(now),
        }
        // An error of the volume is retried, but reported as a refusal, since the user probably has to help.
        let kind = match failure {
            Failure::Refused(_) | Failure::Volume(_) => ProblemKind::Refused,
            Failure::NotReady(_) if wanted.is_spreading(now) => return,
            Failure::NotReady(_) => ProblemKind::Pending,
        };
        self.record_setback(Setback { content: revision.content, kind, reason: failure.to_string() });
    }

    /// Whether to restore the fallback after the wanted version could not be fetched or installed.
    ///
    /// Once a rollout withdraws a version on trial, the pod must not keep it just because its replacement can't be
    /// fetched. The follower first allows some time for the wanted write to spread to all daemons.
    pub(super) fn is_stuck_on_trial(&self, now: Duration) -> bool {
        let (Some(in_place), Some(wanted)) = (self.files.in_place, &self.wanted) else { return false };
        // The follower is now asked for a version that is not on trial, so the trial of the installed files is over.
        let is_withdrawn = in_place.is_on_trial && !wanted.revision.is_on_trial;
        is_withdrawn && in_place.has_fallback && !wanted.is_spreading(now)
    }
}
