//! Writes a file as `cp` would, but so that it changes only once all its bytes are there.
//!
//! The bytes go into a file without a name, so a process that is killed leaves nothing behind.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, OFlags, linkat};
use tempfile::Builder;

const PREFIX: &str = ".overlay-";
/// As many symbolic links as Linux follows.
const MAX_LINKS: usize = 40;

/// Who may read a file that is new. One that exists keeps its permissions.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    /// Everybody whom the umask allows.
    Default,
    Owner,
}

impl Readers {
    /// The permissions, before the umask.
    fn mode(self) -> u32 {
        match self {
            Self::Default => 0o666,
            Self::Owner => 0o600,
        }
    }
}

pub(super) struct OutputFile {
    /// Where symbolic links lead.
    path: PathBuf,
    existing: Option<Metadata>,
    new_mode: u32,
    unnamed: File,
}

impl OutputFile {
    pub(super) fn create(path: &Path, readers: Readers) -> io::Result<Self> {
        let mut path = std::path::absolute(path)?;
        for _ in 0..MAX_LINKS {
            let Ok(target) = fs::read_link(&path) else { break };
            path = folder(&path).join(target);
        }
        let existing = match File::options().write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => Some(file?.metadata()?),
        };
        let new_mode = readers.mode();
        let flags = OFlags::TMPFILE.bits().cast_signed();
        let linkable = File::options().read(true).write(true).mode(new_mode).custom_flags(flags).open(folder(&path));
        // Not every file system has such files, and a file may be writable in a folder that is not.
        let unnamed = linkable.or_else(|_| tempfile::tempfile_in(folder(&path)));
        let unnamed = unnamed.or_else(|error| if existing.is_some() { tempfile::tempfile() } else { Err(error) })?;
        Ok(Self { path, existing, new_mode, unnamed })
    }

    pub(super) fn file(&self) -> &File {
        &self.unnamed
    }

    /// Replaces the file in one step. It is overwritten instead if it has other hard links, is a mount point, or if its
    /// owner cannot be kept.
    pub(super) fn finish(self) -> io::Result<()> {
        match &self.existing {
            Some(existing) if existing.nlink() > 1 || self.replace().is_err() => {
                self.copy_to(&File::create(&self.path)?)
            }
            Some(_) => Ok(()),
            None => self.replace(),
        }
    }

    fn replace(&self) -> io::Result<()> {
        let folder = folder(&self.path);
        let mut builder = Builder::new();
        self.take_attributes(&self.unnamed)?;
        self.unnamed.sync_data()?;
        let own = format!("/proc/self/fd/{}", self.unnamed.as_raw_fd());
        let link = |name: &Path| Ok(linkat(CWD, &own, CWD, name, AtFlags::SYMLINK_FOLLOW)?);
        if let Ok(named) = builder.prefix(PREFIX).make_in(folder, link) {
            return Ok(named.into_temp_path().persist(&self.path)?);
        }
        let named = builder.permissions(Permissions::from_mode(self.new_mode)).tempfile_in(folder)?;
        self.take_attributes(named.as_file())?;
        self.copy_to(named.as_file())?;
        Ok(named.into_temp_path().persist(&self.path)?)
    }

    fn take_attributes(&self, file: &File) -> io::Result<()> {
        let Some(existing) = &self.existing else { return Ok(()) };
        fchown(file, Some(existing.uid()), Some(existing.gid()))?;
        file.set_permissions(existing.permissions())
    }

    fn copy_to(&self, mut file: &File) -> io::Result<()> {
        (&self.unnamed).rewind()?;
        io::copy(&mut &self.unnamed, &mut file)?;
        file.sync_data()
    }
}

fn folder(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_folder_ends_as_after_cp_and_shows_nothing_before() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for name in ["shared", "linked"] {
            fs::write(path(name), "the old bytes").unwrap();
        }
        fs::set_permissions(path("shared"), Permissions::from_mode(0o666)).unwrap();
        fs::hard_link(path("linked"), path("other name")).unwrap();
        symlink("target", path("dangling")).unwrap();
        let count = || fs::read_dir(folder.path()).unwrap().count();
        for (written, read) in [("shared", "shared"), ("linked", "other name"), ("dangling", "target"), ("new", "new")]
        {
            let before = count();
            let output = OutputFile::create(&path(written), Readers::Default).unwrap();
            output.file().write_all(b"new").unwrap();
            assert_eq!(count(), before, "a kill would leave something");
            output.finish().unwrap();
            assert_eq!(fs::read_to_string(path(read)).unwrap(), "new");
        }
        assert_eq!((fs::metadata(path("shared")).unwrap().mode() & 0o777, count()), (0o666, 6));
        assert!(path("dangling").is_symlink() && OutputFile::create(&path("no/folder"), Readers::Default).is_err());
    }
}
