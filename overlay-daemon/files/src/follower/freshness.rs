//! Decides whether a follower believes the value that its watch shows. Performs no I/O.
//!
//! The applier acts only on a value that is *believed*.
//!
//! A single watch never goes back in time, but a new watch may. For example, a follower applies write 7, restarts, and
//! connects to a daemon that is cut off and still has write 6. Applying write 6 would undo a change.
//!
//! So the follower saves the newest key version that it has believed. It believes an older write only after the watch
//! has been current for [`LOST_AFTER`], which means that the mesh has lost the newer write. A daemon that merely
//! lags or is cut off would have stopped being current by then.

use std::time::Duration;

use overlay_client::Version;

use crate::content::Revision;
use crate::timing::LOST_AFTER;

/// Whether a watch is current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WatchHealth {
    /// The watch has not sent its first state yet.
    #[default]
    Awaited,
    /// The watch has ended, or may miss writes.
    Doubtful,
    /// The watch has been current without a break since this time.
    CurrentSince(Duration),
}

/// The value that is offered to the applier, and how far that value can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Watched {
    /// None while the key is absent or unknown.
    pub(crate) value: Option<Revision>,
    pub(crate) health: WatchHealth,
    /// Whether the operator or the kubelet's volume calls for these files. The age of the write then does not matter.
    ///
    /// Going back can be right: after a rollback, the stable version is an older write than the canary's files.
    pub(crate) is_vouched: bool,
}

/// The follower's knowledge of its files' age, against which a value is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FilesAge {
    /// No key version is saved, and there is nothing to lose: the path has no files, or has the value's files.
    Irrelevant,
    /// The path has different files, and their key version was not saved.
    UndatedFiles,
    /// The newest key version that the follower has believed.
    Version(Version),
}

impl Watched {
    /// The time from which the value is believed, if the watch stays as it is. Zero means at once, and None means
    /// never.
    pub(super) fn believed_from(self, files_age: FilesAge) -> Option<Duration> {
        let value = self.value?;
        match (files_age, self.health) {
            _ if self.is_vouched => Some(Duration::ZERO),
            (FilesAge::Irrelevant, _) => Some(Duration::ZERO),
            (FilesAge::Version(newest), _) if value.key_version >= newest => Some(Duration::ZERO),
            // The value is older than a write that was believed. Wait until that write must be lost.
            (FilesAge::Version(_), WatchHealth::CurrentSince(since)) => Some(since + LOST_AFTER),
            // No newer write is known that could still arrive, so a current watch is enough.
            (FilesAge::UndatedFiles, WatchHealth::CurrentSince(since)) => Some(since),
            // The value may be stale, and the files may be newer.
            (_, WatchHealth::Awaited | WatchHealth::Doubtful) => None,
        }
    }
}
