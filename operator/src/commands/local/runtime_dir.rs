//! The runtime directory: sockets, keys and tokens of the daemons, in memory.
//!
//! ```text
//! ROOT/lock                       locked while entries are added or removed
//! ROOT/NAMESPACE.NAME.lock        locked by the run that has this OverlayNode; contains its process id
//! ROOT/NAMESPACE.NAME.token-root  the key that signs its tokens, for `token create`
//! ROOT/NAMESPACE.POD/             files and socket of one daemon
//! ROOT/NAMESPACE.NAME-sidecar/    files of a sidecar
//! ```
//!
//! A run with a command takes `ROOT-2`, `ROOT-3` and so on if another run has one of its OverlayNodes.
//!
//! The kernel releases a lock when its process dies. A lock file that is not locked therefore belongs to a
//! run that was killed. The next run removes its files.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use overlay_api::build::{LOCAL_STORAGE, names};
use overlay_api::resource::OverlayNode;
use overlay_process::stderr::print_line;
use rustix::fs::{FlockOperation, flock, statfs};
use rustix::io::Errno;

/// `f_type` of tmpfs and ramfs. See statfs(2).
const MEMORY_BACKED: [u64; 2] = [0x0102_1994, 0x8584_58f6];
const ROOT_LOCK: &str = "lock";
const TOKEN_ROOT_SUFFIX: &str = ".token-root";
/// A tmpfs on every Linux.
const SHARED_MEMORY: &str = "/dev/shm";
/// Tells a command the root of its run, if that is not the usual one.
pub(super) const ROOT_VARIABLE: &str = "OVERLAY_RUNTIME_DIR";
/// The most runs of one OverlayNode at a time.
const MAX_RUNS: usize = 256;

/// The runtime directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum RuntimeDirError {
    /// Keys must stay in memory (I-8).
    #[error(
        "no directory in memory for keys and sockets: XDG_RUNTIME_DIR is {xdg}, and /dev/shm is not a tmpfs; set XDG_RUNTIME_DIR to a directory on a tmpfs"
    )]
    NotInMemory { xdg: String },
    #[error("{path} is not private: {what}; remove it, or set XDG_RUNTIME_DIR to your own directory on a tmpfs")]
    NotPrivate { path: PathBuf, what: String },
    #[error("OverlayNode {node} is running already, in process {pid}: stop that process, or rename this OverlayNode")]
    Running { node: String, pid: String },
    #[error("{path}: {what}: {error}")]
    Io { path: PathBuf, what: &'static str, error: io::Error },
}

fn io_error(path: &Path, what: &'static str) -> impl FnOnce(io::Error) -> RuntimeDirError {
    let path = path.to_owned();
    move |error| RuntimeDirError::Io { path, what, error }
}

/// The runtime directory of user `uid`: `$XDG_RUNTIME_DIR/overlay` if that is in memory, otherwise
/// `/dev/shm/overlay-UID`. `overlay-daemon` looks for sockets in the same directory. [`ROOT_VARIABLE`] overrides both.
pub(super) fn root(uid: u32) -> Result<PathBuf, RuntimeDirError> {
    let named = std::env::var_os(ROOT_VARIABLE).map(PathBuf::from);
    match named.filter(|root| root.is_absolute() && is_memory_backed(root)) {
        Some(root) => Ok(root),
        None => root_in(std::env::var_os("XDG_RUNTIME_DIR").as_deref(), uid, is_memory_backed),
    }
}

fn root_in(xdg: Option<&OsStr>, uid: u32, in_memory: impl Fn(&Path) -> bool) -> Result<PathBuf, RuntimeDirError> {
    let xdg = xdg.filter(|x| !x.is_empty()).map(Path::new);
    if let Some(directory) = xdg.filter(|directory| directory.is_absolute() && in_memory(directory)) {
        return Ok(directory.join("overlay"));
    }
    if in_memory(Path::new(SHARED_MEMORY)) {
        return Ok(Path::new(SHARED_MEMORY).join(format!("overlay-{uid}")));
    }
    Err(RuntimeDirError::NotInMemory {
        xdg: xdg.map_or_else(|| "not set".to_owned(), |x| format!("{}, which is not on a tmpfs", x.display())),
    })
}

