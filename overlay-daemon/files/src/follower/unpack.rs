//! Writes a file or an archive from a stream to the disk.
//!
//! Anybody who may write the key chooses the archive. So only files and folders are created, never links. Each name is
//! relative and has no `..`, and the folder is new, so nothing is written outside it.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};

use tar::{Archive, EntryType};

use super::disk;
use super::failure::Failure;
use super::options::Limits;
use crate::content::Mode;

/// The most bytes between two files. The library holds a long name or an extended header in memory.
const MAX_HEADER_BYTES: u64 = 64 << 10;
/// The most bytes of a path in an archive, which also bounds its depth.
const MAX_PATH_BYTES: usize = 1_024;
const BUFFER_BYTES: usize = 256 << 10;

pub(super) fn too_large(limits: Limits) -> Failure {
    Failure::Refused(format!("it has more than {} bytes: raise maxSize or --max-size", limits.bytes))
}

fn invalid(cause: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("the archive is not valid: {cause}"))
}

/// Writes one file, and returns its size.
pub(super) fn write_file(content: impl Read, path: &Path, mode: Mode) -> Result<u64, Failure> {
    copy(content, disk::create_file(path, mode)?, &mut vec![0; BUFFER_BYTES])
}

/// Unlike `io::copy`, this tells a bad source from a bad volume.
fn copy(mut content: impl Read, mut file: impl Write, buffer: &mut [u8]) -> Result<u64, Failure> {
    let mut size = 0;
    loop {
        let count = content.read(buffer).map_err(invalid)?;
        if count == 0 {
            return Ok(size);
        }
        file.write_all(&buffer[..count])?;
        size += count as u64;
    }
}

/// Unpacks an archive into an empty folder, and returns the bytes of its files.
pub(super) fn unpack(content: impl Read, folder: &Path, limits: Limits) -> Result<u64, Failure> {
    let budget = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Budgeted { content, budget: &budget });
    let mut writer = TreeWriter { folder, limits, bytes: 0, files: 0, buffer: vec![0; BUFFER_BYTES] };
    for entry in archive.entries().map_err(invalid)? {
        let entry = entry.map_err(invalid)?;
        let name = entry.path().map_err(invalid)?.into_owned();
        match entry.header().entry_type() {
            EntryType::Regular => {
                let mode = Mode::of_bits(entry.header().mode().map_err(invalid)?);
                let size = entry.size();
                budget.set(size);
                writer.add_file(&name, mode, size, entry)?;
            }
            EntryType::Directory => writer.add_folder(&name)?,
            // `git archive` begins with one.
            EntryType::XGlobalHeader => {}
            _ => return Err(invalid(format_args!("{name:?} is neither a file nor a folder"))),
        }
        budget.set(MAX_HEADER_BYTES);
    }
    Ok(writer.bytes)
}

struct TreeWriter<'a> {
    folder: &'a Path,
    limits: Limits,
    bytes: u64,
    files: u64,
    buffer: Vec<u8>,
}

impl TreeWriter<'_> {
    fn resolve(&self, name: &Path) -> Result<PathBuf, Failure> {
        if name.as_os_str().len() > MAX_PATH_BYTES {
            return Err(invalid(format_args!("a name has more than {MAX_PATH_BYTES} bytes")));
        }
        let mut path = self.folder.to_owned();
        for component in name.components() {
            match component {
                Component::CurDir => {}
                Component::Normal(part) if !part.as_encoded_bytes().starts_with(b"..") => path.push(part),
                _ => return Err(invalid(format_args!("{name:?} is absolute, or has a part that begins with '..'"))),
            }
        }
        Ok(path)
    }

    fn count_file(&mut self) -> Result<(), Failure> {
        self.files += 1;
        if self.files > self.limits.files {
            let most = self.limits.files;
            return Err(Failure::Refused(format!("it has more than {most} files and folders: raise --max-files")));
        }
        Ok(())
    }

    fn create_folders(&mut self, path: &Path, name: &Path) -> Result<(), Failure> {
        if path == self.folder || path.is_dir() {
            return Ok(());
        }
        for _ in path.ancestors().take_while(|folder| !folder.is_dir()) {
            self.count_file()?;
        }
        disk::create_folders(path).map_err(|error| creation_failure(error, name))
    }

    fn add_folder(&mut self, name: &Path) -> Result<(), Failure> {
        self.create_folders(&self.resolve(name)?, name)
    }

    fn add_file(&mut self, name: &Path, mode: Mode, size: u64, content: impl Read) -> Result<(), Failure> {
        let path = self.resolve(name)?;
        self.count_file()?;
        self.bytes = self.bytes.saturating_add(size);
        if self.bytes > self.limits.bytes {
            return Err(too_large(self.limits));
        }
        self.create_folders(path.parent().unwrap_or(self.folder), name)?;
        let file = disk::create_file(&path, mode).map_err(|error| creation_failure(error, name))?;
        if copy(content, file, &mut self.buffer)? < size {
            return Err(invalid(format_args!("it ends within {name:?}")));
        }
        Ok(())
    }
}

