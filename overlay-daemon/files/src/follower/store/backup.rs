//! Saves the fallback.
//!
//! If the program refuses version B, the follower must put A back, but the key no longer has A. So the store saves A at
//! one of two moments:
//!
//! - `install` calls `save_outgoing_if_needed` before it replaces A with B.
//! - `confirm` calls `renew_fallback` as soon as the program has accepted A, unless A is on trial. That saves A earlier
//!   if A is small.
//!
//! A replaced version is normally deleted, as by the kubelet (`Previous::Delete`). The fallback is then an archive, a
//! tar file in the follower's private state folder. If a replaced version may stay (`Previous::Keep`, by default above
//! 1 MiB), the fallback is retained instead: its files are kept as they are, which saves the copy.

use std::io;

use overlay_client::ObjectName;

use super::Store;
use super::fallback::{Acceptance, Fallback, Listener, becomes_fallback};
use super::layout::{MAX_CONFIG_MAP_BYTES, Previous};
use super::state_folder::Record;
use crate::content::Revision;
use crate::follower::disk;

impl Store {
    /// The listener to assume when deciding whether the installation of `incoming` needs a fallback. It is the
    /// follower's real listener, unless a pinned pod is about to become a canary.
    ///
    /// If the trial fails, the pod must return to the pinned version. By then, the mesh and the kubelet's ConfigMap
    /// volume may both lack that version. So the pod needs a fallback even if it notifies no program.
    pub(super) fn listener_for_fallback(&self, incoming: Revision) -> Listener {
        let is_pinned_canary = incoming.is_on_trial && self.record.selector_state.pinned.is_some();
        // No endpoint is contacted because of this result. `Endpoint` only selects a rule of `becomes_fallback`: it is
        // the one listener for which a version of any acceptance is saved if there is no fallback yet.
        if is_pinned_canary { Listener::Endpoint } else { self.listener }
    }

    /// Saves the version that an installation is about to replace. The first row that applies decides:
    ///
    /// | The outgoing version | Saved | Why |
    /// | --- | --- | --- |
    /// | is itself the fallback | yes | a rollback may have moved the only retained copy into the view |
    /// | is on trial | no | a later rollback could restore a version that the rollout has rejected |
    /// | is any other | if the program most likely runs it | see [`becomes_fallback`] |
    pub(super) fn save_outgoing_if_needed(&mut self, listener: Listener) -> io::Result<()> {
        let fallback_acceptance = self.record.fallback.as_ref().map(|fallback| fallback.acceptance);
        let is_fallback = self.stored().in_place.is_some_and(|in_place| in_place.is_fallback);
        // Saving the fallback again must not change its acceptance.
        if is_fallback && let Some(acceptance) = fallback_acceptance {
            self.save_fallback(acceptance)?;
        } else if !self.record.is_on_trial && becomes_fallback(self.record.acceptance, fallback_acceptance, listener) {
            self.save_fallback(self.record.acceptance)?;
        }
        Ok(())
    }

    /// Drops or replaces the fallback once the program has accepted the version `content`. Always writes the record.
    pub(super) fn renew_fallback(&mut self, content: ObjectName) -> io::Result<()> {
        // The fallback is obsolete now, unless it is an archive of this very version. Retained files of this version
        // don't count: after a rollback, they are the files in the view, and no separate copy.
        self.record.fallback.take_if(|fallback| fallback.content != content || fallback.retained.is_some());
        self.state.write(&self.record)?;
        // Archive a small version (up to 1 MiB) at once, so that there is a fallback even if the files are damaged
        // later. A larger one is saved only before the next installation. So is one with `Previous::Keep`:
        // `save_fallback` would only retain the files in the view, which the same damage would hit.
        let bytes = self.present.inventory.bytes();
        if bytes <= MAX_CONFIG_MAP_BYTES && self.previous_policy(bytes) == Previous::Delete {
            self.save_fallback(Acceptance::Accepted)?;
        }
        Ok(())
    }

    /// Saves the version in place as the fallback. If there is no intact version, the old fallback stays, and that is
    /// no error.
    ///
    /// This function doesn't look for damage itself: `install` and `confirm` have just called `forget_if_damaged`.
    fn save_fallback(&mut self, acceptance: Acceptance) -> io::Result<()> {
        let Some(content) = self.present.content else { return Ok(()) };
        // Somebody may have removed the path since the check.
        if !self.options.path.exists() {
            return Ok(());
        }
        let archived = Fallback { content, acceptance, retained: None };
        // `renew_fallback` may have archived this version already. That will do, unless the user has changed the
        // files' permissions since: a rollback must not undo a `chmod`.
        let has_new_permissions = self.present.inventory.refresh_permissions(&self.view);
        if self.record.fallback.as_ref() == Some(&archived) && !has_new_permissions {
            return Ok(());
        }

        // The state folder has only one file for the fallback, so the old file must be deleted first. Before that, the
        // fallback is removed from the record, so that the record never names a half-written archive. A crash or an
        // error below leaves no fallback. But the version to be saved is then still in place, because an installation
        // replaces the files only after this function has succeeded.
        self.save_record(Record { fallback: None, ..self.record.clone() })?;
        disk::remove(&self.state.fallback())?;
        let may_stay = self.previous_policy(self.present.inventory.bytes()) == Previous::Keep;
        // If the files can't be retained, they are archived instead.
        let retained = if may_stay { self.layout.retain().ok() } else { None };
        if retained.is_none() {
            // Copy instead of linking: a program's watch on a file fires only when the file's last link is deleted.
            self.present.inventory.pack(&self.view, disk::create_private_file(&self.state.fallback())?)?;
        }
        self.save_record(Record { fallback: Some(Fallback { retained, ..archived }), ..self.record.clone() })
    }
}
