//! Where a source gets its files.

use std::path::PathBuf;
use std::time::Duration;

use overlay_client::ObjectName;
use tokio::time::{Instant, sleep};

use super::error::SyncError;
use super::snapshot::Snapshot;
use crate::blocking::blocking;

/// The shortest pause between two scans for changes.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// A pause is at least so many times as long as the scan, which bounds the CPU time for a large folder.
const PAUSE_PER_SCAN: u32 = 20;
/// A change counts once the files have been the same for this long, so that a copy of many files gives one version.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// Files that keep changing are read after so many scans anyway.
const MAX_UNQUIET_SCANS: usize = 100;

/// The original of some keys.
pub trait Original: Send {
    /// Whether a source of one key writes it again when it has other content. The write of one key has no version that
    /// was taken beforehand, so a late write of an earlier source can overtake it. Two such sources of one key would fight.
    const OWNS_ITS_KEY: bool = false;

    /// Its present files. For a prefix, this is called after the version of the replace was taken, so it must not answer from
    /// a cache that may be behind.
    fn read(&mut self) -> impl Future<Output = Result<Snapshot, SyncError>> + Send;

    /// Waits until it may differ from what was last read. It must be cancel safe.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;

    /// A source that keeps running calls this after each sync. If one key was written, it gets the name of that content.
    fn handle_result(&mut self, _result: Result<Option<ObjectName>, &SyncError>) {}
}

/// What a folder without files means, or one that is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Empty {
    /// It is a mistake, such as a checkout that has failed.
    Refuse,
    /// There are no files.
    Allow,
}

/// A file or a folder on a disk.
///
/// It finds changes by comparing metadata. Unlike inotify, that sees a switched link anywhere in the path, and works on any
/// file system.
#[derive(Debug)]
pub struct PathOriginal {
    path: PathBuf,
    empty: Empty,
    /// None if the last scan has failed.
    last_read: Option<Snapshot>,
}

impl PathOriginal {
    /// The original at `path`, which need not exist yet.
    #[must_use]
    pub fn new(path: PathBuf, empty: Empty) -> Self {
        Self { path, empty, last_read: None }
    }

    async fn scan(&self) -> Result<Snapshot, SyncError> {
        let path = self.path.clone();
        match (blocking(move || Snapshot::scan(&path)).await, self.empty) {
            (Err(SyncError::Missing(_)), Empty::Allow) => Snapshot::of_files([]),
            (Ok(snapshot), Empty::Refuse) if snapshot.count_files() == 0 => Err(SyncError::Empty(self.path.clone())),
            (scanned, _) => scanned,
        }
    }

    async fn wait_until_quiet(&self, mut last: Option<Snapshot>) {
        for _ in 0..MAX_UNQUIET_SCANS {
            sleep(QUIET_TIME).await;
            let next = self.scan().await.ok();
            if next == last {
                return;
            }
            last = next;
        }
    }
}

impl Original for PathOriginal {
    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        let scanned = self.scan().await;
        self.last_read = scanned.as_ref().ok().cloned();
        scanned
    }

    async fn changed(&mut self) {
        let mut pause = SCAN_INTERVAL;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            let present = self.scan().await.ok();
            if present != self.last_read {
                return self.wait_until_quiet(present).await;
            }
            pause = SCAN_INTERVAL.max(began.elapsed() * PAUSE_PER_SCAN);
        }
    }
}
