//! Restricts the process before it reads a key: no core dumps, no tracing, and with amnesia no writes
//! to any file system (I-8). The kernel enforces it.
//!
//! A restriction applies to the calling thread and to threads that it starts later, so [`apply`] must
//! run before the runtimes start.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, PathBeneath, PathFd, RestrictionStatus, Ruleset, RulesetAttr,
    RulesetCreatedAttr, RulesetError, RulesetStatus,
};
use rustix::fs::fstatfs;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};
use rustix::thread::{CapabilitySet, capabilities};

/// `f_type` (statfs(2)) of the file systems that live in memory: tmpfs and ramfs.
const MEMORY_FILE_SYSTEMS: [u64; 2] = [0x0102_1994, 0x8584_58f6];
/// The swap areas of the machine: a header line, then one line for each.
const SWAPS: &str = "/proc/swaps";
/// The newest Landlock ABI whose rights are requested. Older kernels enforce a part of them.
const LANDLOCK_ABI: ABI = ABI::V5;

/// Why the daemon does not start.
#[derive(Debug, thiserror::Error)]
pub enum ConfineError {
    /// Core dumps or tracing cannot be disabled.
    #[error("cannot disable core dumps and tracing: {0}")]
    Dump(io::Error),
    /// The socket's folder is on a disk.
    #[error(
        "unix.socket: {}: is not in memory, which amnesia requires: mount a tmpfs there, or use a folder under /dev/shm or XDG_RUNTIME_DIR",
        .0.display()
    )]
    NotInMemory(PathBuf),
    /// The socket's folder cannot be opened.
    #[error("unix.socket: {}: cannot open this folder: {source}", path.display())]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The kernel has Landlock and rejects the rules.
    #[error("amnesia: cannot apply Landlock rules: {0}")]
    Landlock(#[from] RulesetError),
    /// `--require-landlock` was given, and the kernel cannot deny all writes.
    #[error(
        "amnesia: this kernel cannot deny all writes, which --require-landlock demands: use Linux 6.10 or newer with Landlock enabled"
    )]
    NoLandlock,
}

/// A restriction that the kernel may or may not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// No core dumps, and no other process can read this one's memory.
    Dump,
    /// No memory is written to a swap area: there is none, or all pages are locked.
    Swap,
    /// Landlock denies all writes to files.
    Landlock,
}

impl Measure {
    /// All measures, in the order of declaration.
    pub const ALL: [Self; 3] = [Self::Dump, Self::Swap, Self::Landlock];

    /// The value of the metric label `measure`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Dump => "dump",
            Self::Swap => "swap",
            Self::Landlock => "landlock",
        }
    }
}

/// Which restrictions are in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confinement {
    amnesia: bool,
    /// Why memory may be swapped to a disk.
    swap_gap: Option<String>,
    /// Why files may be written.
    landlock_gap: Option<&'static str>,
}

impl Confinement {
    /// Whether `measure` is in force.
    #[must_use]
    pub fn is_active(&self, measure: Measure) -> bool {
        match measure {
            Measure::Dump => true, // otherwise the daemon does not start
            Measure::Swap => self.swap_gap.is_none(),
            Measure::Landlock => self.amnesia && self.landlock_gap.is_none(),
        }
    }

    /// Logs a warning for each restriction that amnesia needs and the system does not support.
    pub fn log_gaps(&self) {
        if !self.amnesia {
            return;
        }
        if let Some(reason) = &self.swap_gap {
            tracing::warn!(reason, "amnesia: memory may be swapped to a disk");
        }
        if let Some(reason) = self.landlock_gap {
            tracing::warn!(reason, "amnesia: the kernel does not deny all writes to files");
        }
    }
}

/// Confines the calling thread and the threads that it starts later. With amnesia, `socket` is the only
/// file that may be created and removed.
///
/// # Errors
/// A restriction that the daemon must have is not available.
pub fn apply(amnesia: bool, socket: &Path, require_landlock: bool) -> Result<Confinement, ConfineError> {
    disable_dumps().map_err(ConfineError::Dump)?;
    let swap_gap = prevent_swapping(amnesia).err();
    let landlock_gap = if amnesia { deny_writes(folder_of(socket), require_landlock)? } else { None };
    Ok(Confinement { amnesia, swap_gap, landlock_gap })
}

/// Disables core dumps and tracing, so that keys and payloads stay in this process's memory (N1).
fn disable_dumps() -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Locks all memory if the machine has swap. Without swap it locks nothing, because the kernel does not
/// reclaim single locked pages.
fn prevent_swapping(amnesia: bool) -> Result<(), String> {
    let swap_areas = fs::read_to_string(SWAPS).map_or(0, |swaps| swaps.lines().skip(1).count());
    if swap_areas == 0 {
        return Ok(());
    }
    let may_lock = getrlimit(Resource::Memlock).current.is_none()
        || capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    if !amnesia || !may_lock {
        return Err(
            "this machine has swap, and locking memory needs CAP_IPC_LOCK or an unlimited RLIMIT_MEMLOCK".into()
        );
    }
    // ONFAULT: memory that is reserved and never touched stays free.
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
        .map_err(|error| format!("this machine has swap, and locking memory failed: {error}"))
}

