//! The interface between the applier, which decides, and the store, which owns the disk.
//!
//! The applier performs no I/O, so that a simulator can run it. It returns an [`Action`], such as "install version B".
//! The store then describes the disk as [`Stored`]: "B is in place, the program has not accepted B yet, and there is a
//! fallback". The *fallback* is the saved version that a rollback restores.
//!
//! A *version* is a set of files, and `content` is its hash. A *key version* identifies one write of the key, and a
//! [`Revision`] has both.

use overlay_client::{ObjectName, Version};
use serde::{Deserialize, Serialize};

use crate::content::Revision;

/// One step of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Download the version into the staging folder, and run the user's check.
    Fetch(Revision),
    /// Notify the program of the version that is in place.
    Notify(ObjectName),
    Disk(DiskAction),
}

/// A step that needs only the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskAction {
    /// Check whether the files are intact, and record the wanted revision.
    Inspect(Option<Revision>),
    /// Put the staged version in place.
    Install(Revision),
    /// Record that the program has accepted the version in place.
    Confirm,
    /// Restore the fallback.
    RollBack,
    /// Remove the staging folder and unused versions.
    Tidy,
}

impl Action {
    /// Whether this action changes the program's files or notifies the program. Followers of one program take turns for
    /// these actions.
    pub(super) fn needs_turn(self) -> bool {
        matches!(self, Self::Notify(_) | Self::Disk(DiskAction::Install(_) | DiskAction::RollBack))
    }
}

/// The intact version at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InPlace {
    pub(crate) content: ObjectName,
    /// Whether the program has accepted this version. Always true if the follower notifies no program.
    pub(crate) is_accepted: bool,
    /// Whether a different version is saved as the fallback.
    pub(crate) has_fallback: bool,
    /// Whether this version is itself the fallback.
    pub(crate) is_fallback: bool,
    /// Whether the pod got this version as a canary, and the rollout has not made the version stable.
    pub(crate) is_on_trial: bool,
}

/// The state of a path on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    /// None if the path has no version, or its files are damaged.
    pub(crate) in_place: Option<InPlace>,
    /// Whether the path is a single file that somebody else has changed. Only `--once` makes do with such a file.
    pub(crate) has_edited_file: bool,
    /// The key version of the last write that a follower of this path has set out to apply.
    pub(crate) newest: Option<Version>,
    pub(crate) selector_state: SelectorState,
}

/// What a follower must remember across a restart to select the right version. The hashes are reported to the operator.
///
/// A pod gets its ConfigMap both from the mesh and from a volume that the kubelet updates, and either may lag. So the
/// operator writes a *target*, which says which version the pod should have. In a rollout, a few pods, the *canaries*,
/// try a new version. It is then rolled back, or becomes the *stable* version for all pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SelectorState {
    /// The version in the kubelet's volume at the pod's start.
    pub(crate) initial: Option<ObjectName>,
    /// The pod's first version. None if that is `initial`.
    pub(crate) first: Option<ObjectName>,
    /// The version that this pod keeps instead of the stable version. With `newTemplates: Latest`, a pod of a new
    /// template starts with the latest version, since its image may not work with older files.
    pub(crate) pinned: Option<ObjectName>,
    /// The stable version, according to the last target.
    pub(crate) stable: Option<ObjectName>,
    /// The version that was rolled back, according to the last target.
    pub(crate) failed: Option<ObjectName>,
    /// Whether the last target has named a different ConfigMap from the one that the kubelet mounts.
    pub(crate) is_superseded: bool,
    /// Whether any target has called the mounted ConfigMap immutable. The kubelet then never updates the volume again.
    pub(crate) is_frozen: bool,
}
