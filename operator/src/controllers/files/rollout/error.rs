//! The errors of a rollout. The status prints each message after the name of the user's ConfigMap, so "it" means that
//! ConfigMap.

use std::fmt;

use overlay_client::{ObjectName, ValueError};
use overlay_files::rollout::LaterFormat;
use overlay_files::short_name;
use overlay_files::source::SyncError;

use crate::api::SKIP_ROLLOUT;
use crate::controllers::files::sync::source::MISSING;
use crate::controllers::problem::describe;

/// Which of the operator's two ConfigMaps for a rollout is meant.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// Has the last version that was rolled out successfully, and the state of the rollout.
    StableCopy,
    /// Names the pod templates that start with that version.
    TemplateList,
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StableCopy => "stable copy",
            Self::TemplateList => "list of templates",
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RolloutError {
    #[error("{MISSING}")]
    Missing,
    #[error("it cannot be read: {}", describe(.0))]
    Unreadable(Box<kube::Error>),
    /// The user's ConfigMap has changed between two reads. The director starts over, and counts no failure.
    #[error("it has just been edited")]
    Edited,
    #[error(transparent)]
    Content(#[from] SyncError),
    #[error("its {purpose}, ConfigMap {name}, cannot be read: {}", describe(.error))]
    OwnedUnreadable { purpose: Purpose, name: String, error: Box<kube::Error> },
    #[error("its {purpose}, ConfigMap {name}, cannot be written: {}", describe(.error))]
    OwnedUnwritable { purpose: Purpose, name: String, error: Box<kube::Error> },
    #[error(transparent)]
    LaterFormat(#[from] LaterFormat),
    #[error("its stable copy is lost, and the mesh can't restore it: {0}")]
    Restore(#[from] ValueError),
    #[error(
        "it has a version that was rolled back, and the stable version {} is lost. Running pods keep their files: revert or \
         correct the ConfigMap, or give its annotation {SKIP_ROLLOUT} a new value",
        short_name(*.0)
    )]
    OnlyFailedVersion(ObjectName),
    #[error("cannot list the pods or their events: {}", describe(.0))]
    Pods(Box<kube::Error>),
}
