//! The applier's knowledge of the files at its path, and the timers that belong to those files.
//!
//! Installed files are not yet *applied*. For example, nginx may be down when its configuration arrives. A write counts
//! as applied only while its files are in place, intact, and accepted by the program.
//!
//! A *version* is a set of files, identified by its hash ([`ObjectName`]). A *key version* ([`Version`]) identifies one
//! write of the key, so writing the same files again changes only the key version.
//!
//! All times are durations since the follower started.

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use crate::follower::action::{InPlace, Stored};
use crate::retry::Retry;
use crate::timing::{INSPECTION_INTERVAL, LONGEST_TELL_PAUSE, STARTUP_GRACE};

#[derive(Debug)]
pub(super) struct PathState {
    /// The installed version. None if the path has no version, or its files are damaged.
    pub(super) in_place: Option<InPlace>,
    /// Whether the path is a single file that somebody else has changed: see [`Stored::has_edited_file`].
    pub(super) has_edited_file: bool,
    /// Whether the program had accepted the version that the last installation replaced. If not, the program may
    /// only have been down, so a first refusal of the new version is retried.
    pub(super) has_accepted_predecessor: bool,
    /// The time of the last installation or rollback.
    pub(super) switched_at: Duration,
    /// The key version of the last write that is known to match the files.
    pub(super) version: Option<Version>,
    /// Until this time, the program may be starting, and a failed notification is not a refusal.
    pub(super) grace_until: Duration,
    /// The backoff between attempts to notify the program of the installed files.
    pub(super) tell: Retry,
    /// When the files are next checked for damage.
    pub(super) inspect_at: Duration,
}

impl PathState {
    pub(super) fn new(stored: Stored, seed: u64) -> Self {
        Self {
            in_place: stored.in_place,
            has_edited_file: stored.has_edited_file,
            has_accepted_predecessor: false,
            switched_at: Duration::ZERO,
            version: None,
            grace_until: STARTUP_GRACE,
            tell: Retry::new(LONGEST_TELL_PAUSE, seed),
            inspect_at: INSPECTION_INTERVAL,
        }
    }

    /// Whether this version is in place and intact.
    pub(super) fn has(&self, content: ObjectName) -> bool {
        self.in_place.is_some_and(|in_place| in_place.content == content)
    }

    /// Whether the program has yet to accept the files in place.
    pub(super) fn awaits_answer(&self) -> bool {
        self.in_place.is_some_and(|in_place| !in_place.is_accepted)
    }

    /// The key version of the write that is applied.
    pub(super) fn applied_version(&self) -> Option<Version> {
        if self.awaits_answer() { None } else { self.version }
    }
}