fn is_memory_backed(path: &Path) -> bool {
    // The type of `f_type` depends on the architecture. Its lower 32 bits are the value.
    statfs(path).is_ok_and(|s| MEMORY_BACKED.contains(&((s.f_type as u64) & 0xffff_ffff)))
}

/// The directory in which a daemon's files are.
pub(super) fn daemon_dir(root: &Path, namespace: &str, pod: &str) -> PathBuf {
    root.join(format!("{namespace}.{pod}"))
}

/// The file with an OverlayNode's token root, while a run has it.
pub(super) fn token_root_path(root: &Path, namespace: &str, name: &str) -> PathBuf {
    root.join(format!("{namespace}.{name}{TOKEN_ROOT_SUFFIX}"))
}

/// The files and locks of one run. Dropping it removes them.
#[derive(Debug)]
pub(super) struct RuntimeDir {
    root: PathBuf,
    locks: Vec<(PathBuf, File)>,
    directories: Vec<PathBuf>,
    files: BTreeSet<PathBuf>,
}

impl RuntimeDir {
    /// Locks the OverlayNodes, and removes what killed runs left behind.
    ///
    /// # Errors
    /// Other users can access the directory, or another run has one of the OverlayNodes.
    pub(super) fn acquire(root: &Path, nodes: &[OverlayNode], uid: u32) -> Result<Self, RuntimeDirError> {
        // Declared before the root's lock, so dropped after it: dropping `dir` locks the root again.
        let mut dir =
            Self { root: root.to_owned(), locks: Vec::new(), directories: Vec::new(), files: BTreeSet::new() };
        let _root_lock = lock_root(root, uid)?;
        remove_abandoned(root)?;
        dir.lock_nodes(nodes)?;
        Ok(dir)
    }

    /// Like [`Self::acquire`], but takes a numbered directory beside `root` if another run has one of the OverlayNodes.
    pub(super) fn acquire_any(root: &Path, nodes: &[OverlayNode], uid: u32) -> Result<Self, RuntimeDirError> {
        let mut acquired = Self::acquire(root, nodes, uid);
        for numbered in numbered_roots(root) {
            let Err(RuntimeDirError::Running { .. }) = acquired else { break };
            acquired = Self::acquire(&numbered, nodes, uid);
        }
        acquired
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Locks those of the OverlayNodes that this run does not have yet.
    pub(super) fn lock(&mut self, nodes: &[OverlayNode]) -> Result<(), RuntimeDirError> {
        let _root_lock = lock_existing(&self.root)?;
        remove_abandoned(&self.root)?;
        self.lock_nodes(nodes)
    }

    fn lock_nodes(&mut self, nodes: &[OverlayNode]) -> Result<(), RuntimeDirError> {
        for node in nodes {
            let namespace = names::namespace(node);
            let name = names::name(node);
            let path = self.root.join(format!("{namespace}.{name}.lock"));
            if self.locks.iter().any(|(locked, _)| *locked == path) {
                continue;
            }
            match try_lock(&path).map_err(io_error(&path, "cannot be locked"))? {
                Some(mut file) => {
                    write!(file, "{}", std::process::id()).map_err(io_error(&path, "cannot be written"))?;
                    self.locks.push((path, file));
                }
                None => {
                    let pid = fs::read_to_string(&path).unwrap_or_default();
                    return Err(RuntimeDirError::Running { node: format!("{namespace}/{name}"), pid });
                }
            }
        }
        Ok(())
    }

    /// Creates a directory that only this user can access.
    pub(super) fn create(&mut self, directory: &Path) -> Result<(), RuntimeDirError> {
        DirBuilder::new().mode(0o700).create(directory).map_err(io_error(directory, "cannot be created"))?;
        self.directories.push(directory.to_owned());
        Ok(())
    }

    /// Writes an OverlayNode's token root.
    pub(super) fn write_token_root(&mut self, namespace: &str, name: &str, key: &str) -> Result<(), RuntimeDirError> {
        let path = token_root_path(&self.root, namespace, name);
        replace_private(&path, key)?;
        self.remove_at_end(&path);
        Ok(())
    }

    pub(super) fn remove_at_end(&mut self, file: &Path) {
        self.files.insert(file.to_owned());
    }

    /// Removes the files of a program that has ended for good.
    pub(super) fn remove_directory(&mut self, directory: &Path) -> Result<(), RuntimeDirError> {
        self.directories.retain(|own| !own.starts_with(directory));
        remove_with_storage(directory)
    }

    /// Removes the files of this run, and the whole directory if no other run uses it.
    ///
    /// # Errors
    /// A file cannot be removed. The remaining ones stay too.
    pub(super) fn remove(&mut self) -> Result<(), RuntimeDirError> {
        if self.locks.is_empty() && self.directories.is_empty() {
            return Ok(());
        }
        let _root_lock = lock_existing(&self.root)?;
        // In reverse order, because a directory can contain a later one.
        while let Some(directory) = self.directories.pop() {
            remove_with_storage(&directory)?;
        }
        while let Some(file) = self.files.pop_first() {
            remove_if_present(&file)?;
        }
        for (path, lock) in self.locks.drain(..) {
            fs::remove_file(&path).map_err(io_error(&path, "cannot be removed"))?;
            drop(lock);
        }
        remove_if_unused(&self.root)
    }
}

impl Drop for RuntimeDir {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            print_line(format_args!("error: cannot remove the runtime directory: {error}"));
        }
    }
}

