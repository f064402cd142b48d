//! A *layout* arranges the files at a path so that one rename switches the version.
//!
//! A single file is renamed itself (`file_layout`). A folder is switched by a link, like a ConfigMap volume
//! (`folder_layout`). The store uses both through [`Layout`].
//!
//! Two old versions may outlive a switch: the *previous* version, for readers that are still in it, and a *retained*
//! version, which is kept for a rollback.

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
    Delete,
    /// The version stays until the next switch, for slow readers.
    Keep,
}

impl Previous {
    /// Applies the user's setting. By default, a version that would fit into a ConfigMap is deleted, as by the kubelet.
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

    /// The files that a switch takes from the folder `staging`.
    fn scan(&self, staging: &Path) -> io::Result<Inventory>;

    /// Whether the program's folder is still at its path. Somebody may have removed it.
    fn is_attached(&self) -> bool;

    /// Puts the files of the folder `staging` in place with one rename.
    fn switch(&self, staging: &Path, files: &FileSet, previous: Previous) -> io::Result<()>;

    /// Keeps the present version for a rollback, without copying it. Returns the name to pass to `restore` and `tidy`.
    fn retain(&self) -> io::Result<String>;

    /// Puts a retained version back.
    fn restore(&self, retained: &str) -> io::Result<Inventory>;

    /// Gives up the previous version, which the next `tidy` removes.
    fn release_previous(&self) -> io::Result<()>;

    /// Removes the versions that nobody needs any more, and what a crash has left.
    fn tidy(&self, retained: Option<&str>) -> io::Result<()>;
}
