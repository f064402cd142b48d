//! The state of the files at a follower's path, and their timers.
//!
//! Installed files are not yet *applied*. For example, nginx may be down when its configuration arrives. A write counts
//! as applied only while its files are in place, intact, and accepted by the program.

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use crate::follower::action::{InPlace, Stored};
use crate::retry::Retry;
use crate::timing::{INSPECTION_INTERVAL, LONGEST_NOTIFY_PAUSE, STARTUP_GRACE};

#[derive(Debug)]
pub(super) struct PathState {
    /// None if the path has no files, or they are damaged.
    pub(super) in_place: Option<InPlace>,
    /// Whether the path was, at the follower's start, a single file that somebody else had changed.
    pub(super) has_edited_file: bool,
    /// Whether the path had such a file, or an intact version, at the follower's start.
    pub(super) had_files_at_start: bool,
    /// Whether the program had accepted the files that the last installation replaced.
    pub(super) has_accepted_predecessor: bool,
    /// The time of the last installation or rollback.
    pub(super) switched_at: Duration,
    /// The key version of the last write that is known to match the files. None at the start, after a rollback and
    /// after damage, until a write is installed or an inspection finds its files in place.
    pub(super) key_version: Option<Version>,
    /// Until this time, the program may be starting, and a failed notification is not a refusal.
    /// The grace begins at the follower's start, and again when files are put in place with no other version to roll
    /// back to. Those may be the program's first usable files.
    pub(super) grace_until: Duration,
    /// When the program is next notified of the installed files, with a backoff between attempts.
    /// This timer is used only while the program has yet to accept the files.
    pub(super) notification: Retry,
    pub(super) inspect_at: Duration,
}

impl PathState {
    /// Starts from the state that an earlier run has left on the disk. `seed` is for the jitter of the backoff.
    pub(super) fn new(stored: Stored, seed: u64) -> Self {
        Self {
            in_place: stored.in_place,
            has_edited_file: stored.has_edited_file,
            had_files_at_start: stored.in_place.is_some() || stored.has_edited_file,
            has_accepted_predecessor: false,
            switched_at: Duration::ZERO,
            key_version: None,
            grace_until: STARTUP_GRACE,
            notification: Retry::new(LONGEST_NOTIFY_PAUSE, seed),
            inspect_at: INSPECTION_INTERVAL,
        }
    }

    /// Whether the files with this hash are in place and intact.
    pub(super) fn has(&self, content: ObjectName) -> bool {
        self.in_place.is_some_and(|in_place| in_place.content == content)
    }

    /// Whether the program has yet to accept the files in place.
    pub(super) fn awaits_acceptance(&self) -> bool {
        self.in_place.is_some_and(|in_place| !in_place.is_accepted)
    }

    /// The key version of the write that is applied. None until the program has accepted the files, and while no write
    /// is known to match them.
    pub(super) fn applied_key_version(&self) -> Option<Version> {
        if self.awaits_acceptance() { None } else { self.key_version }
    }
}
