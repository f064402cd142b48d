//! The two levels of errors. A [`FollowError`] ends the follower. A [`Failure`] concerns only one version: the follower
//! logs and reports it, and keeps running.

use std::io;

use overlay_client::ValueError;

/// Advice that is appended to the error of a full volume.
const MAKE_ROOM: &str = ". Make room on the volume. For files of an OverlayNode, raise maxSize and restart the pod";

/// Why a follower ends.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The path cannot be used, for example because it is not writable, or another follower has locked it.
    #[error("{0}")]
    Path(String),
    /// The mesh refuses the watch.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// A run with `--once` could not apply its version.
    #[error("{0}")]
    Refused(String),
}

/// Why a version was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The version is bad: for example, it is too large, fails the user's check, or is refused by the program.
    ///
    /// The follower normally makes no further attempt until the key is set again. `late_inputs.rs` has an exception:
    /// the program may have refused only because another input, such as a Secret, had not arrived yet.
    #[error("{0}")]
    Refused(String),
    /// The mesh or the program is not ready, as when a download breaks off or nothing listens. The follower retries.
    #[error("{0}")]
    NotReady(String),
    /// Writing to the volume has failed. The follower retries, but the user probably has to help.
    #[error("cannot write the files: {0}{advice}", advice = if is_lack_of_space(.0) { MAKE_ROOM } else { "" })]
    Volume(#[from] io::Error),
}

// One notification of the program can serve several keys, and each of them gets a copy of the answer.
// `io::Error` is not `Clone`, so the copy keeps only the kind and the message.
impl Clone for Failure {
    fn clone(&self) -> Self {
        match self {
            Self::Refused(reason) => Self::Refused(reason.clone()),
            Self::NotReady(reason) => Self::NotReady(reason.clone()),
            Self::Volume(error) => Self::Volume(io::Error::new(error.kind(), error.to_string())),
        }
    }
}

impl Failure {
    /// Whether the volume is full.
    pub(super) fn is_lack_of_space(&self) -> bool {
        matches!(self, Self::Volume(error) if is_lack_of_space(error))
    }
}

fn is_lack_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
