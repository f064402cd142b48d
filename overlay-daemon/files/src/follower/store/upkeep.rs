//! Handles changes that need no new version: a new write of the same files, an edit by the user's reload command
//! (`--exec`), and new file modes.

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
            record.newest = Some(wanted.key_version.to_string());
            // A successful trial ends without a change of files, so no installation updates `is_on_trial`. The flag
            // describes the files in place, so a revision with other files must not set it.
            if self.present.content == Some(wanted.content) {
                record.is_on_trial = wanted.is_on_trial;
            }
        }
        // `Unasked` files may become the fallback, because the program has probably started with them.
        //
        // If this follower notifies the program, it does so after this inspection, and the reload may kill the program.
        // So they then count as `Asked`.
        if record.acceptance == Acceptance::Unasked {
            record.acceptance = self.initial_acceptance();
        }
        self.save_record(record)
    }

    /// Accepts the files as `--exec` has left them, since undoing its edits would cause another reload. `is_edit` says
    /// whether the command made a change, given the file's modification time, or None for a deleted file.
    ///
    /// The follower calls this after its own command. It also calls this before an inspection or installation, because
    /// the command of another follower of the same program may have edited these files.
    pub(crate) fn adopt_edits(&mut self, is_edit: impl Fn(Option<SystemTime>) -> bool) {
        // Without an intact version, there is nothing that the command could have edited. Damage stays damage.
        if self.present.content.is_none() {
            return;
        }
        let has_edits = self.present.inventory.adopt_changes(&self.view, is_edit);
        if has_edits {
            self.present.inventory.is_edited = true;
            self.save_inventory();
        }
    }

    /// Corrects the modes of the files in place. A change of only the mode causes no installation, so there are two
    /// callers:
    ///
    /// - At the start, `--mode` may differ from the last run. `source_mode` is None, and each file stands in for its
    ///   source.
    /// - A new write of a single file may change only its executable bit, which the hash does not cover. `source_mode`
    ///   then says whether the source file is executable.
    ///
    /// The first failure is logged, and ends the update.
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