/// Denies all writes to file systems, except creating and removing sockets in `folder`. Reads, sockets
/// and descriptors that are already open, such as standard error, are not affected. Returns why some
/// writes are still possible, if that is so.
fn deny_writes(folder: &Path, required: bool) -> Result<Option<&'static str>, ConfineError> {
    let folder_error = |source| ConfineError::Folder { path: folder.to_owned(), source };
    // Opened once, so that the check and the rule are about the same folder.
    let opened = PathFd::new(folder).map_err(|error| folder_error(io::Error::other(error)))?;
    if !is_in_memory(&opened).map_err(folder_error)? {
        return Err(ConfineError::NotInMemory(folder.to_owned()));
    }
    let sockets = PathBeneath::new(opened, AccessFs::MakeSock | AccessFs::RemoveFile);
    let RestrictionStatus { ruleset, .. } = Ruleset::default()
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_write(LANDLOCK_ABI))?
        .create()?
        .add_rule(sockets)?
        .restrict_self()?;
    match ruleset {
        RulesetStatus::FullyEnforced => Ok(None),
        RulesetStatus::PartiallyEnforced | RulesetStatus::NotEnforced if required => Err(ConfineError::NoLandlock),
        RulesetStatus::PartiallyEnforced => Ok(Some("Landlock denies only some of them before Linux 6.10")),
        RulesetStatus::NotEnforced => Ok(Some("it has no Landlock, which needs Linux 5.13 or newer")),
    }
}

fn folder_of(socket: &Path) -> &Path {
    socket.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn is_in_memory(folder: impl AsFd) -> io::Result<bool> {
    // Whether `f_type` is signed depends on the architecture. The magic number is in its lower 32 bits.
    Ok(MEMORY_FILE_SYSTEMS.contains(&((fstatfs(folder)?.f_type as u64) & 0xffff_ffff)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::thread;

    use super::*;

    /// I-8: the kernel denies writes, also to threads that start later. Sockets can be created and
    /// removed, and files can be read. The test uses a thread of its own, because restrictions cannot be
    /// lifted.
    #[test]
    fn amnesia_denies_every_write_but_sockets() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let disk = tempfile::tempdir().unwrap();
        fs::write(memory.path().join("existing"), "x").unwrap();
        let socket = memory.path().join("overlay.sock");
        let disk = disk.path().to_owned();
        fs::create_dir_all(&disk).unwrap();
        let existing = memory.path().join("existing");
        let confined = thread::spawn(move || {
            assert_eq!(deny_writes(folder_of(&socket), true).unwrap(), None);
            let later = thread::spawn(move || {
                for _again in 0..2 {
                    drop(UnixListener::bind(&socket).unwrap());
                    fs::remove_file(&socket).unwrap();
                }
                assert_eq!(fs::read_to_string(&existing).unwrap(), "x");
                let denied = |done: io::Result<()>| done.unwrap_err().kind() == io::ErrorKind::PermissionDenied;
                let folder = socket.parent().unwrap();
                [
                    denied(fs::write(disk.join("file"), "x")),
                    denied(fs::create_dir(disk.join("folder"))),
                    denied(fs::write(folder.join("file"), "x")),
                    denied(fs::write(&existing, "y")),
                    denied(fs::rename(&existing, folder.join("elsewhere"))),
                    denied(std::os::unix::fs::symlink(&existing, folder.join("link"))),
                    denied(UnixListener::bind(disk.join("socket")).map(drop)),
                ]
            });
            later.join().unwrap()
        });
        assert_eq!(confined.join().unwrap(), [true; 7]);
    }

    #[test]
    fn n1_the_process_cannot_be_dumped() {
        disable_dumps().unwrap();
        assert_eq!(rustix::process::dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        assert_eq!(getrlimit(Resource::Core), Rlimit { current: Some(0), maximum: Some(0) });
    }

    #[test]
    fn amnesia_rejects_a_socket_on_a_disk() {
        let disk = Path::new(env!("CARGO_MANIFEST_DIR"));
        let error = deny_writes(disk, false).unwrap_err();
        assert!(error.to_string().starts_with("unix.socket: "), "{error}");
        let missing = deny_writes(&disk.join("no-such-folder"), false).unwrap_err();
        assert!(matches!(missing, ConfineError::Folder { .. }), "{missing}");
        assert_eq!(folder_of(Path::new("overlay.sock")), Path::new("."));
    }

    #[test]
    fn measures_are_in_the_order_of_declaration() {
        assert!(Measure::ALL.iter().enumerate().all(|(i, measure)| *measure as usize == i));
    }
}
