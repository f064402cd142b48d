//! How the versions of a path are switched in front of the program.

use std::io;
use std::path::Path;

use overlay_client::ObjectName;

use super::inventory::Inventory;

/// The most bytes that a ConfigMap holds.
pub(super) const MAX_CONFIG_MAP_BYTES: u64 = 1 << 20;

/// A version that is whole.
#[derive(Debug)]
pub(super) struct FileSet {
    pub(super) content: ObjectName,
    pub(super) inventory: Inventory,
}

/// What becomes of the version that a switch replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Previous {
    Delete,
    /// It stays until the next switch, for a reader that is still in it.
    Keep,
}

impl Previous {
    /// Decides for a version of so many bytes, unless the user has.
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

    /// Whether the folder that it has opened is still at its path.
    fn is_attached(&self) -> bool;

    /// Puts the files of the folder `staging` in place with one rename.
    fn switch(&self, staging: &Path, files: &FileSet, previous: Previous) -> io::Result<()>;

    /// Keeps the present version without a copy, and returns a name for it.
    fn retain(&self) -> io::Result<String>;

    /// Puts a retained version back.
    fn restore(&self, retained: &str) -> io::Result<Inventory>;

    /// Gives up the previous version, which the next `tidy` removes.
    fn release_previous(&self) -> io::Result<()>;

    /// Removes the versions that nobody needs any more, and what a crash has left.
    fn tidy(&self, retained: Option<&str>) -> io::Result<()>;
}
