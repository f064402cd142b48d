//! The versions of a path on the disk. What is there is valid wherever the process is killed.
//!
//! The *view* is the folder that the program reads: the path itself, or the folder of a single file. It has only the present
//! version. Everything else is in the state folder.

mod permissions;
mod inventory;
mod layout;
mod fallback;
mod state_folder;
mod staging;
mod file_layout;
mod version_folder;
mod folder_layout;
mod path_kind;
mod takeover;
mod recovery;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use overlay_client::ObjectName;

use super::action::{DiskAction, InPlace, Origin, Stored};
use super::disk;
use super::options::FollowOptions;
use crate::content::{Mode, Revision};
use crate::log::{LastWarning, Log};
use staging::StagingFolder;
use fallback::{Fallback, Acceptance, becomes_fallback};
use file_layout::FileLayout;
use folder_layout::FolderLayout;
use inventory::Inventory;
use layout::{FileSet, Layout, MAX_CONFIG_MAP_BYTES, Previous};
use permissions::{Permissions, chosen_mode, inherited_group};
use state_folder::{Record, StateFolder};
use takeover::OldState;

pub(crate) use fallback::Listener;
pub(crate) use path_kind::PathKind;
pub use path_kind::has_version;

/// The version that was last in place.
#[derive(Debug, Default)]
struct Present {
    /// None if there is none, or its files are damaged.
    content: Option<ObjectName>,
    inventory: Inventory,
    is_edited_file: bool,
}

impl From<FileSet> for Present {
    fn from(files: FileSet) -> Self {
        Self { content: Some(files.content), inventory: files.inventory, is_edited_file: false }
    }
}

/// A path that this follower has locked. Every method blocks.
///
/// For a new version, call `begin_staging`, write the files, call `finish_staging`, and carry out the applier's actions.
pub(crate) struct Store {
    options: FollowOptions,
    kind: PathKind,
    listener: Listener,
    view: PathBuf,
    layout: Box<dyn Layout>,
    state: StateFolder,
    record: Record,
    present: Present,
    staging: Option<StagingFolder>,
    log: Log,
    has_mentioned_previous: bool,
    leftovers: LastWarning,
}

impl Store {
    /// Locks the path, and mends what a crash or an earlier release has left there.
    pub(crate) fn open(options: FollowOptions, kind: PathKind, listener: Listener, log: Log) -> io::Result<Self> {
        let path = options.path.clone();
        let view = path.parent().filter(|_| kind == PathKind::File).unwrap_or(&path).to_owned();
        disk::create_folders(&view)?;
        disk::require_writable(&view)?;
        for mount_point in options.own_volume.iter().flat_map(|volume| volume.mount_points()) {
            disk::create_folders(&view.join(mount_point))?;
        }
        let old = OldState::open(&path, kind)?;
        let state = StateFolder::open(&path, &view, options.state_dir.as_deref())?;
        let layout: Box<dyn Layout> = match kind {
            PathKind::File => Box::new(FileLayout::new(&path, &state)),
            PathKind::Folder => Box::new(FolderLayout::open(&path, &state, options.keep_previous)?),
        };
        let mut store = Self {
            options,
            kind,
            listener,
            view,
            layout,
            state,
            record: Record::default(),
            present: Present::default(),
            staging: None,
            log,
            has_mentioned_previous: false,
            leftovers: LastWarning::default(),
        };
        store.recover(&old)?;
        Ok(store)
    }

    /// Whether its folders are still at their paths. If not, open it anew.
    pub(crate) fn is_attached(&self) -> bool {
        self.layout.is_attached() && self.state.is_attached()
    }

    pub(crate) fn stored(&self) -> Stored {
        let fallback = self.record.fallback.as_ref();
        let in_place = |content| InPlace {
            content,
            is_accepted: !self.listener.answers() || self.record.acceptance == Acceptance::Accepted,
            has_fallback: fallback.is_some_and(|fallback| fallback.content != content),
            is_fallback: fallback.is_some_and(|fallback| fallback.content == content),
            is_on_trial: self.record.is_on_trial,
        };
        let newest = self.record.newest.as_ref().and_then(|version| version.parse().ok());
        Stored {
            in_place: self.present.content.map(in_place),
            has_edited_file: self.present.is_edited_file,
            newest,
            origin: self.record.origin,
        }
    }

    pub(crate) fn remember(&mut self, origin: Origin) -> io::Result<()> {
        if origin == self.record.origin { Ok(()) } else { self.save(Record { origin, ..self.record.clone() }) }
    }

    /// Returns an empty folder for the files of a value of this size.
    pub(crate) fn begin_staging(&mut self, size: u64) -> io::Result<PathBuf> {
        self.tidy();
        // A check takes time and may refuse, so its staging leaves the view even if the state can't.
        let would_be_seen = self.options.check.is_some() && self.state.path().starts_with(&self.view);
        let staging = match would_be_seen.then(|| StagingFolder::create_temporary(&self.options.path, size)) {
            Some(Ok(temporary)) => temporary,
            _ => StagingFolder::create(&self.state, size)?,
        };
        Ok(self.staging.insert(staging).folder())
    }

