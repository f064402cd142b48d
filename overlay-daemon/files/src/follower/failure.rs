//! What can go wrong with a follower, and with one version.

use std::io;

use overlay_client::ValueError;

const MAKE_ROOM: &str = ". Make room on the volume. For files of an OverlayNode, raise maxSize and restart the pod";

/// Why a follower ends.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The path cannot be used.
    #[error("{0}")]
    Path(String),
    /// The mesh refuses the watch.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The one version that was asked for is refused.
    #[error("{0}")]
    Refused(String),
}

/// Why a version was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The version is bad. The applier gives it no other attempt until it is set again.
    #[error("{0}")]
    Refused(String),
    /// The mesh or the program is not ready, which is expected to pass.
    #[error("{0}")]
    NotReady(String),
    /// The volume does not take it. It is tried again, but somebody probably has to help.
    #[error("cannot write the files: {0}{advice}", advice = if is_lack_of_space(.0) { MAKE_ROOM } else { "" })]
    Volume(#[from] io::Error),
}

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
    pub(super) fn is_lack_of_space(&self) -> bool {
        matches!(self, Self::Volume(error) if is_lack_of_space(error))
    }
}

fn is_lack_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
