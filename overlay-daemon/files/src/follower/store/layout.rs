//! A layout arranges the files at a path so that one rename switches the version.
//!
//! A single file is renamed itself (`file_layout`). A folder is switched by a symlink, like a ConfigMap volume
//! (`folder_layout`). The store uses both through [`Layout`].
//!
//! The store calls a layout in this order:
//!
//! 1. At the start, `find` looks for the version of an earlier run. If there is none, `mend` may repair the path.
//! 2. `scan` lists the files of a new version in the staging folder.
//! 3. `retain` may keep the present version. The store can instead pack that version into an archive, without a layout.
//! 4. `switch` puts the new version in place. If the program refuses it, `restore` puts a retained version back.
//! 5. `tidy` removes what is no longer needed.

use std::io;
use std::path::Path;

use overlay_client::ObjectName;

use super::inventory::Inventory;

/// The most bytes that a ConfigMap holds.
pub(super) const MAX_CONFIG_MAP_BYTES: u64 = 1 << 20;

/// A complete version on the disk: its hash and its files.
#[derive(Debug)]
pub(super) struct FileSet {
    pub(super) content: ObjectName,
    pub(super) inventory: Inventory,
}

/// What becomes of the version that a switch replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Previous {
    /// The next `tidy` deletes the version, unless it is retained.
    Delete,
    /// The version stays until the next switch, for slow readers.
    Keep,
}

impl Previous {
    /// Applies the user's setting, `keep_previous`. Without one, a version that would fit into a ConfigMap is deleted,
    /// as by the kubelet. For a switch, `bytes` is the size of the larger of the old and the new version.
    pub(super) fn decide(keep_previous: Option<bool>, bytes: u64) -> Self {
        if keep_previous.unwrap_or(bytes > MAX_CONFIG_MAP_BYTES) { Self::Keep } else { Self::Delete }
    }
}

/// The part of a store that differs between a file and a folder. Every method blocks.
pub(super) trait Layout: Send + Sync {
    /// The version that an earlier run has left, unless that is damaged.
    fn find(&self) -> io::Result<Option<FileSet>>;

    /// Completes a switch that a crash has interrupted. Returns whether `find` is worth another try.
    fn mend(&self) -> bool;

    /// Lists the files of the new version in `staging`.
    fn scan(&self, staging: &Path) -> io::Result<Inventory>;

    /// Whether the program's folder is still at its path. Somebody may have removed it.
    /// The follower then has to reopen the store.
    fn is_attached(&self) -> bool;

    /// Puts the files of the folder `staging` in place with one rename.
    /// `previous` matters only for a folder: a reader that has a single file open keeps the old content anyway.
    fn switch(&self, staging: &Path, files: &FileSet, previous: Previous) -> io::Result<()>;

    /// Keeps the present version for a rollback, without copying it. Returns the name to pass to `restore` and `tidy`.
    fn retain(&self) -> io::Result<String>;

    /// Puts the version that `retain` has named back in place, and lists its files.
    fn restore(&self, retained: &str) -> io::Result<Inventory>;

    /// Gives up the previous version, which the next `tidy` removes.
    fn release_previous(&self) -> io::Result<()>;

    /// Removes the versions that nobody needs any more, and what a crash has left.
    /// `retained` names the version that must stay for a rollback, if there is one.
    fn tidy(&self, retained: Option<&str>) -> io::Result<()>;
}
