//! The file operations of a follower. They set modes explicitly, so the umask has no effect.
//!
//! A follower must survive a crash or a full volume between any two operations. To test that, each change of the disk
//! first calls [`fault_point`], where the simulator injects these faults. Outside tests, `fault_point` does nothing.
//!
//! The *trash* is a folder for old files that the follower will delete later, or may not delete.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, accessat, utimensat};
use rustix::io::Errno;
use walkdir::WalkDir;

use crate::content::Mode;

#[cfg(test)]
pub(crate) mod faults;
#[cfg(test)]
use faults::fault_point;

/// The setgid bit. New files in a folder with this bit get the folder's group.
pub(super) const SET_GROUP_ID: u32 = 0o2000;

/// Whether a change of the disk needs free space. On a simulated full volume, only those that need it fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Space {
    Needed,
    NotNeeded,
}

#[cfg(not(test))]
fn fault_point(_: Space) -> io::Result<()> {
    Ok(())
}

/// Creates a file that does not exist yet, for this user alone. It never follows a symlink.
pub(super) fn create_private_file(path: &Path) -> io::Result<File> {
    fault_point(Space::Needed)?;
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Like [`create_private_file`], but anybody may read the file: `mode` stands for 0644 or 0755.
pub(crate) fn create_file(path: &Path, mode: Mode) -> io::Result<File> {
    let file = create_private_file(path)?;
    file.set_permissions(Permissions::from_mode(mode.bits()))?;
    Ok(file)
}

/// Overwrites the start of a file in place. The follower saves its state this way, in a file that is padded to a
/// minimum size, so that saving also works on a full volume.
pub(super) fn overwrite(file: &File, bytes: &[u8]) -> io::Result<()> {
    fault_point(Space::NotNeeded)?;
    file.write_all_at(bytes, 0)
}

pub(super) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fault_point(Space::NotNeeded)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

pub(super) fn symlink(target: &Path, path: &Path) -> io::Result<()> {
    fault_point(Space::Needed)?;
    std::os::unix::fs::symlink(target, path)
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fault_point(Space::NotNeeded)?;
    fs::rename(from, to)
}

/// Creates a folder, and keeps the setgid bit that the folder inherits from its parent. In a pod with `fsGroup`, that
/// bit gives new files the group of the volume.
fn create_folder(path: &Path, mode: u32) -> io::Result<()> {
    fault_point(Space::Needed)?;
    DirBuilder::new().mode(mode).create(path)?;
    // The umask may have removed bits from `mode`.
    set_mode(path, mode | fs::metadata(path)?.mode() & SET_GROUP_ID)
}

/// Creates a folder and its missing ancestors, with mode 0755.
pub(super) fn create_folders(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.is_dir()).collect();
    for folder in missing.iter().rev() {
        match create_folder(folder, Mode::Executable.bits()) {
            // Another follower has just created it.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => {}
            created => created?,
        }
    }
    Ok(())
}

/// Finds or creates a folder that this user owns, for the follower's state or for files that it prepares. `mode`
/// applies only to a new folder.
///
/// If something else is at `path`, such as a symlink or another user's folder, the folder is `PATH-UID`, with this
/// user's id. Fails if that is taken too.
pub(super) fn own_folder(path: &Path, mode: u32) -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let mut numbered = path.as_os_str().to_owned();
    numbered.push(format!("-{user}"));
    for folder in [path.to_owned(), numbered.into()] {
        match fs::symlink_metadata(&folder) {
            Ok(found) if found.is_dir() && is_own(&folder, found.uid(), user) => return Ok(folder),
            Ok(_) => {}
            Err(_) => return create_folder(&folder, mode).map(|()| folder),
        }
    }
    Err(io::Error::other(format!("{} belongs to another user: remove it, or add --state-dir", path.display())))
}

/// Whether a folder belongs to this user. Some network file systems map all users to one owner, so the folder also
/// counts if a file that we create there gets the folder's owner.
fn is_own(folder: &Path, owner: u32, user: u32) -> bool {
    if owner == user {
        return true;
    }
    let probe = folder.join(format!("probe-{:08x}", fastrand::u32(..)));
    let Ok(file) = create_private_file(&probe) else { return false };
    let gets_owner = file.metadata().is_ok_and(|file| file.uid() == owner);
    let _ = fs::remove_file(probe);
    gets_owner
}

/// Copies a file with its mode, and with its owner and group as far as this process may.
pub(super) fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    let metadata = source.metadata()?;
    let mut copy = create_private_file(to)?;
    io::copy(&mut source, &mut copy)?;
    // Group and owner are set separately, because an unprivileged process may be able to change only the group. The
    // owner comes last: a process may no longer be allowed to set the mode of a file that it has given away.
    let _ = fchown(&copy, None, Some(metadata.gid()));
    copy.set_permissions(metadata.permissions())?;
    let _ = fchown(&copy, Some(metadata.uid()), None);
    Ok(())
}

