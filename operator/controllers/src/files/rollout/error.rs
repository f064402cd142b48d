//! The errors of a rollout. The status prints each message after the name of the user's ConfigMap, so "it" means that
//! ConfigMap.
//!
//! After an error, the director pauses and starts over. The status shows an error only after repeated failures.

use std::fmt;

use overlay_api::k8s::client_error::describe;
use overlay_api::resource::SKIP_ROLLOUT;
use overlay_client::{ObjectName, ValueError};
use overlay_files::rollout::LaterFormat;
use overlay_files::short_name;
use overlay_files::source::SyncError;

use crate::files::sync::source::MISSING;

/// Which of the operator's two ConfigMaps for a rollout is meant.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    StableCopy,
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

/// Why the director cannot go on.
#[derive(Debug, thiserror::Error)]
pub(super) enum RolloutError {
    /// The stable copy has to be created or restored, and the user's ConfigMap, which is needed for that, is missing.
    #[error("{MISSING}")]
    Missing,
    /// The request for the user's ConfigMap has failed.
    #[error("it cannot be read: {}", describe(.0))]
    Unreadable(Box<kube::Error>),
    /// The user's ConfigMap has changed between two reads. The director starts over, and counts no failure.
    #[error("it has just been edited")]
    Edited,
    /// The files of a ConfigMap cannot be turned into a version: computing their hash has failed.
    #[error(transparent)]
    Content(#[from] SyncError),
    /// Reading one of the operator's own two ConfigMaps has failed.
    #[error("its {purpose}, ConfigMap {name}, cannot be read: {}", describe(.error))]
    OwnedUnreadable { purpose: Purpose, name: String, error: Box<kube::Error> },
    /// Writing one of the operator's own two ConfigMaps has failed.
    #[error("its {purpose}, ConfigMap {name}, cannot be written: {}", describe(.error))]
    OwnedUnwritable { purpose: Purpose, name: String, error: Box<kube::Error> },
    /// A later release of the operator has saved the rollout's state in a format that this release does not know.
    #[error(transparent)]
    LaterFormat(#[from] LaterFormat),
    /// Neither the stable copy nor the user's ConfigMap has the stable version's files, and reading them from the mesh
    /// has failed. The mesh may still have them, so the director retries instead of making another version stable.
    #[error("its stable copy is lost, and the mesh can't restore it: {0}")]
    Restore(#[from] ValueError),
    /// The files of the stable version, whose hash this is, are lost everywhere. The user's ConfigMap would normally
    /// become stable instead, but it has a version that was rolled back. A new value of the annotation `SKIP_ROLLOUT`
    /// makes the ConfigMap stable anyway.
    #[error(
        "it has a version that was rolled back, and the stable version {} is lost. Running pods keep their files: revert or \
         correct the ConfigMap, or give its annotation {SKIP_ROLLOUT} a new value",
        short_name(*.0)
    )]
    OnlyFailedVersion(ObjectName),
    /// Before more pods get a version, the director lists the pods afresh, since its watch may lag and hide a crash.
    /// That list has failed.
    #[error("cannot list the pods or their events: {}", describe(.0))]
    Pods(Box<kube::Error>),
}
