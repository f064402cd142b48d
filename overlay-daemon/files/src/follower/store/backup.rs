//! Saves the *fallback*, the version that a rollback restores.
//!
//! The fallback is normally an *archive* in the state folder, so that the old files can be deleted as the kubelet
//! deletes them. Where an old version may stay, the fallback is *retained* instead: its files are kept, which saves the
//! copy.
//!
//! | Term | Meaning |
//! | --- | --- |
//! | record | the follower's saved state, which names the fallback |
//! | view | the folder that the program reads |
//! | on trial | a version that a rollout tries on a few pods, the canaries, and may still reject |
//! | acceptance | whether the program was not notified of a version, was `Asked`, or has `Accepted` it |
//! | listener | how the follower learns whether the program accepts a version |

use std::io;

use overlay_client::ObjectName;

use super::Store;
use super::fallback::{Acceptance, Fallback, Listener, becomes_fallback};
use super::layout::{MAX_CONFIG_MAP_BYTES, Previous};
use super::state_folder::Record;
use crate::content::Revision;
use crate::follower::disk;

impl Store {
    /// The listener to assume when deciding whether the installation of `incoming` needs a fallback.
    pub(super) fn listener_for_fallback(&self, incoming: Revision) -> Listener {
        // A *pinned* pod keeps a different version from the other pods, and may be unable to fetch it again. So as a
        // canary, it saves a fallback even if it notifies no program: `Endpoint` stands for a program that can refuse.
        let is_pinned_canary = incoming.is_on_trial && self.record.selector_state.pinned.is_some();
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
        if is_fallback && let Some(acceptance) = fallback_acceptance {
            self.save_fallback(acceptance)?;
        } else if !self.record.is_on_trial && becomes_fallback(self.record.acceptance, fallback_acceptance, listener) {
            self.save_fallback(self.record.acceptance)?;
        }
        Ok(())
    }

    /// Drops or replaces the fallback once the program has accepted the version `content`. Always writes the record.
    pub(super) fn renew_fallback(&mut self, content: ObjectName) -> io::Result<()> {
        // The fallback is obsolete now, unless it is an archive of this very version.
        self.record.fallback.take_if(|fallback| fallback.content != content || fallback.retained.is_some());
        self.state.write(&self.record)?;
        // Save a small version at once, so that there is a fallback even if the files are damaged later.
        let bytes = self.present.inventory.bytes();
        if bytes <= MAX_CONFIG_MAP_BYTES && self.previous_policy(bytes) == Previous::Delete {
            self.save_fallback(Acceptance::Accepted)?;
        }
        Ok(())
    }

    /// Saves the present version as the fallback, unless it is damaged.
    fn save_fallback(&mut self, acceptance: Acceptance) -> io::Result<()> {
        let Some(content) = self.present.content else { return Ok(()) };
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

        // Drop the old fallback from the record first, so that the record never names a half-written archive.
        self.save_record(Record { fallback: None, ..self.record.clone() })?;
        disk::remove(&self.state.fallback())?;
        let may_stay = self.previous_policy(self.present.inventory.bytes()) == Previous::Keep;
        let retained = if may_stay { self.layout.retain().ok() } else { None };
        if retained.is_none() {
            // Copy instead of linking: a program's watch on a file fires only when the file's last link is deleted.
            self.present.inventory.pack(&self.view, disk::create_private_file(&self.state.fallback())?)?;
        }
        self.save_record(Record { fallback: Some(Fallback { retained, ..archived }), ..self.record.clone() })
    }
}
