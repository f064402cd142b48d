//! The interface between the applier, which decides, and the store, which owns the disk.
//!
//! The applier performs no I/O, so that a simulator can run it. It returns an [`Action`], such as "install version B".
//! The store then describes the disk as [`Stored`]: "B is in place, the program has not accepted B yet, and there is a
//! fallback".

use overlay_client::{ObjectName, Version};

use super::selector_state::SelectorState;
use crate::content::Revision;

/// One step of a follower.
///
/// A new version takes `Fetch`, `Install`, `Notify`, `Confirm` and `Tidy`, in that order. If the program refuses the
/// version, `RollBack` and a second `Notify` follow the first `Notify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Download the version into the staging folder, and run the user's check.
    Fetch(Revision),
    /// Ask the program to load the version that is in place, which has this hash.
    Notify(ObjectName),
    Disk(DiskAction),
}

/// A step that needs only the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskAction {
    /// Check whether the files are intact. This runs on a timer, and when a new revision is wanted.
    ///
    /// The argument is the wanted revision, if there is one. The store saves its key version as `Stored::newest`, and
    /// whether its files are still on trial. Both can change while the files stay the same.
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
    /// Whether this action changes the program's files or notifies the program, and so needs the turn: see `turns`.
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
    /// Whether a different version is saved as the fallback. Only then can a refusal of this version be rolled back.
    pub(crate) has_fallback: bool,
    /// Whether this version is itself the fallback. Its files can then be restored after damage, without a download.
    pub(crate) is_fallback: bool,
    pub(crate) is_on_trial: bool,
}

/// The state of a path on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    /// None if the path has no version, or its files are damaged.
    pub(crate) in_place: Option<InPlace>,
    /// Whether the path is a single file that somebody else has changed. It counts as damaged, but a run with `--once`
    /// still succeeds with it if the mesh has no usable value.
    pub(crate) has_edited_file: bool,
    /// The key version of the last write that a follower of this path has set out to apply.
    /// After a restart, it keeps an older write from a lagging daemon from undoing a change.
    pub(crate) newest: Option<Version>,
    /// Saved for the selector. The applier does not read it.
    pub(crate) selector_state: SelectorState,
}