fn numbered_roots(root: &Path) -> impl Iterator<Item = PathBuf> {
    (2..=MAX_RUNS).map(|number| OsString::from_iter([root.as_os_str(), format!("-{number}").as_ref()]).into())
}

/// Removes what killed runs have left in the numbered directories beside `root`, which no later run may need.
pub(super) fn clean_numbered_roots(root: &Path, uid: u32) {
    for numbered in numbered_roots(root).filter(|numbered| numbered.exists()) {
        // A run that needs this directory reports what is wrong with it.
        let _ = lock_root(&numbered, uid).and_then(|_lock| {
            remove_abandoned(&numbered)?;
            remove_if_unused(&numbered)
        });
    }
}

/// Removes a root that has nothing but its lock, which the caller holds.
fn remove_if_unused(root: &Path) -> Result<(), RuntimeDirError> {
    let mut entries = fs::read_dir(root).map_err(io_error(root, "cannot be read"))?.flatten();
    if entries.any(|entry| entry.file_name() != ROOT_LOCK) {
        return Ok(());
    }
    let lock = root.join(ROOT_LOCK);
    fs::remove_file(&lock).map_err(io_error(&lock, "cannot be removed"))?;
    match fs::remove_dir(root) {
        // Another run has just begun to use it.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed.map_err(io_error(root, "cannot be removed")),
    }
}

/// Gives a daemon a directory for objects on a disk, in `TMPDIR` or `/var/tmp`, and a symlink to it in its own.
pub(super) fn create_storage(directory: &Path) -> Result<(), RuntimeDirError> {
    if directory.join(LOCAL_STORAGE).is_symlink() {
        return Ok(());
    }
    let parent = PathBuf::from(std::env::var_os("TMPDIR").filter(|path| !path.is_empty()).unwrap_or("/var/tmp".into()));
    let create = || {
        let storage = tempfile::TempDir::with_prefix_in("overlay-objects-", &parent)?;
        std::os::unix::fs::symlink(storage.path(), directory.join(LOCAL_STORAGE)).map(|()| drop(storage.keep()))
    };
    create().map_err(io_error(&parent, "cannot hold spec.storage, so set TMPDIR to another directory"))
}

fn remove_with_storage(directory: &Path) -> Result<(), RuntimeDirError> {
    let storage = fs::read_link(directory.join(LOCAL_STORAGE)).ok().filter(|storage| storage.exists());
    let remove = |path: &Path| fs::remove_dir_all(path).map_err(io_error(path, "cannot be removed"));
    storage.as_deref().into_iter().chain([directory]).try_for_each(remove)
}

