//! The file operations that both layouts need. What they create can be read by anybody, whatever the umask is.

use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use crate::content::Mode;

/// Creates a file that does not exist yet. It never follows a link.
pub(super) fn create_file(path: &Path, mode: Mode) -> io::Result<File> {
    let file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(mode.bits()))?;
    Ok(file)
}

pub(super) fn set_mode(path: &Path, mode: Mode) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode.bits()))
}

/// Creates a folder and those above it.
pub(super) fn create_folders(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.is_dir()).collect();
    for folder in missing.iter().rev() {
        match fs::create_dir(folder) {
            // Another follower has just created it.
            Err(_) if folder.is_dir() => {}
            created => created.and_then(|()| set_mode(folder, Mode::Executable))?,
        }
    }
    Ok(())
}

/// Removes a file, a link or a folder, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Gives a file the present time. Some programs ignore a file that is older than the one that they have read.
pub(super) fn touch(path: &Path) -> io::Result<()> {
    File::open(path)?.set_modified(SystemTime::now())
}

/// Keeps other followers away for as long as the file is open.
pub(super) fn lock(file: File) -> io::Result<File> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::new(io::ErrorKind::ResourceBusy, "another follower keeps this path: stop that one first"))
        }
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

/// Fails if this process may not write into a folder, so that such a mistake shows at the start.
pub(super) fn require_writable(folder: &Path) -> io::Result<()> {
    match accessat(CWD, folder, Access::WRITE_OK, AtFlags::EACCESS) {
        Err(error @ (Errno::ACCESS | Errno::ROFS)) => Err(error.into()),
        // Some sandboxes forbid the question.
        _ => Ok(()),
    }
}

/// Fails if the volume of `folder` clearly lacks room, so that a hopeless download does not fill it for everybody else.
pub(super) fn require_space(folder: &Path, bytes: u64) -> io::Result<()> {
    /// An archive is a little larger than its files.
    const TOLERANCE_BYTES: u64 = 64 << 10;
    let Ok(volume) = rustix::fs::statvfs(folder) else { return Ok(()) };
    let free = volume.f_bavail.saturating_mul(volume.f_frsize);
    if volume.f_blocks == 0 || free.saturating_add(TOLERANCE_BYTES) >= bytes {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, format!("the volume has no room for {} KiB more", bytes >> 10)))
}
