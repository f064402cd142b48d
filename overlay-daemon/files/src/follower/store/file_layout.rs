//! The [`Layout`] of a path that is a single file.
//!
//! A switch renames the new file over the old file, so a reader sees either version in full. A reader that has the old
//! file open keeps it. Unlike a folder, a file therefore needs no previous version that stays for slow readers, and no
//! repair after a crash.
//!
//! To retain the file as the fallback, the layout hard-links it into the state folder.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use overlay_client::ObjectName;

use super::inventory::Inventory;
use super::layout::{FileSet, Layout, Previous};
use super::state_folder::{StateFolder, unique_name};
use crate::follower::disk;

/// The name in the follower's saved state for a fallback that is the file itself, and not an archive.
pub(super) const RETAINED_FILE: &str = "file";

/// Replaces one file.
pub(super) struct FileLayout {
    path: PathBuf,
    /// Where the retained fallback is, in the state folder.
    fallback: PathBuf,
}

/// The hash of a file's bytes.
pub(super) fn hash(file: &File) -> io::Result<ObjectName> {
    Ok(ObjectName(blake3::Hasher::new().update_reader(file)?.finalize().into()))
}

impl FileLayout {
    pub(super) fn new(path: &Path, state: &StateFolder) -> Self {
        Self { path: path.to_owned(), fallback: state.fallback() }
    }

    /// The file's name, which the new file has in the staging folder too.
    fn name(&self) -> &Path {
        self.path.file_name().unwrap_or_default().as_ref()
    }

    /// Where a file from another volume is copied, so that it can be renamed into place. `unique_name` is a hash of the
    /// path, so followers in one folder don't collide, and `tidy` finds the copy of an earlier run.
    fn scratch(&self) -> PathBuf {
        self.path.with_file_name(format!("..{}.tmp", unique_name(&self.path)))
    }

    /// Puts `file` in place with one rename, after copying it if it is on another volume.
    fn replace_with(&self, file: &Path) -> io::Result<()> {
        match disk::rename(file, &self.path) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                disk::copy_file(file, &self.scratch())?;
                disk::rename(&self.scratch(), &self.path)
            }
            renamed => renamed,
        }
    }
}

impl Layout for FileLayout {
    /// Any content passes for a version here. The store detects an edit by comparing the hash with its saved state.
    fn find(&self) -> io::Result<Option<FileSet>> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let inventory = Inventory::of_file(self.name(), &file.metadata()?);
        Ok(Some(FileSet { content: hash(&file)?, inventory }))
    }

    /// Repairs nothing, because a crash cannot leave a switch half done.
    fn mend(&self) -> bool {
        false
    }

    fn scan(&self, staging: &Path) -> io::Result<Inventory> {
        Ok(Inventory::of_file(self.name(), &fs::metadata(staging.join(self.name()))?))
    }

    fn is_attached(&self) -> bool {
        self.path.parent().is_some_and(Path::is_dir)
    }

    fn switch(&self, staging: &Path, _files: &FileSet, _previous: Previous) -> io::Result<()> {
        self.replace_with(&staging.join(self.name()))
    }

    /// Keeps the present file as the fallback, and returns the name that the store later passes to `restore` and
    /// `tidy`. There is only one such file, so the name is a constant, and both ignore it. The store has removed the
    /// old fallback before this call.
    fn retain(&self) -> io::Result<String> {
        fs::hard_link(&self.path, &self.fallback)?;
        Ok(RETAINED_FILE.to_owned())
    }

    fn restore(&self, _retained: &str) -> io::Result<Inventory> {
        // Some programs ignore a file that is older than the last one they have read.
        disk::touch(&self.fallback);
        self.replace_with(&self.fallback)?;
        Ok(Inventory::of_file(self.name(), &fs::metadata(&self.path)?))
    }

    /// Does nothing: only a folder keeps its replaced version for slow readers.
    fn release_previous(&self) -> io::Result<()> {
        Ok(())
    }

    /// Removes the copy that an interrupted switch may have left.
    fn tidy(&self, _retained: Option<&str>) -> io::Result<()> {
        disk::remove(&self.scratch())
    }
}
