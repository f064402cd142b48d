//! A file or a folder on a disk as an input. It is read when nobody is writing it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::SyncError;
use super::exclude::{Exclude, Excludes};
use super::exposure::Exposure;
use super::input::Input;
use super::snapshot::Snapshot;
use super::writers::Writers;
use crate::blocking::blocking;
use crate::log::Log;

/// How long a sync waits for a program to close a file, unless the user says otherwise.
pub const DEFAULT_WRITER_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest pause between two scans for changes.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// A pause is at least so many times as long as the scan, which bounds the CPU time for a large folder.
const PAUSE_PER_SCAN: u32 = 20;
/// A change counts once the files have been the same for this long, so that a copy of many files gives one version.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// Files that keep changing are read after so many scans anyway.
const MAX_UNQUIET_SCANS: usize = 100;

/// What a folder without files means, or one that is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Empty {
    /// It is a mistake, such as a checkout that has failed.
    Refuse,
    /// There are no files.
    Allow,
}

/// How a path is read.
#[derive(Clone, Debug)]
pub struct PathOptions {
    /// What it means if there are no files.
    pub empty: Empty,
    /// What is left out of a folder, besides the defaults.
    pub excludes: Vec<Exclude>,
    /// How long to wait for a program to close a file. After that, the file is read as it is.
    pub writer_timeout: Duration,
    /// Gets what there is to say about the files.
    pub log: Log,
}

/// A file or a folder on a disk.
///
/// It finds changes by comparing metadata. Unlike inotify, that sees a switched symlink anywhere in the path, and works
/// on any file system.
#[derive(Debug)]
pub struct PathInput {
    /// Only threads that may block lock it.
    scanner: Arc<Mutex<Scanner>>,
    writer_timeout: Duration,
    log: Log,
    has_read: bool,
    /// None if the last scan has failed.
    last_read: Option<Snapshot>,
}

/// The part of a [`PathInput`] that blocks.
#[derive(Debug)]
struct Scanner {
    path: PathBuf,
    empty: Empty,
    excludes: Excludes,
    writers: Writers,
    /// Files that have stayed open beyond the timeout. They hold up no other sync until they were closed.
    overdue: BTreeSet<PathBuf>,
    exposure: Exposure,
}

impl Scanner {
    fn scan(&mut self) -> Result<Snapshot, SyncError> {
        self.writers.take_events();
        let scanned = Snapshot::scan_without(&self.path, &self.excludes);
        match &scanned {
            // This notices that an overdue file was closed, and watches for the writer of a first file.
            Ok(snapshot) if !self.overdue.is_empty() => drop(self.awaited_files(snapshot)),
            Ok(snapshot) if snapshot.count_files() == 0 => self.writers.watch(&snapshot.paths()),
            Err(SyncError::Missing(path)) => self.writers.watch(std::slice::from_ref(path)),
            _ => {}
        }
        match (scanned, self.empty) {
            (Err(SyncError::Missing(_)), Empty::Allow) => Snapshot::of_files([]),
            (Ok(snapshot), Empty::Refuse) if snapshot.count_files() == 0 => Err(SyncError::Empty(self.path.clone())),
            (scanned, _) => scanned,
        }
    }

    /// The files that are being written, and are not overdue.
    fn awaited_files(&mut self, snapshot: &Snapshot) -> BTreeSet<PathBuf> {
        let unfinished = self.writers.unfinished(&snapshot.paths());
        self.overdue.retain(|path| unfinished.contains(path));
        &unfinished - &self.overdue
    }
}

impl PathInput {
    /// The input at `path`, which need not exist yet, with the default options and without a log.
    #[must_use]
    pub fn new(path: PathBuf, empty: Empty) -> Self {
        let log = Log::new(|_| ());
        Self::with_options(
            path,
            PathOptions { empty, excludes: Vec::new(), writer_timeout: DEFAULT_WRITER_TIMEOUT, log },
        )
    }

