//! Handles changes that need no new version: a new write of the same files, an edit by the user's reload command
//! (`--exec`), and new file modes.
//!
//! The *view* is the folder that the program reads, and the *record* is the follower's saved state. The *inventory*
//! lists the files with their sizes and times. An *inspection* compares the files with it, to detect damage.

use std::fs;
use std::io;
use std::time::SystemTime;

use super::Store;
use super::fallback::Acceptance;
use super::permissions::{Permissions, chosen_mode, inherited_group};
use crate::content::{Mode, Revision};

impl Store {
    /// Updates the record at an inspection. The wanted revision may have changed although the files have not.
    pub(super) fn record_wanted(&mut self, wanted: Option<Revision>) -> io::Result<()> {
        let mut record = self.record.clone();
        if let Some(wanted) = wanted {
            // After a restart, this keeps a lagging daemon's older write from undoing a change.
            record.newest = Some(wanted.key_version.to_string());
            // Files are *on trial* while a rollout may still reject them. The trial ends without a change of files.
            if self.present.content == Some(wanted.content) {
                record.is_on_trial = wanted.is_on_trial;
            }
        }
        // An earlier run, such as one with `--once`, may have installed the files without asking the program. If this
        // follower asks, its notification follows an inspection, so `Asked` is recorded here. From then on, the files
        // may have killed the program, and no longer count as a safe fallback.
        if record.acceptance == Acceptance::Unasked {
            record.acceptance = self.initial_acceptance();
        }
        self.save_record(record)
    }

    /// Accepts the files as `--exec` has left them, since undoing its edits would cause another reload. `is_edit` says
    /// whether the command made a change, given the file's modification time, or None for a deleted file.
    pub(crate) fn adopt_edits(&mut self, is_edit: impl Fn(Option<SystemTime>) -> bool) {
        if self.present.content.is_none() {
            return;
        }
        let has_edits = self.present.inventory.adopt_changes(&self.view, is_edit);
        if has_edits {
            // The files no longer have their version's hash, and the next run must not take that for damage.
            self.present.inventory.is_edited = true;
            self.save_inventory();
        }
    }

    /// Gives the files in place the mode that the user has chosen, and the executable bit of `source_mode` if that is
    /// known.
    pub(crate) fn update_modes(&mut self, source_mode: Option<Mode>) {
        let group = inherited_group(&self.view);
        for name in self.present.inventory.names() {
            let path = self.view.join(name);
            let Ok(file) = fs::metadata(&path) else { continue };
            let present = Permissions::of(&file);
            let chosen = chosen_mode(&self.options, name, group);
            let wanted = present.for_file(source_mode.unwrap_or(Mode::of_bits(present.mode)), chosen);
            if let Err(error) = wanted.give_to(&path) {
                self.log.warn(format!("{} cannot get the mode {:o}: {error}", path.display(), wanted.mode));
                break;
            }
        }
    }
}
