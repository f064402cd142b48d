//! The words in which the applier and the store talk: what is to be done, and what is on the disk afterwards.

use overlay_client::{ObjectName, Version};
use serde::{Deserialize, Serialize};

use crate::content::Revision;

/// One step of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Download the value as the candidate, and run the check.
    Fetch(Revision),
    /// Tell the program of the content that is in place.
    Tell(ObjectName),
    Disk(DiskAction),
}

/// A step that needs only the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskAction {
    /// See whether the files are intact, and record the wanted version.
    Inspect(Option<Revision>),
    /// Put the candidate in place.
    Install(Revision),
    /// Record that the program has accepted what is in place.
    Confirm,
    /// Put the last good version back.
    RollBack,
    /// Remove what nobody needs any more.
    Tidy,
}

impl Action {
    /// Whether the program may be judging this follower's files. Followers of one program take turns for these steps.
    pub(super) fn needs_turn(self) -> bool {
        matches!(self, Self::Tell(_) | Self::Disk(DiskAction::Install(_) | DiskAction::RollBack))
    }
}

/// The intact version at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InPlace {
    pub(crate) content: ObjectName,
    /// Whether the program has accepted it, or there is none to ask.
    pub(crate) is_accepted: bool,
    /// Whether there is another version to go back to.
    pub(crate) has_fallback: bool,
    /// Whether it is itself the version to go back to, since the program has accepted it before.
    pub(crate) is_fallback: bool,
    /// Whether a rollout has brought it, and has not made it stable.
    pub(crate) is_on_trial: bool,
}

/// What a store has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) in_place: Option<InPlace>,
    /// The path is a file with a content that no follower has put there. Only `--once` makes do with it.
    pub(crate) has_edited_file: bool,
    /// The last version of the key that a follower of this path has believed.
    pub(crate) newest: Option<Version>,
    pub(crate) origin: Origin,
}

/// What the `VersionSelector` needs to know after a restart of the follower. `Guidance` describes the versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Origin {
    pub(crate) initial: Option<ObjectName>,
    pub(crate) first: Option<ObjectName>,
    pub(crate) pinned: Option<ObjectName>,
    pub(crate) stable: Option<ObjectName>,
    pub(crate) failed: Option<ObjectName>,
    /// Whether the last target has named another ConfigMap than that of the kubelet's volume.
    pub(crate) is_superseded: bool,
    /// Whether any target has called that ConfigMap immutable. The kubelet has then stopped watching it for good.
    pub(crate) is_frozen: bool,
}
