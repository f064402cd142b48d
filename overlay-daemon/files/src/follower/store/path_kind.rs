//! Finds out whether a followed path is a file or a folder.
//!
//! An existing path keeps its kind. A missing path becomes a folder if it ends with `/`, and otherwise takes the kind
//! of the first value.

use std::fs;
use std::io;
use std::path::Path;

use super::folder_layout::has_all_files;
use crate::content::Form;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PathKind {
    File,
    Folder,
}

impl PathKind {
    /// None if the path does not exist, and the first value is to decide.
    pub(crate) fn find(path: &Path) -> io::Result<Option<Self>> {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_dir() => Ok(Some(Self::Folder)),
            Ok(metadata) if metadata.is_file() => Ok(Some(Self::File)),
            Ok(_) => Err(io::Error::other("it is neither a regular file nor a folder")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(path.as_os_str().as_encoded_bytes().ends_with(b"/").then_some(Self::Folder))
            }
            Err(error) => Err(error),
        }
    }

    /// The kind that a missing path takes from its first value.
    pub(crate) fn of(form: Form) -> Self {
        if form == Form::Folder { Self::Folder } else { Self::File }
    }
}

/// Whether a path has a whole version, even one that the program has yet to accept. It takes no lock and changes
/// nothing.
///
/// `value follow --present` calls this, as the startup probe in a pod. That is a separate process, so the running
/// follower may hold the path's lock.
///
/// # Errors
/// The path cannot be read, or is neither a file nor a folder.
pub fn has_version(path: &Path) -> io::Result<bool> {
    Ok(match PathKind::find(path)? {
        None => false,
        // A file is put in place by one rename, so it is never partial.
        Some(PathKind::File) => true,
        // A folder also exists before its first version, or with only some of the symlinks to that version's files.
        Some(PathKind::Folder) => has_all_files(path),
    })
}