/// Creates the root if it is missing, checks that only this user can access it, and locks it.
fn lock_root(root: &Path, uid: u32) -> Result<File, RuntimeDirError> {
    loop {
        match DirBuilder::new().mode(0o700).create(root) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(io_error(root, "cannot be created")(error));
            }
            _ => {}
        }
        let private = |what: String| RuntimeDirError::NotPrivate { path: root.to_owned(), what };
        match fs::symlink_metadata(root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(io_error(root, "cannot be read")(error)),
            Ok(m) if !m.is_dir() => return Err(private("it is not a directory".to_owned())),
            Ok(m) if m.uid() != uid => return Err(private(format!("it belongs to user {}", m.uid()))),
            Ok(m) if m.mode() & 0o077 != 0 => {
                return Err(private(format!("its mode is {:04o}, not 0700", m.mode() & 0o7777)));
            }
            Ok(_) => {}
        }
        match lock_existing(root) {
            Err(RuntimeDirError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
    }
}

/// Waits for the root's lock. Fails with `NotFound` if another run removed the root meanwhile.
fn lock_existing(root: &Path) -> Result<File, RuntimeDirError> {
    let path = root.join(ROOT_LOCK);
    let file = open_lock(&path).map_err(io_error(&path, "cannot be opened"))?;
    loop {
        match flock(&file, FlockOperation::LockExclusive) {
            Err(Errno::INTR) => {}
            other => break other.map_err(|e| io_error(&path, "cannot be locked")(e.into()))?,
        }
    }
    let locked = file.metadata().map_err(io_error(&path, "cannot be read"))?.ino();
    let current = fs::metadata(&path).map_err(io_error(&path, "cannot be read"))?.ino();
    if locked == current { Ok(file) } else { Err(io_error(&path, "was replaced")(io::ErrorKind::NotFound.into())) }
}

fn open_lock(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// `None` if another process has locked the file.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let file = open_lock(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Removes the files of runs that were killed.
fn remove_abandoned(root: &Path) -> Result<(), RuntimeDirError> {
    let unreadable = |error| io_error(root, "cannot be read")(error);
    let entries: Vec<_> = fs::read_dir(root).map_err(unreadable)?.collect::<Result<_, _>>().map_err(unreadable)?;
    let names: Vec<String> = entries.iter().filter_map(|e| e.file_name().into_string().ok()).collect();
    for node in names.iter().filter_map(|name| name.strip_suffix(".lock")) {
        let lock = root.join(format!("{node}.lock"));
        let Some(_lock) = try_lock(&lock).map_err(io_error(&lock, "cannot be locked"))? else { continue };
        for directory in names.iter().filter(|name| is_daemon_of(name, node)) {
            remove_with_storage(&root.join(directory))?;
        }
        remove_if_present(&root.join(format!("{node}{TOKEN_ROOT_SUFFIX}")))?;
        fs::remove_file(&lock).map_err(io_error(&lock, "cannot be removed"))?;
    }
    Ok(())
}

/// Whether a directory's name is `NODE-ORDINAL`, `NODE-sidecar` or `NODE-sidecar.APPLICATION`.
fn is_daemon_of(directory: &str, node: &str) -> bool {
    let suffix = directory.strip_prefix(node).and_then(|rest| rest.strip_prefix('-')).unwrap_or_default();
    suffix.split('.').next() == Some(names::SIDECAR_CLIENT)
        || (!suffix.is_empty() && suffix.bytes().all(|b| b.is_ascii_digit()))
}

pub(super) fn remove_if_present(file: &Path) -> Result<(), RuntimeDirError> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(file, "cannot be removed")(error)),
        _ => Ok(()),
    }
}

/// Writes a file that only this user can read. Readers find either the old or the new text.
pub(super) fn replace_private(path: &Path, text: &str) -> Result<(), RuntimeDirError> {
    replace(path, text, 0o600)
}

/// The same for a file that everybody with access to its folder can read.
pub(super) fn replace_shared(path: &Path, text: &str) -> Result<(), RuntimeDirError> {
    replace(path, text, 0o644)
}

fn replace(path: &Path, text: &str, mode: u32) -> Result<(), RuntimeDirError> {
    let next = PathBuf::from(OsString::from_iter([path.as_os_str(), ".next".as_ref()]));
    remove_if_present(&next)?;
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&next)?;
        file.write_all(text.as_bytes())?;
        file.set_permissions(Permissions::from_mode(mode))?;
        fs::rename(&next, path).inspect_err(|_| drop(fs::remove_file(&next)))
    };
    write().map_err(io_error(path, "cannot be written"))
}

#[cfg(test)]
mod tests;
