//! Keeps the versions of one path on the disk, in a state that is valid wherever the process is killed.
//!
//! The *view* is the folder that the program reads: the path itself, or the parent of a single file. A program may load
//! every file in there. So the staged version, the fallback and the record are in a separate *state folder*. For the
//! view `/etc/nginx/live`, that is `/etc/nginx/..live.overlay`.
//!
//! | Term | Meaning |
//! | --- | --- |
//! | record | the follower's saved state |
//! | inventory | the list of a version's files, with their sizes, times and permissions |
//! | layout | arranges the view, for a single file or for a folder |
//! | switch | the one rename that puts a version in place |
//! | previous | the replaced version, which may stay in the view for slow readers, whether or not it is the fallback |
//! | retained | said of a fallback whose files are kept as they are. Any other fallback is packed into an archive |
//!
//! | Modules | Purpose |
//! | --- | --- |
//! | `permissions`, `inventory` | describe the files of a version |
//! | `fallback`, `state_folder`, `staging` | hold the state that the program must not see |
//! | `layout`, `file_layout`, `version_folder`, `folder_layout`, `path_kind` | arrange the view |
//! | `takeover`, `recovery` | continue from an earlier release or run |
//! | `preparation`, `backup`, `switching` | stage a version, save the fallback, and install or roll back |
//! | `upkeep` | looks after the files in place between switches |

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
mod preparation;
mod backup;
mod switching;
mod upkeep;

use std::io;
use std::path::PathBuf;

use overlay_client::ObjectName;

use super::action::{DiskAction, InPlace, Stored};
use super::disk;
use super::options::FollowOptions;
use super::selector_state::SelectorState;
use crate::log::{LastWarning, Log};
use fallback::Acceptance;
use file_layout::FileLayout;
use folder_layout::FolderLayout;
use inventory::Inventory;
use layout::{FileSet, Layout, Previous};
use staging::StagingFolder;
use state_folder::{Record, StateFolder};
use takeover::OldState;

pub(crate) use fallback::Listener;
pub(crate) use path_kind::PathKind;
pub use path_kind::has_version;
pub(crate) use staging::UNKNOWN_SIZE;

/// The files in the view, as they were when the store last installed or checked them.
#[derive(Debug, Default)]
struct Present {
    /// The version's hash. None if the path has no version, or the files are damaged.
    content: Option<ObjectName>,
    /// Each file's size, time and permissions. Kept after damage too, so that restored files get their permissions
    /// back.
    inventory: Inventory,
    /// Whether the path is a single file that somebody else has changed. That counts as damage.
    is_edited_file: bool,
}

impl From<FileSet> for Present {
    fn from(files: FileSet) -> Self {
        Self { content: Some(files.content), inventory: files.inventory, is_edited_file: false }
    }
}

/// A path that this follower has locked. Every method blocks.
///
/// A new version takes these calls:
///
/// 1. [`Self::begin_staging`] returns a folder, into which the caller writes the files.
/// 2. [`Self::finish_staging`] gives the files their permissions.
/// 3. [`Self::carry_out`] installs them. Later calls confirm them or roll them back, and then tidy.
///
/// After each action, [`Self::stored`] describes the result.
pub(crate) struct Store {
    // Settings.
    options: FollowOptions,
    kind: PathKind,
    listener: Listener,

    // The files that the program sees.
    view: PathBuf,
    layout: Box<dyn Layout>,
    present: Present,

    // The files that the program must not see.
    state: StateFolder,
    /// The state that survives a restart, such as the program's answer and the fallback. It is written before a switch,
    /// so it may name a version that is not in place. `present` says which one is.
    record: Record,
    /// The folder with the next version. None except between `begin_staging` and the next `tidy`.
    staging: Option<StagingFolder>,

    log: Log,
    notices: Notices,
}

/// The messages that the log already has, so that they are not repeated.
#[derive(Default)]
struct Notices {
    /// Whether the log has explained why the previous version stays in the view.
    has_mentioned_previous: bool,
    /// The warning about old files that can't be removed.
    leftovers: LastWarning,
}