    /// The same with other options.
    #[must_use]
    pub fn with_options(path: PathBuf, options: PathOptions) -> Self {
        let PathOptions { empty, excludes, writer_timeout, log } = options;
        let scanner = Scanner {
            path,
            empty,
            excludes: Excludes::with_defaults(excludes),
            writers: Writers::new(),
            overdue: BTreeSet::new(),
            exposure: Exposure::default(),
        };
        Self { scanner: Arc::new(Mutex::new(scanner)), writer_timeout, log, has_read: false, last_read: None }
    }

    async fn with_scanner<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Scanner) -> T + Send + 'static,
    ) -> Result<T, SyncError> {
        let scanner = Arc::clone(&self.scanner);
        blocking(move || Ok(work(&mut scanner.lock().unwrap_or_else(PoisonError::into_inner)))).await
    }

    async fn scan(&self) -> Result<Snapshot, SyncError> {
        self.with_scanner(Scanner::scan).await?
    }

    /// Scans until the files are the same as at the scan before, or as `known`.
    async fn scan_until_quiet(&self, mut known: Option<Snapshot>) -> Result<Snapshot, SyncError> {
        for _ in 0..MAX_UNQUIET_SCANS {
            let scanned = self.scan().await;
            if scanned.as_ref().ok() == known.as_ref() {
                return scanned;
            }
            known = scanned.ok();
            sleep(QUIET_TIME).await;
        }
        self.scan().await
    }

    /// Returns a snapshot that had no writer after it was taken. Whoever reads it notices any later write.
    async fn wait_for_writers(&self, mut snapshot: Snapshot) -> Result<Snapshot, SyncError> {
        let timeout = self.writer_timeout;
        let began = Instant::now();
        let mut is_announced = false;
        loop {
            let look_began = Instant::now();
            let scanned = snapshot.clone();
            let awaited = self.with_scanner(move |scanner| scanner.awaited_files(&scanned)).await?;
            let Some(file) = awaited.first().map(|file| file.display().to_string()) else { return Ok(snapshot) };
            let Some(remaining) = timeout.checked_sub(began.elapsed()) else {
                self.log.warn(format!(
                    "{file} is still open for writing after {timeout:?}, and is synced as it is. If it is incomplete, raise \
                     --writer-timeout"
                ));
                self.with_scanner(|scanner| scanner.overdue.extend(awaited)).await?;
                return Ok(snapshot);
            };
            if !is_announced {
                self.log.info(format!("waiting up to {timeout:?} for a program to close {file}"));
                is_announced = true;
            }
            sleep(pause_after(look_began).min(remaining)).await;
            snapshot = self.scan_until_quiet(Some(snapshot)).await?;
        }
    }

    async fn scan_when_complete(&self) -> Result<Snapshot, SyncError> {
        let mut snapshot =
            if self.has_read { self.scan_until_quiet(self.last_read.clone()).await? } else { self.scan().await? };
        if self.last_read.as_ref() == Some(&snapshot) {
            return Ok(snapshot);
        }
        if !self.writer_timeout.is_zero() {
            snapshot = self.wait_for_writers(snapshot).await?;
        }
        let log = self.log.clone();
        let warn = move |scanner: &mut Scanner| {
            scanner.exposure.warn(&scanner.path, &snapshot, &log);
            snapshot
        };
        self.with_scanner(warn).await
    }
}

fn pause_after(scan_began: Instant) -> Duration {
    SCAN_INTERVAL.max(scan_began.elapsed() * PAUSE_PER_SCAN)
}

impl Input for PathInput {
    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        let scanned = self.scan_when_complete().await;
        self.has_read = true;
        self.last_read = scanned.as_ref().ok().cloned();
        scanned
    }

    async fn changed(&mut self) {
        let mut pause = SCAN_INTERVAL;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            if self.scan().await.ok() != self.last_read {
                return;
            }
            pause = pause_after(began);
        }
    }
}
