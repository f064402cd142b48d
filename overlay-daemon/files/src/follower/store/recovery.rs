//! Finds out what an earlier run has left at a path.

use std::io;

use overlay_client::ObjectName;

use super::fallback::Acceptance;
use super::folder_layout::{DATA, linked_version};
use super::layout::FileSet;
use super::state_folder::Record;
use super::takeover::OldState;
use super::{PathKind, Present, Store};

impl Store {
    pub(super) fn recover(&mut self, old: &OldState<'_>) -> io::Result<()> {
        let record = self.state.read()?;
        let expected = record.as_ref().and_then(|record| record.content);
        self.find_present(expected)?;
        let mut record = record.unwrap_or_else(|| self.first_record());
        if record.key != self.options.key.as_str() {
            record = Record { key: self.options.key.to_string(), newest: None, fallback: None, ..record };
        }
        if old.is_unconfirmed() {
            record.fallback = old.save_fallback(&self.state, self.options.keep_previous)?;
        }
        if old.is_unconfirmed() || record.content != self.present.content {
            record.acceptance = Acceptance::Asked;
        }
        self.record = record;
        // On a full volume, the follower starts all the same, and the next version says what is wrong.
        if self.state.write(&self.record).is_ok() {
            old.remove(&self.state);
            if self.present.content.is_none() && self.layout.mend() {
                self.find_present(expected)?;
            }
        }
        self.tidy();
        self.update_modes(None);
        Ok(())
    }

    /// The saved inventory knows the present version. The files have to speak for themselves only if that is missing or
    /// does not fit, as after version 0.4, a crash or a copy. The record has the `expected` content.
    fn find_present(&mut self, expected: Option<ObjectName>) -> io::Result<()> {
        let saved = self.state.read_files();
        // A single file is hashed unless a reload has edited it, since a power loss can leave zeros in it.
        let is_conclusive = |saved: &FileSet| {
            let is_linked = linked_version(&self.view, DATA).is_some_and(|version| version.content == saved.content);
            (is_linked || self.kind == PathKind::File && saved.inventory.is_edited)
                && saved.inventory.is_intact(&self.view)
        };
        let saved = match saved {
            Some(saved) if is_conclusive(&saved) => {
                self.present = saved.into();
                return Ok(());
            }
            saved => saved,
        };
        let Some(found) = self.layout.find()? else {
            self.present.inventory = saved.map(|saved| saved.inventory).unwrap_or_default();
            return Ok(());
        };
        let saved = saved.filter(|saved| saved.content == found.content);
        let is_damaged = match (self.kind, saved) {
            (_, Some(saved)) => !saved.inventory.names().eq(found.inventory.names()),
            (PathKind::File, None) => expected.is_some_and(|expected| expected != found.content),
            (PathKind::Folder, None) => false,
        };
        if is_damaged {
            self.present = Present { content: None, is_edited_file: self.kind == PathKind::File, ..found.into() };
        } else {
            self.present = found.into();
            self.save_inventory();
        }
        Ok(())
    }

    /// Files from before the first record count as accepted. A version whose record is lost does not.
    fn first_record(&self) -> Record {
        let had_record = linked_version(&self.options.path, DATA).is_some_and(|version| version.has_record);
        let acceptance = if self.listener.answers() && !had_record { Acceptance::Accepted } else { Acceptance::Unasked };
        Record { content: self.present.content, acceptance, ..Record::default() }
    }
}