    /// Makes the staging look as it will in place.
    pub(crate) fn finish_staging(&mut self) -> io::Result<()> {
        let staging = self.staging.as_ref().ok_or(io::ErrorKind::NotFound)?;
        staging.set_permissions(&self.view, &self.present.inventory, &self.options, &self.log)?;
        if self.kind == PathKind::File && self.options.check.is_some() {
            staging.link_neighbours(&self.view)?;
        }
        // The folders above protect it as they do the view. A temporary one has none of them, and stays private.
        if staging.root.starts_with(self.state.path()) {
            disk::set_mode(&staging.root, Mode::Executable.bits())?;
        }
        Ok(())
    }

    pub(crate) fn carry_out(&mut self, action: DiskAction) -> io::Result<()> {
        match action {
            DiskAction::Inspect(wanted) => {
                self.inspect();
                let mut record = self.record.clone();
                record.newest = wanted.map(|wanted| wanted.version.to_string()).or(record.newest);
                if let Some(wanted) = wanted.filter(|wanted| self.present.content == Some(wanted.content)) {
                    record.is_on_trial = wanted.is_on_trial;
                }
                if record.acceptance == Acceptance::Unasked {
                    record.acceptance = self.initial_acceptance();
                }
                self.save(record)
            }
            DiskAction::Install(revision) => self.install(revision),
            DiskAction::Confirm => self.confirm(),
            DiskAction::RollBack => self.roll_back(),
            DiskAction::Tidy => {
                self.tidy();
                Ok(())
            }
        }
    }

    /// Takes files as `--exec` has left them, since to undo its edits would cause another reload. `is_edit` judges by the
    /// time of a changed file, which is None if it is gone.
    pub(crate) fn adopt_edits(&mut self, is_edit: impl Fn(Option<SystemTime>) -> bool) {
        if self.present.content.is_some() && self.present.inventory.refresh(&self.view, is_edit) {
            self.present.inventory.is_edited = true;
            self.save_inventory();
        }
    }

    /// Makes room by deleting the previous version, which is only kept for slow readers.
    pub(crate) fn drop_previous(&mut self) -> io::Result<()> {
        self.layout.release_previous()?;
        self.tidy();
        Ok(())
    }

    /// Gives the files in place the chosen mode, and the executable bit of their `source_mode` if that is known.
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

    fn save(&mut self, record: Record) -> io::Result<()> {
        if record != self.record {
            self.state.write(&record)?;
            self.record = record;
        }
        Ok(())
    }

    fn inspect(&mut self) {
        if !self.layout.is_attached() || !self.present.inventory.is_intact(&self.view) {
            self.present.content = None;
        }
    }

    fn previous(&self, bytes: u64) -> Previous {
        Previous::decide(self.options.keep_previous, bytes)
    }

    /// The acceptance of files that the program does not know. If this follower tells it, that comes next.
    fn initial_acceptance(&self) -> Acceptance {
        if self.listener.answers() { Acceptance::Asked } else { Acceptance::Unasked }
    }

    /// If this fails, a restart examines the files itself.
    fn save_inventory(&self) {
        if let Some(content) = self.present.content {
            let _ = self.state.write_files(content, &self.present.inventory);
        }
    }

    fn install(&mut self, revision: Revision) -> io::Result<()> {
        let folder = self.staging.as_ref().ok_or(io::ErrorKind::NotFound)?.folder();
        let files = FileSet { content: revision.content, inventory: self.layout.scan(&folder)? };
        let previous = self.previous(files.inventory.bytes().max(self.present.inventory.bytes()));
        self.inspect();
        let fallback = self.record.fallback.as_ref().map(|fallback| fallback.acceptance);
        // Nobody else keeps the version of a pinned pod, so a canary saves it even if its program can't refuse.
        let is_pinned_canary = revision.is_on_trial && self.record.origin.pinned.is_some();
        let listener = if is_pinned_canary { Listener::Endpoint } else { self.listener };
        // A fallback that is in place is saved again, since a rollback uses a retained file up.
        let is_fallback = self.stored().in_place.is_some_and(|in_place| in_place.is_fallback);
        if let Some(acceptance) = fallback.filter(|_| is_fallback) {
            self.save_fallback(acceptance)?;
        } else if !self.record.is_on_trial && becomes_fallback(self.record.acceptance, fallback, listener) {
            self.save_fallback(self.record.acceptance)?;
        }

        // The record comes first, so that the program is told even if this process ends during the switch.
        let before = self.record.clone();
        self.save(Record {
            key: before.key.clone(),
            newest: Some(revision.version.to_string()),
            content: Some(files.content),
            acceptance: self.initial_acceptance(),
            is_on_trial: revision.is_on_trial,
            origin: before.origin,
            fallback: if listener == Listener::Nobody { None } else { before.fallback.clone() },
        })?;
        if let Err(error) = self.layout.switch(&folder, &files, previous) {
            self.inspect();
            if self.present.content.is_some() && self.layout.tidy(self.retained()).is_ok() {
                self.save(before)?;
            }
            return Err(error);
        }
        self.handle_switch(files, previous);
        Ok(())
    }

