//! Handles changes that need no new version: a new write of the same files, an edit by the user's reload command
//! (`--exec`), and new file modes.
//!
//! The *view* is the folder that the program reads, and the *record* is the follower's saved state. The *inventory*
//! lists the files with their sizes and times. An *inspection* compares the files with it, to detect damage.
//!
//! A *version* is one state of the files, and `content` is its hash. `present.content` is the version in the view, and
//! is None if there are no files or they are damaged. A `Revision` is one write of the key in the mesh: writing the
//! same files again changes its `key_version`, but not its `content`.
//!
//! The *fallback* is the saved version that the follower restores if the program refuses a new one.

use std::fs;
use std::io;
use std::time::SystemTime;

use super::Store;
use super::fallback::Acceptance;
use super::permissions::{Permissions, chosen_mode, inherited_group};
use crate::content::{Mode, Revision};

impl Store {
    /// Updates the record at an inspection. The wanted revision may have changed although the files have not.
    ///
    /// `wanted` is the write that should be in place. It is None while the follower has no value that it trusts.
    pub(super) fn record_wanted(&mut self, wanted: Option<Revision>) -> io::Result<()> {
        let mut record = self.record.clone();
        if let Some(wanted) = wanted {
            // After a restart, the follower compares each write with `newest`. So a lagging daemon's older write cannot
            // undo a change.
            record.newest = Some(wanted.key_version.to_string());
            // Files are *on trial* while a rollout may still reject them, and don't become the fallback meanwhile. A
            // successful trial ends without a change of files, so no installation updates the flag. The flag describes
            // the files in place, so a revision with other files must not set it.
            if self.present.content == Some(wanted.content) {
                record.is_on_trial = wanted.is_on_trial;
            }
        }
        // `Unasked` means that the files were installed without notifying the program, as by a run with `--once`. Such
        // files may become the fallback, because the program has probably started with them.
        //
        // If this follower notifies the program, it does so after this inspection, and the reload may kill the program.
        // So `initial_acceptance` then returns `Asked`, which means that the program has yet to accept the files. For a
        // follower that notifies nobody, it returns `Unasked` again.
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
            // The files no longer have their version's hash, and the next run must not take that for damage.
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
            // The mode from `--mode` or the pod's volume, if any. With `fsGroup`, a volume's mode lets `group` read.
            let chosen = chosen_mode(&self.options, name, group);
            let wanted = present.for_file(source_mode.unwrap_or(Mode::of_bits(present.mode)), chosen);
            if let Err(error) = wanted.give_to(&path) {
                self.log.warn(format!("{} cannot get the mode {:o}: {error}", path.display(), wanted.mode));
                break;
            }
        }
    }
}
