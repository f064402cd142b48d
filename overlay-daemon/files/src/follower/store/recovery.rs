//! Reconciles the saved record with the files on the disk when a store is opened.
//!
//! The two may disagree. For example, a follower records version B and is killed before the switch, so the path still
//! has A. The files decide which version is present. If the record names a different version, the program is notified
//! again. Damaged files count as no version, and are fetched again.

use std::io;

use overlay_client::ObjectName;

use super::fallback::Acceptance;
use super::folder_layout::{DATA, symlinked_version};
use super::layout::FileSet;
use super::state_folder::Record;
use super::takeover::OldState;
use super::{PathKind, Present, Store};

impl Store {
    /// Finds out which version is in place, corrects the record, and cleans up after an interrupted switch.
    /// `old_state` is the state that release 0.4 may have left, which is moved into the record.
    pub(super) fn recover(&mut self, old_state: &OldState<'_>) -> io::Result<()> {
        let record = self.state.read()?;
        let expected = record.as_ref().and_then(|record| record.content);
        self.load_present(expected)?;

        let record = record.unwrap_or_else(|| self.first_record());
        self.adopt_record(record, old_state)?;

        // Change the view only once the record is safe. On a full volume, the follower starts anyway, and reports the
        // error with the next version.
        if self.state.write(&self.record).is_ok() {
            old_state.remove(&self.state);
            // A crash within a folder's switch leaves new names without their symlinks. Adding those saves a download.
            if self.present.content.is_none() && self.layout.mend() {
                self.load_present(expected)?;
            }
        }
        self.tidy();
        // The user may have changed `--mode` since the last run, and files that are in place are not installed again.
        self.update_modes(None);
        Ok(())
    }

    /// Corrects `record` for the present key and files, and makes it the store's record. Does not write it yet.
    fn adopt_record(&mut self, mut record: Record, old_state: &OldState<'_>) -> io::Result<()> {
        // The newest write and the fallback are useless if they belong to another key.
        if record.key != self.options.key.as_str() {
            record = Record { key: self.options.key.to_string(), newest: None, fallback: None, ..record };
        }
        // Release 0.4 stopped before the program had accepted the files, so its last good version may still be needed.
        if old_state.is_unconfirmed() {
            record.fallback = old_state.save_fallback(&self.state, self.options.keep_previous)?;
        }
        if old_state.is_unconfirmed() || record.content != self.present.content {
            record.acceptance = Acceptance::Asked;
        }
        self.record = record;
        Ok(())
    }

    /// Sets `present` to the version that is in place. `expected` is the version that the record names.
    fn load_present(&mut self, expected: Option<ObjectName>) -> io::Result<()> {
        match self.state.read_inventory() {
            Some(saved) if self.is_conclusive(&saved) => {
                self.present = saved.into();
                Ok(())
            }
            // The inventory is missing or does not fit, as after release 0.4, a crash or a copy.
            saved => self.load_present_from_files(saved, expected),
        }
    }

    /// Whether a saved inventory identifies the version in place. It must still fit the files, and then:
    ///
    /// | Path | Conclusive |
    /// | --- | --- |
    /// | a folder | if its symlink `..data` names the same version |
    /// | a file that a reload has edited | yes, because its hash no longer tells its version |
    /// | any other file | no, because a power loss can leave zeros in it |
    fn is_conclusive(&self, saved: &FileSet) -> bool {
        let is_symlinked = symlinked_version(&self.view, DATA).is_some_and(|version| version.content == saved.content);
        let is_edited_file = self.kind == PathKind::File && saved.inventory.is_edited;
        (is_symlinked || is_edited_file) && saved.inventory.is_intact(&self.view)
    }

    /// Sets `present` by examining the files themselves, and saves a new inventory if they are intact.
    fn load_present_from_files(&mut self, saved: Option<FileSet>, expected: Option<ObjectName>) -> io::Result<()> {
        let Some(found) = self.layout.find()? else {
            // There is no intact version. Keep the inventory, so that restored files get their permissions back.
            self.present.inventory = saved.map(|saved| saved.inventory).unwrap_or_default();
            return Ok(());
        };
        let saved = saved.filter(|saved| saved.content == found.content);
        let is_damaged = match (self.kind, saved) {
            // The inventory was saved for the version that was found, so both must list the same files.
            (_, Some(saved)) => !saved.inventory.names().eq(found.inventory.names()),
            // Here and below, no inventory is saved for this version. `find` has only hashed the single file, so it
            // takes any content for a version. Only the record can reveal an edit.
            (PathKind::File, None) => expected.is_some_and(|expected| expected != found.content),
            // `find` has verified the files against their subfolder's name.
            (PathKind::Folder, None) => false,
        };
        if is_damaged {
            // No version counts as present, so the files are fetched again.
            self.present = Present { content: None, is_edited_file: self.kind == PathKind::File, ..found.into() };
        } else {
            self.present = found.into();
            self.save_inventory();
        }
        Ok(())
    }

    /// The record for a path that has none.
    ///
    /// The files count as accepted if the program answers notifications, and the files seem to come from release 0.4.
    /// That release kept no record, but marked files that were not accepted yet. `adopt_record` handles that mark.
    ///
    /// If the name of the subfolder shows that there was a record, the program's answer was lost with the record. The
    /// files then count as `Unasked`, as they do if this follower gets no answers.
    fn first_record(&self) -> Record {
        let had_record = symlinked_version(&self.options.path, DATA).is_some_and(|version| version.has_record);
        let acceptance =
            if self.listener.answers() && !had_record { Acceptance::Accepted } else { Acceptance::Unasked };
        Record { content: self.present.content, acceptance, ..Record::default() }
    }
}
