//! Counts a follower's attempts to apply one write of the key.
//!
//! Some retries would never end. For example, a program rewrites its configuration at each reload, and the follower
//! restores the files and causes the next reload. So the follower gives up after a refusal, or after too many restores.
//! Setting the key again resets the counts, even if the files are the same.
//!
//! Points in time are durations since the follower started.

use std::time::Duration;

use crate::content::Revision;
use crate::retry::Retry;
use crate::timing::{LONGEST_FETCH_PAUSE, SPREADING_TIME};

/// The most consecutive restores of damaged files. After that, the reload itself probably changes the files.
pub(super) const MAX_RESTORES: u32 = 5;

/// The write whose files should be in place, and the attempts to apply it.
#[derive(Debug)]
pub(super) struct Attempts {
    pub(super) revision: Revision,
    wanted_since: Duration,
    /// When the next download is due. None is due once the follower has given up.
    pub(super) fetch: Retry,
    /// How often the program has refused the revision.
    pub(super) refusals: u32,
    /// How often in a row the files were damaged.
    pub(super) damages: u32,
}

impl Attempts {
    pub(super) fn new(revision: Revision, now: Duration, seed: u64) -> Self {
        Self { revision, wanted_since: now, fetch: Retry::new(LONGEST_FETCH_PAUSE, seed), refusals: 0, damages: 0 }
    }

    /// Whether the write is so recent that some daemons may not have it yet.
    pub(super) fn is_spreading(&self, now: Duration) -> bool {
        now < self.wanted_since + SPREADING_TIME
    }

    pub(super) fn is_damaged_too_often(&self) -> bool {
        self.damages > MAX_RESTORES
    }

    /// Whether the follower has given up because of a refusal, and not because of damage.
    pub(super) fn is_refused(&self) -> bool {
        self.fetch.due().is_none() && !self.is_damaged_too_often()
    }
}
