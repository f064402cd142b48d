//! Installs, confirms and rolls back versions, in an order that survives a crash.
//!
//! For example, a follower installs version B and is killed before it notifies the program. The next run must still
//! notify the program, and must be able to restore A. So an installation first saves A as the fallback, then writes B
//! to the record as not yet accepted, and only then switches the files.

use std::io;

use overlay_client::ObjectName;

use super::Store;
use super::fallback::{Acceptance, Fallback, Listener};
use super::inventory::{self, Inventory};
use super::layout::{FileSet, Previous};
use super::path_kind::PathKind;
use super::staging::{StagingFolder, UNKNOWN_SIZE};
use super::state_folder::Record;
use crate::content::Revision;

impl Store {
    /// Puts the version in the staging folder in place.
    pub(super) fn install(&mut self, revision: Revision) -> io::Result<()> {
        let folder = self.staging.as_ref().ok_or(io::ErrorKind::NotFound)?.folder();
        let files = FileSet { content: revision.content, inventory: self.layout.scan(&folder)? };
        let previous = self.previous_policy(files.inventory.bytes().max(self.present.inventory.bytes()));

        // Damaged files must not become the fallback.
        self.forget_if_damaged();
        let listener = self.listener_for_fallback(revision);
        self.save_outgoing_if_needed(listener)?;

        // Write the record before the switch, so that the program is notified even after a crash in between.
        let old_record = self.record.clone();
        self.save_record(Record {
            key: old_record.key.clone(),
            newest: Some(revision.key_version.to_string()),
            content: Some(files.content),
            acceptance: self.initial_acceptance(),
            is_on_trial: revision.is_on_trial,
            selector_state: old_record.selector_state,
            fallback: if listener == Listener::Nobody { None } else { old_record.fallback.clone() },
        })?;
        if let Err(error) = self.layout.switch(&folder, &files, previous) {
            // If the old files are still intact, the old record is still true, and is restored once `tidy` has removed
            // what the switch has left. Otherwise the new record stays.
            self.forget_if_damaged();
            if self.present.content.is_some() && self.layout.tidy(self.retained()).is_ok() {
                self.save_record(old_record)?;
            }
            return Err(error);
        }
        self.finish_switch(files, previous);
        Ok(())
    }

    /// Puts the fallback in place. The program must then accept it like any other version.
    pub(super) fn roll_back(&mut self) -> io::Result<()> {
        let Fallback { content, acceptance, retained } = self.record.fallback.clone().ok_or(io::ErrorKind::NotFound)?;
        if !self.is_attached() {
            return Err(io::ErrorKind::NotFound.into());
        }
        // As in `install`, the record comes first, so that the program is notified even after a crash.
        self.save_record(Record { acceptance: Acceptance::Asked, ..self.record.clone() })?;
        let restored = match &retained {
            Some(name) => self.layout.restore(name),
            None => self.restore_archive(content),
        };
        let inventory = restored.inspect_err(|_| self.forget_if_damaged())?;
        // A version on trial never becomes the fallback, so the restored version is not on trial.
        self.record.is_on_trial = false;
        // A fallback that the program has never accepted is restored only once. An accepted one stays the fallback.
        if acceptance != Acceptance::Accepted {
            self.record.fallback = None;
            // The files are in place already, so a failed write must not fail the rollback.
            let _ = self.state.write(&self.record);
        }
        // A fallback is retained only where replaced versions may stay. `restore_archive` has switched with `Delete`.
        let previous = if retained.is_some() { Previous::Keep } else { Previous::Delete };
        self.finish_switch(FileSet { content, inventory }, previous);
        Ok(())
    }

    /// Unpacks the archived fallback into a staging folder, and switches the view to it.
    fn restore_archive(&mut self, content: ObjectName) -> io::Result<Inventory> {
        let staging = StagingFolder::create(&self.state, UNKNOWN_SIZE)?;
        let folder = staging.folder();
        inventory::unpack(&self.state.fallback(), &folder)?;
        staging.set_permissions(&self.view, &self.present.inventory, &self.options, &self.log)?;
        let files = FileSet { content, inventory: self.layout.scan(&folder)? };
        self.layout.switch(&folder, &files, Previous::Delete)?;
        Ok(files.inventory)
    }

    /// Records the files that a switch has put in place, and deletes the old files unless they are to stay.
    fn finish_switch(&mut self, files: FileSet, previous: Previous) {
        self.present = files.into();
        // Copying or touching the files has changed their times.
        self.present.inventory.adopt_changes(&self.view, |_| true);
        self.save_inventory();
        if previous == Previous::Delete {
            // Delete the old files before the program is notified. With `Keep`, the default for a large folder, tidying
            // would take long, and is left to the action `Tidy` after the notification.
            self.tidy();
        } else {
            self.log_kept_previous();
        }
    }

    /// Explains once why the previous version stays, unless the user has asked for that. Without that setting, it stays
    /// only because a version has more than 1 MiB.
    fn log_kept_previous(&mut self) {
        if self.kind == PathKind::Folder && self.options.keep_previous.is_none() && !self.notices.has_mentioned_previous
        {
            self.notices.has_mentioned_previous = true;
            self.log.info(format!(
                "{} has more than 1 MiB, so its previous version stays in it for slow readers. If the program watches \
                 a file or reads the whole folder, set --keep-previous=false or keepPrevious: false",
                self.view.display()
            ));
        }
    }

    /// Records that the program has accepted the version in place.
    pub(super) fn confirm(&mut self) -> io::Result<()> {
        // A follower that does not notify the program cannot know whether the program has accepted the version.
        if !self.listener.answers() {
            return Ok(());
        }
        self.forget_if_damaged();
        let Some(content) = self.present.content else { return Ok(()) };
        self.record.content = Some(content);
        self.record.acceptance = Acceptance::Accepted;
        // A canary keeps its old fallback, since the rollout may still reject this version.
        if self.record.is_on_trial {
            return self.state.write(&self.record);
        }
        self.renew_fallback(content)
    }
}
