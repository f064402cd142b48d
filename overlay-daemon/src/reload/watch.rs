//! Notices that files have changed, without reading them.
//!
//! It polls their metadata. inotify(7) would miss a replaced symbolic link anywhere above them and changes on a network
//! file system, and all pods of a user on one machine share 128 instances by default.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use tokio::sync::watch;
use tokio::time::sleep;

/// After so long, files are read whatever their metadata says: some file systems have no true times.
const REREAD_INTERVAL: Duration = Duration::from_secs(20);
/// How many times one change is reported. A second change within the resolution of the file system's clock, which may be
/// a second, leaves the metadata as it is.
const REPORTS: u8 = 4;

/// Looks at some files until it is dropped. It has a thread of its own, so that a look wakes no runtime, and a file
/// system that hangs delays no other files.
pub(super) struct FileWatch {
    paths: Vec<PathBuf>,
    interval: Duration,
    /// None until a thread has started.
    thread: Option<WatchThread>,
}

impl FileWatch {
    pub(super) fn new(paths: Vec<PathBuf>, interval: Duration) -> Self {
        Self { paths, interval, thread: None }
    }

    /// Waits until a file may have another content. This starts the thread if none runs. Cancel safe.
    pub(super) async fn changed(&mut self) {
        if self.thread.as_ref().is_none_or(WatchThread::has_ended) {
            self.thread = WatchThread::start(self.paths.clone(), self.interval).ok();
        }
        // Without a thread, only reading the files tells.
        let Some(thread) = &mut self.thread else { return sleep(self.interval).await };
        tokio::select! {
            Ok(()) = thread.changes.changed() => {}
            () = sleep(REREAD_INTERVAL) => {}
        }
    }
}

struct WatchThread {
    changes: watch::Receiver<()>,
    /// The thread ends when this is dropped.
    _running: SyncSender<()>,
}

impl WatchThread {
    fn start(paths: Vec<PathBuf>, interval: Duration) -> io::Result<Self> {
        let (running, stopped) = sync_channel(0);
        let (changed, changes) = watch::channel(());
        let mut files = Files::new(paths);
        thread::Builder::new().name("files".to_owned()).spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                if files.may_have_changed() {
                    changed.send_replace(());
                }
            }
        })?;
        Ok(Self { changes, _running: running })
    }

    fn has_ended(&self) -> bool {
        self.changes.has_changed().is_err()
    }
}

/// What tells one state of a file from another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    Unknown,
    Missing,
    /// `changed` is the inode's time, which `cp -p` and `touch` can't set back.
    Present {
        device: (u32, u32),
        inode: u64,
        size: u64,
        changed: (i64, u32),
    },
}

impl Version {
    fn of(path: &Path) -> Self {
        // FORCE_SYNC: a network file system asks its server.
        match statx(CWD, path, AtFlags::STATX_FORCE_SYNC, StatxFlags::INO | StatxFlags::SIZE | StatxFlags::CTIME) {
            Ok(file) => Self::Present {
                device: (file.stx_dev_major, file.stx_dev_minor),
                inode: file.stx_ino,
                size: file.stx_size,
                changed: (file.stx_ctime.tv_sec, file.stx_ctime.tv_nsec),
            },
            Err(Errno::NOENT) => Self::Missing,
            Err(_) => Self::Unknown,
        }
    }
}

/// Files as they were at the last look.
struct Files {
    versions: Vec<(PathBuf, Version)>,
    reports_left: u8,
}

impl Files {
    fn new(paths: Vec<PathBuf>) -> Self {
        Self { versions: paths.into_iter().map(|path| (path, Version::Unknown)).collect(), reports_left: 0 }
    }

    fn may_have_changed(&mut self) -> bool {
        self.reports_left = self.reports_left.saturating_sub(1);
        for (path, version) in &mut self.versions {
            let before = std::mem::replace(version, Version::of(path));
            if before != *version || before == Version::Unknown {
                self.reports_left = REPORTS;
            }
        }
        self.reports_left > 0
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_kind_of_change_is_reported_for_a_while() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for version in ["1", "2"] {
            fs::create_dir(path(version)).unwrap();
            fs::write(path(version).join("key"), version).unwrap();
        }
        symlink("1", path("..data")).unwrap();
        symlink("..data/key", path("key")).unwrap();
        let mut files = Files::new(vec![path("key"), path("optional")]);
        let mut reports = || {
            let mut count = 0;
            for _ in 0..10 {
                if files.may_have_changed() {
                    count += 1;
                }
            }
            count
        };
        assert_eq!(reports(), 4, "they may have changed since the daemon read them");
        assert_eq!(reports(), 0);
        symlink("2", path("..new")).unwrap();
        fs::rename(path("..new"), path("..data")).unwrap();
        assert_eq!(reports(), 4, "as a kubelet replaces them");
        fs::write(path("key"), "longer").unwrap();
        assert_eq!(reports(), 4, "written in place");
        fs::write(path("optional"), "").unwrap();
        assert_eq!(reports(), 4, "created");
        fs::remove_file(path("optional")).unwrap();
        assert_eq!(reports(), 4, "removed");
        symlink("optional", path("optional")).unwrap();
        assert_eq!(reports(), 10, "without metadata, only reading tells");
    }
}
