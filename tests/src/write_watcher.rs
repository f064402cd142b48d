//! Finds out what a process writes to disk: a watch over every file system (fanotify(7)), and a search
//! of the folders that every user may write to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use walkdir::WalkDir;

/// File systems that hold no files of their own.
const VIRTUAL_FILE_SYSTEMS: [&str; 16] = [
    "autofs",
    "binfmt_misc",
    "bpf",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "devpts",
    "efivarfs",
    "fusectl",
    "mqueue",
    "nsfs",
    "proc",
    "securityfs",
    "sysfs",
    "tracefs",
];
/// Folders that every user may write to (hier(7)).
const SHARED_FOLDERS: [&str; 6] = ["/dev/shm", "/run", "/tmp", "/var/crash", "/var/log", "/var/tmp"];

/// Records every file that any process writes to.
pub struct WriteWatcher {
    events: Fanotify,
}

impl WriteWatcher {
    /// Starts watching every file system that is mounted writable.
    ///
    /// # Errors
    /// This process is not root, or the kernel has no fanotify.
    pub fn start() -> Result<Self> {
        let flags = InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_NONBLOCK | InitFlags::FAN_CLOEXEC;
        // Events are only read at the end, and other processes write too.
        let flags = flags | InitFlags::FAN_UNLIMITED_QUEUE;
        let events = Fanotify::init(flags, EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_LARGEFILE)
            .context("only root may watch whole file systems: run these tests as root")?;
        let writes = MaskFlags::FAN_MODIFY | MaskFlags::FAN_CLOSE_WRITE;
        for mount in writable_mounts()? {
            events
                .mark(MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM, writes, File::open("/")?, Some(&mount))
                .with_context(|| format!("watching {}", mount.display()))?;
        }
        Ok(Self { events })
    }

    /// Stops watching and returns the files that `process` wrote to, or opened for writing and closed.
    ///
    /// # Errors
    /// The kernel dropped events, or the watch missed a file that this process wrote as a check.
    pub fn finish(self, process: u32) -> Result<BTreeSet<PathBuf>> {
        // A new process closes the files that another thread was writing here when it was forked.
        let mut written = BTreeSet::new();
        let mut closed = BTreeSet::new();
        let mut ours = BTreeSet::new();
        let check = tempfile::NamedTempFile::new()?;
        fs::write(check.path(), "check")?;
        loop {
            let events = match self.events.read_events() {
                Ok(events) => events,
                Err(Errno::EAGAIN) => break,
                Err(error) => return Err(error).context("reading fanotify events"),
            };
            for event in events {
                ensure!(!event.mask().contains(MaskFlags::FAN_Q_OVERFLOW), "the kernel dropped events");
                let Some(file) = event.fd() else { continue };
                let pid = u32::try_from(event.pid())?;
                let files = match event.mask().contains(MaskFlags::FAN_MODIFY) {
                    _ if pid == std::process::id() => &mut ours,
                    true if pid == process => &mut written,
                    false if pid == process => &mut closed,
                    _ => continue,
                };
                files.insert(fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?);
            }
        }
        ensure!(ours.contains(check.path()), "the watch missed a file that this test wrote");
        written.extend(closed.difference(&ours).cloned());
        Ok(written)
    }
}

/// Mount points of file systems that are writable and keep files.
fn writable_mounts() -> Result<Vec<PathBuf>> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let writable = mounts.lines().filter_map(|line| {
        // proc(5): id, parent, device, root, mount point, options, optional fields, "-", type …
        let (mount, file_system) = line.split_once(" - ")?;
        let mount: Vec<&str> = mount.split(' ').collect();
        let is_virtual = VIRTUAL_FILE_SYSTEMS.contains(&file_system.split(' ').next()?);
        let is_writable = mount.get(5)?.split(',').any(|option| option == "rw");
        (is_writable && !is_virtual).then(|| PathBuf::from(mount[4]))
    });
    Ok(writable.collect())
}

/// Files in `SHARED_FOLDERS` and the temporary folder that changed after `start`, without those below
/// `except`.
pub fn changed_since(start: SystemTime, except: &Path) -> impl Iterator<Item = PathBuf> {
    let start = start.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed());
    let folders = SHARED_FOLDERS.iter().map(PathBuf::from).chain([std::env::temp_dir()]);
    let except = except.to_owned();
    folders
        .flat_map(move |folder| {
            let except = except.clone();
            WalkDir::new(folder).same_file_system(true).into_iter().filter_entry(move |entry| entry.path() != except)
        })
        // Other processes create and remove files meanwhile.
        .filter_map(Result::ok)
        .filter(|entry| entry.file_type().is_file())
        .map(walkdir::DirEntry::into_path)
        .filter(move |path| path.symlink_metadata().is_ok_and(|data| data.ctime() >= start))
}
