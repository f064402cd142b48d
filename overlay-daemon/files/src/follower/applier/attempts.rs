//! Counts a follower's attempts to apply one write of the key.
//!
//! Some retries would never end. For example, a program rewrites its configuration at each reload, and the follower
//! restores the files and causes the next reload. So the follower gives up after a refusal, or after too many restores.
//! Setting the key again resets the counts, even if the files are the same.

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
    /// When the next download is due, with a backoff after failures. `due()` is None once the follower has given up,
    /// which happens only after a refusal or after too much damage.
    pub(super) fetch: Retry,
    /// How often the program itself has refused the revision.
    pub(super) refusals: u32,
    /// How often in a row the files were damaged. The count starts again if they have stayed intact for a minute.
    pub(super) damages: u32,
}

impl Attempts {
    /// The first download is due at once. `seed` is for the jitter of the backoff.
    pub(super) fn new(revision: Revision, now: Duration, seed: u64) -> Self {
        Self { revision, wanted_since: now, fetch: Retry::new(LONGEST_FETCH_PAUSE, seed), refusals: 0, damages: 0 }
    }

    /// Whether the write is so recent that some daemons may not have it yet.
    ///
    /// The download may use another daemon than the watch that announced the write. So a download that fails because
    /// that daemon is not ready is not reported during this time.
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