fn creation_failure(error: io::Error, name: &Path) -> Failure {
    match error.kind() {
        io::ErrorKind::AlreadyExists => invalid(format_args!("{name:?} collides with an earlier name")),
        io::ErrorKind::InvalidFilename | io::ErrorKind::InvalidInput => invalid(format_args!("{name:?}: {error}")),
        _ => Failure::Volume(error),
    }
}

/// A reader that fails when its budget is used up.
struct Budgeted<'a, R> {
    content: R,
    budget: &'a Cell<u64>,
}

impl<R: Read> Read for Budgeted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        let rest = self.budget.get().checked_sub(count as u64);
        self.budget.set(rest.ok_or_else(|| io::Error::other("a header has more than 64 KiB"))?);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use tar::{Builder, Header};

    use super::*;

    const LIMITS: Limits = Limits { bytes: 1_000, files: 4 };

    /// Writes the names as they are, which the library would refuse.
    fn archive(entries: &[(EntryType, &str, usize)]) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        for (kind, name, size) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_size(*size as u64);
            header.set_mode(0o4700);
            header.set_link_name("..").unwrap();
            header.set_cksum();
            builder.append(&header, &vec![b'x'; *size][..]).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn no_archive_writes_outside_its_folder_or_beyond_the_limits() {
        let outer = tempfile::tempdir().unwrap();
        let absolute = outer.path().join("escaped");
        let file = |name, size| (EntryType::Regular, name, size);
        for (content, reason) in [
            (archive(&[file("../escaped", 1)]), "begins with '..'"),
            (archive(&[file("a/../../escaped", 1)]), "begins with '..'"),
            (archive(&[file(absolute.to_str().unwrap(), 1)]), "is absolute"),
            (archive(&[file("..data", 1)]), "begins with '..'"),
            (archive(&[(EntryType::Symlink, "up", 0), file("up/escaped", 1)]), "neither a file nor a folder"),
            (archive(&[(EntryType::Link, "up", 0)]), "neither a file nor a folder"),
            (archive(&[(EntryType::Fifo, "pipe", 0)]), "neither a file nor a folder"),
            (archive(&[file("a", 1), file("a", 1)]), "collides"),
            (archive(&[file("a", 1), file("a/b", 1)]), "collides"),
            (archive(&[file(".", 1)]), "collides"),
            (archive(&[file("a", 600), file("b", 401)]), "--max-size"),
            (archive(&[file("a/b/c/d/e", 0)]), "--max-files"),
            (archive(&[(EntryType::GNULongName, "long", 1 << 20), file("a", 1)]), "more than 64 KiB"),
            (archive(&[file("a", 600)])[..700].to_vec(), "ends within"),
            (vec![7; 2_000], "not valid"),
        ] {
            let folder = outer.path().join("inner");
            fs::create_dir(&folder).unwrap();
            let result = unpack(&content[..], &folder, LIMITS);
            assert!(matches!(&result, Err(Failure::Refused(text)) if text.contains(reason)), "{reason}: {result:?}");
            fs::remove_dir_all(folder).unwrap();
            assert_eq!(fs::read_dir(outer.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn an_archive_at_the_limits_gets_plain_modes_and_the_present_time() {
        let folder = tempfile::tempdir().unwrap();
        let entries =
            [(EntryType::Directory, "./", 0), (EntryType::Regular, "./a/b/c", 999), (EntryType::Regular, "d", 1)];
        assert_eq!(unpack(&archive(&entries)[..], folder.path(), LIMITS).unwrap(), 1_000);
        let metadata = fs::metadata(folder.path().join("a/b/c")).unwrap();
        assert_eq!(metadata.mode() & 0o7777, 0o755);
        assert!(metadata.mtime() > 0);
    }
}