/// Moves a file or a folder. Across volumes, it makes a copy and leaves `from` in place.
pub(super) fn move_tree(from: &Path, to: &Path) -> io::Result<()> {
    match rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    if from.is_symlink() {
        return symlink(&fs::read_link(from)?, to);
    }
    if !from.is_dir() {
        return copy_file(from, to);
    }
    create_folders(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        move_tree(&from.join(&name), &to.join(name))?;
    }
    Ok(())
}

/// Removes a file, a symlink or a folder, if it exists. If permissions protect part of a folder, the rest is still
/// removed.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    fault_point(Space::NotNeeded)?;
    if !metadata.is_dir() {
        return fs::remove_file(path);
    }
    let Err(error) = fs::remove_dir_all(path) else { return Ok(()) };
    // `remove_dir_all` stops at its first error, so try each remaining entry. The caller still gets the error.
    if error.kind() == io::ErrorKind::PermissionDenied {
        for entry in WalkDir::new(path).contents_first(true).into_iter().flatten() {
            let _is_foreign = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir(entry.path()));
        }
    }
    Err(error)
}

pub(super) fn move_to_trash(path: &Path, trash: &Path) -> io::Result<()> {
    create_folders(trash)?;
    rename(path, &trash.join(format!("{:016x}", fastrand::u64(..))))
}

/// Removes `path`, or else moves it to the trash. Another user's files, such as a `__pycache__`, can prevent a removal.
pub(super) fn remove_or_move(path: &Path, trash: &Path) -> io::Result<()> {
    remove(path).or_else(|error| move_to_trash(path, trash).map_err(|_| error))
}

/// Sets a file's time to now, if permitted. Some programs ignore a file that is older than the last file they have
/// read. The kernel chooses the time, as for every other file.
pub(super) fn touch(path: &Path) {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let _ = utimensat(CWD, path, &Timestamps { last_access: now, last_modification: now }, AtFlags::empty());
}

/// Whether `path` still leads to this open file.
pub(super) fn is_at(file: &File, path: &Path) -> bool {
    let identity = |file: fs::Metadata| (file.dev(), file.ino());
    fs::metadata(path).is_ok_and(|found| file.metadata().is_ok_and(|open| identity(open) == identity(found)))
}

/// Whether files can be renamed from one folder to the other.
///
/// Comparing devices is not enough, since a rename also fails between two mounts of one device. Linux compares the
/// mounts before it looks for the file, so renaming an absent file gives the answer without changing anything.
pub(super) fn is_same_mount(first: &Path, second: &Path) -> bool {
    let absent = format!("..absent-{:016x}", fastrand::u64(..));
    let renamed = fs::rename(first.join(&absent), second.join(&absent));
    let device = |folder| fs::metadata(folder).map(|folder| folder.dev()).ok();
    device(first) == device(second) && renamed.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// An exclusive file lock, which keeps other followers off a path until it is dropped.
#[derive(Debug)]
pub(super) struct Lock(File);

impl Lock {
    pub(super) fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for Lock {
    /// Closing the file is not enough: a command that another thread is just starting has a copy of the descriptor.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Locks `file` without waiting. Fails only if another follower has the lock.
pub(super) fn lock(file: File) -> io::Result<Lock> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::new(io::ErrorKind::ResourceBusy, "another follower keeps this path: stop that one first"))
        }
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Lock(file)),
    }
}

/// Fails if this process may not write into a folder, so that such a mistake shows at the start.
pub(super) fn require_writable(folder: &Path) -> io::Result<()> {
    match accessat(CWD, folder, Access::WRITE_OK, AtFlags::EACCESS) {
        Err(error @ (Errno::ACCESS | Errno::ROFS)) => Err(error.into()),
        // Some sandboxes forbid this system call.
        _ => Ok(()),
    }
}

/// Fails if the volume of `folder` clearly lacks space, so that a hopeless download does not fill a shared volume.
pub(super) fn require_space(folder: &Path, bytes: u64) -> io::Result<()> {
    /// `bytes` is the size of the value. A folder travels as an archive, which is a little larger than its files.
    const TOLERANCE_BYTES: u64 = 64 << 10;
    let Ok(volume) = rustix::fs::statvfs(folder) else { return Ok(()) };
    let free = volume.f_bavail.saturating_mul(volume.f_frsize);
    // A file system that reports no size, such as ramfs, says nothing about its free space.
    if volume.f_blocks == 0 || free.saturating_add(TOLERANCE_BYTES) >= bytes {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, format!("the volume has no room for {} KiB more", bytes >> 10)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_prolong_a_lock() {
        let folder = tempfile::tempdir().unwrap();
        let take = || lock(File::open(folder.path()).unwrap());
        let first = take().unwrap();
        let _inherited = first.file().try_clone().unwrap();
        assert!(take().is_err());
        drop(first);
        assert!(take().is_ok());
    }
}