impl Store {
    /// Locks the path, and recovers from a crash or from an earlier release.
    pub(crate) fn open(options: FollowOptions, kind: PathKind, listener: Listener, log: Log) -> io::Result<Self> {
        let path = options.path.clone();
        let view = match kind {
            PathKind::File => path.parent().unwrap_or(&path).to_owned(),
            PathKind::Folder => path.clone(),
        };
        disk::create_folders(&view)?;
        disk::require_writable(&view)?;
        for mount_point in options.own_volume.iter().flat_map(|volume| volume.mount_points()) {
            disk::create_folders(&view.join(mount_point))?;
        }
        let old_state = OldState::open(&path, kind)?;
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
            notices: Notices::default(),
        };
        store.recover(&old_state)?;
        Ok(store)
    }

    /// Whether the view and the state folder are still at their paths. If not, the caller must reopen the store.
    pub(crate) fn is_attached(&self) -> bool {
        self.layout.is_attached() && self.state.is_attached()
    }

    /// Describes the path, without reading the disk.
    pub(crate) fn stored(&self) -> Stored {
        let fallback = self.record.fallback.as_ref();
        let in_place = |content| InPlace {
            content,
            // If the program is never asked, there is no acceptance to wait for.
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
            selector_state: self.record.selector_state,
        }
    }

    /// Saves the selector's state for the next run.
    pub(crate) fn save_selector_state(&mut self, selector_state: SelectorState) -> io::Result<()> {
        if selector_state == self.record.selector_state {
            Ok(())
        } else {
            self.save_record(Record { selector_state, ..self.record.clone() })
        }
    }

    /// Performs a step that the applier has decided on.
    pub(crate) fn carry_out(&mut self, action: DiskAction) -> io::Result<()> {
        match action {
            DiskAction::Inspect(wanted) => {
                self.forget_if_damaged();
                self.record_wanted(wanted)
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

    /// Frees space by deleting the previous version, which is only kept for slow readers. The follower calls this
    /// when a download has found the volume full, and then tries again.
    pub(crate) fn drop_previous(&mut self) -> io::Result<()> {
        self.layout.release_previous()?;
        self.tidy();
        Ok(())
    }

    /// Writes a changed record to the disk. If that fails, the store keeps the old record.
    fn save_record(&mut self, record: Record) -> io::Result<()> {
        if record != self.record {
            self.state.write(&record)?;
            self.record = record;
        }
        Ok(())
    }

    /// Sets `present.content` to None if the view is gone, or if a file was changed or deleted.
    fn forget_if_damaged(&mut self) {
        if !self.layout.is_attached() || !self.present.inventory.is_intact(&self.view) {
            self.present.content = None;
        }
    }

    /// The acceptance of files that are new to the program. It is recorded before the notification, in case of a crash.
    fn initial_acceptance(&self) -> Acceptance {
        if self.listener.answers() { Acceptance::Asked } else { Acceptance::Unasked }
    }

    /// Saves the list of the present files, by which the next run recognises their version.
    /// A failure is ignored: without a saved inventory, the next run examines the files themselves.
    fn save_inventory(&self) {
        if let Some(content) = self.present.content {
            let _ = self.state.write_inventory(content, &self.present.inventory);
        }
    }

    /// The name under which the layout keeps the files of the fallback, which tidying must spare. None if there is no
    /// fallback, or it is packed into an archive.
    fn retained(&self) -> Option<&str> {
        self.record.fallback.as_ref()?.retained.as_deref()
    }

    /// Whether a replaced version of this size stays in the view.
    fn previous_policy(&self, bytes: u64) -> Previous {
        Previous::decide(self.options.keep_previous, bytes)
    }

    /// Removes the staging folder, unused versions and the trash. A failure is only logged, and blocks no version.
    fn tidy(&mut self) {
        // Without a staging folder of this run, remove the one that a crash may have left in the state folder.
        let staging = self.staging.take().map_or(self.state.staging(), |staging| staging.root);
        let mut result = disk::remove_or_move(&staging, &self.state.trash());
        // Each step runs even if an earlier one has failed.
        result = result.and(self.layout.tidy(self.retained()));
        if self.record.fallback.is_none() {
            result = result.and(disk::remove(&self.state.fallback()));
        }
        result = result.and(disk::remove(&self.state.trash()));
        if let Err(error) = result {
            self.notices
                .leftovers
                .raise(&self.log, format!("cannot remove old files of {}: {error}", self.view.display()));
        }
    }
}

#[cfg(test)]
mod tests;
