//! Why a director can't go on. Each message is the rest of a sentence about the user's ConfigMap.

use overlay_client::{ObjectName, ValueError};
use overlay_files::short_name;
use overlay_files::source::SyncError;

use crate::api::SKIP_ROLLOUT;
use crate::controllers::files::sync::source::MISSING;
use crate::controllers::problem::describe;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RolloutError {
    #[error("{MISSING}")]
    Missing,
    #[error("it cannot be read: {}", describe(.0))]
    Unreadable(Box<kube::Error>),
    #[error("it has just been edited")]
    Edited,
    #[error(transparent)]
    Content(#[from] SyncError),
    #[error("its {purpose}, ConfigMap {name}, cannot be {done}: {}", describe(.error))]
    Owned { purpose: &'static str, name: String, done: &'static str, error: Box<kube::Error> },
    #[error("{0}")]
    LaterFormat(String),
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
