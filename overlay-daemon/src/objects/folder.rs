//! The folder of `[storage]`: for each object the files `N.object` and `N.manifest`. Other files are left alone.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use overlay_core::objects::Disk;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

const BYTES: &str = "object";
const MANIFEST: &str = "manifest";
/// A manifest that is being written.
const NEW_MANIFEST: &str = "manifest-new";

#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    /// Keeps other daemons out.
    _lock: File,
}

impl Folder {
    /// Creates or opens it, and removes what was unfinished. Also returns the manifests, with their numbers.
    pub(super) fn open(path: &Path) -> io::Result<(Self, Vec<(u64, PathBuf)>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let lock = create(&path.join("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another daemon uses this folder: give each its own"),
            TryLockError::Error(error) => error,
        })?;
        let mut manifests = Vec::new();
        for entry in fs::read_dir(path)? {
            let file = entry?.path();
            let Some(number) = file.file_stem().and_then(|stem| stem.to_str()?.parse().ok()) else { continue };
            match file.extension().and_then(|extension| extension.to_str()) {
                Some(MANIFEST) => manifests.push((number, file)),
                Some(BYTES) if file.with_extension(MANIFEST).try_exists()? => {}
                Some(BYTES | NEW_MANIFEST) => fs::remove_file(file)?,
                _ => {}
            }
        }
        manifests.sort();
        Ok((Self { path: path.to_owned(), _lock: lock }, manifests))
    }

    fn file(&self, number: u64, extension: &str) -> PathBuf {
        self.path.join(format!("{number}.{extension}"))
    }
}

fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

impl Disk for Folder {
    fn allocate(&mut self, file: u64, offsets: Range<u64>) -> io::Result<()> {
        let file = create(&self.file(file, BYTES))?;
        if offsets.is_empty() {
            return Ok(());
        }
        match fallocate(file, FallocateFlags::empty(), offsets.start, offsets.end - offsets.start) {
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()), // a write says it then, if the disk is full
            Err(error) => Err(error.into()),
        }
    }

    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        File::options().write(true).open(self.file(file, BYTES))?.write_all_at(bytes, offset)
    }

    fn read(&mut self, file: u64, offsets: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; usize::try_from(offsets.end - offsets.start).map_err(io::Error::other)?];
        let opened = File::open(self.file(file, BYTES)).map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => io::ErrorKind::WouldBlock.into(),
            _ => error,
        });
        opened?.read_exact_at(&mut bytes, offsets.start)?;
        Ok(bytes.into())
    }

    fn save(&mut self, file: u64, manifest: &[u8]) -> io::Result<()> {
        let new = self.file(file, NEW_MANIFEST);
        let mut written = create(&new)?;
        written.set_len(0)?;
        written.write_all(manifest)?;
        fs::rename(new, self.file(file, MANIFEST))
    }

    fn remove(&mut self, file: u64) {
        for path in [MANIFEST, NEW_MANIFEST, BYTES].map(|extension| self.file(file, extension)) {
            if let Some(error) = fs::remove_file(&path).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                tracing::warn!(file = %path.display(), %error, "storage.path: cannot remove a file");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unfinished_files_are_removed_and_only_one_daemon_gets_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let names = ["1.object", "1.manifest", "1.manifest-new", "2.object", "notes.object", "3.txt"];
        names.iter().for_each(|name| fs::write(folder.path().join(name), "x").unwrap());
        let (_open, manifests) = Folder::open(folder.path()).unwrap();
        assert_eq!(manifests, [(1, folder.path().join("1.manifest"))]);
        assert_eq!(names.map(|name| folder.path().join(name).exists()), [true, true, false, false, true, true]);
        assert!(Folder::open(folder.path()).unwrap_err().to_string().contains("another daemon"));
    }
}