    /// Makes the present version the one to go back to, unless it is damaged.
    fn save_fallback(&mut self, acceptance: Acceptance) -> io::Result<()> {
        let Some(content) = self.present.content.filter(|_| self.options.path.exists()) else { return Ok(()) };
        let archived = Fallback { content, acceptance, retained: None };
        let has_new_permissions = self.present.inventory.refresh_permissions(&self.view);
        if self.record.fallback.as_ref() == Some(&archived) && !has_new_permissions {
            return Ok(());
        }
        self.save(Record { fallback: None, ..self.record.clone() })?;
        disk::remove(&self.state.fallback())?;
        let may_stay = self.previous(self.present.inventory.bytes()) == Previous::Keep;
        let retained = may_stay.then(|| self.layout.retain().ok()).flatten();
        if retained.is_none() {
            // This is a copy, since a watch on a file fires only when its last link is deleted.
            self.present.inventory.pack(&self.view, disk::create_private_file(&self.state.fallback())?)?;
        }
        self.save(Record { fallback: Some(Fallback { retained, ..archived }), ..self.record.clone() })
    }

    fn roll_back(&mut self) -> io::Result<()> {
        let fallback = self.record.fallback.clone().filter(|_| self.is_attached());
        let Fallback { content, acceptance, retained } = fallback.ok_or(io::ErrorKind::NotFound)?;
        self.save(Record { acceptance: Acceptance::Asked, ..self.record.clone() })?;
        let restored = match &retained {
            Some(name) => self.layout.restore(name),
            None => self.restore_archive(content),
        };
        let inventory = restored.inspect_err(|_| self.inspect())?;
        self.record.is_on_trial = false;
        // A fallback that the program has never accepted gets this one chance.
        if acceptance != Acceptance::Accepted {
            self.record.fallback = None;
            let _ = self.state.write(&self.record);
        }
        let previous = if retained.is_some() { Previous::Keep } else { Previous::Delete };
        self.handle_switch(FileSet { content, inventory }, previous);
        Ok(())
    }

    fn restore_archive(&mut self, content: ObjectName) -> io::Result<Inventory> {
        let staging = StagingFolder::create(&self.state, 0)?;
        let folder = staging.folder();
        inventory::unpack(&self.state.fallback(), &folder)?;
        staging.set_permissions(&self.view, &self.present.inventory, &self.options, &self.log)?;
        let files = FileSet { content, inventory: self.layout.scan(&folder)? };
        self.layout.switch(&folder, &files, Previous::Delete)?;
        Ok(files.inventory)
    }

    fn handle_switch(&mut self, files: FileSet, previous: Previous) {
        self.present = files.into();
        self.present.inventory.refresh(&self.view, |_| true);
        self.save_inventory();
        if previous == Previous::Delete {
            // The old files go before the program is told. Those of a large folder go afterwards, since that takes long.
            return self.tidy();
        }
        if self.kind == PathKind::Folder && self.options.keep_previous.is_none() && !self.has_mentioned_previous {
            self.has_mentioned_previous = true;
            self.log.info(format!(
                "{} has more than 1 MiB, so its previous version stays in it for slow readers. If the program watches \
                 a file or reads the whole folder, set --keep-previous=false or keepPrevious: false",
                self.view.display()
            ));
        }
    }

    fn confirm(&mut self) -> io::Result<()> {
        if !self.listener.answers() {
            return Ok(());
        }
        self.inspect();
        let Some(content) = self.present.content else { return Ok(()) };
        self.record.content = Some(content);
        self.record.acceptance = Acceptance::Accepted;
        if self.record.is_on_trial {
            return self.state.write(&self.record);
        }
        self.record.fallback.take_if(|fallback| fallback.content != content || fallback.retained.is_some());
        self.state.write(&self.record)?;
        // A small version is saved at once, so that no damage can take the way back.
        let bytes = self.present.inventory.bytes();
        if bytes <= MAX_CONFIG_MAP_BYTES && self.previous(bytes) == Previous::Delete {
            self.save_fallback(Acceptance::Accepted)?;
        }
        Ok(())
    }

    fn retained(&self) -> Option<&str> {
        self.record.fallback.as_ref()?.retained.as_deref()
    }

    /// Removes what nobody needs any more. What has to stay holds up no version.
    fn tidy(&mut self) {
        let staging = self.staging.take().map_or(self.state.staging(), |staging| staging.root);
        let mut result = disk::remove_or_move(&staging, &self.state.trash());
        result = result.and(self.layout.tidy(self.retained()));
        if self.record.fallback.is_none() {
            result = result.and(disk::remove(&self.state.fallback()));
        }
        result = result.and(disk::remove(&self.state.trash()));
        if let Err(error) = result {
            self.leftovers.raise(&self.log, format!("cannot remove old files of {}: {error}", self.view.display()));
        }
    }
}

#[cfg(test)]
mod tests;
