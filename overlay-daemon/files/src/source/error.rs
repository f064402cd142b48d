//! Why a sync fails.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_client::ValueError;

/// Why keys were not made equal to their input.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// A file or folder cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The input does not exist.
    #[error("{} does not exist. If it stands for a folder without files, add --allow-empty", .0.display())]
    Missing(PathBuf),
    /// The input has no files.
    #[error("{} has no files, or all are excluded. If you mean to remove all files from the mesh too, add --allow-empty", .0.display())]
    Empty(PathBuf),
    /// The input has changed while it was read.
    #[error("{} has changed while it was read. Try again when it is complete, or use a copy", .0.display())]
    Changed(PathBuf),
    /// A program has not closed a file in time, so the file may be incomplete.
    #[error("{} is still open for writing after {timeout:?}. Let its writer finish, or use --exclude. To sync files that stay open, pass --writer-timeout 0s", path.display())]
    Unfinished {
        /// Its path.
        path: PathBuf,
        /// How long the sync has waited.
        timeout: Duration,
    },
    /// A sync would show a file to more readers than its owner may expect.
    #[error("{0}")]
    Exposing(String),
    /// The input can't be had, or can't be expressed as these keys.
    #[error("{0}")]
    Invalid(String),
    /// The mesh has not accepted the values.
    #[error(transparent)]
    Value(#[from] ValueError),
}

impl SyncError {
    pub(crate) fn reading(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        move |source| Self::Read { path: path.to_owned(), source }
    }

    /// Whether the input is there, and the source refuses to publish it as it is.
    pub(super) fn is_withheld(&self) -> bool {
        matches!(self, Self::Unfinished { .. } | Self::Exposing(_))
    }

    /// Adds the advice for a failure that concerns only a part of the folder `root`.
    pub(super) fn within(self, root: &Path) -> Self {
        match self {
            Self::Read { path, source } if source.kind() == io::ErrorKind::NotFound => Self::Changed(path),
            Self::Read { path, source } if path != root => {
                let source = io::Error::new(source.kind(), format!("{source}. To leave it out, use --exclude"));
                Self::Read { path, source }
            }
            other => other,
        }
    }

    /// Wraps it, so that it passes through readers and writers unchanged.
    pub(super) fn into_io(self) -> io::Error {
        io::Error::other(self)
    }
}

impl From<io::Error> for SyncError {
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(|error| Self::Invalid(format!("cannot pack the files: {error}")))
    }
}
