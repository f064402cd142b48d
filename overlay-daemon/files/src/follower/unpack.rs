//! Writes a file or an archive from a stream to the disk.
//!
//! An archive is untrusted, since anybody who may write the key chooses it. It could contain `../../etc/passwd`, or a
//! symlink that leads there. So only files and folders are created, never symlinks or hard links. Each name must be
//! relative and free of `..`, and the destination is a new folder. [`Limits`] bound the use of the disk.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};

use tar::{Archive, Entry, EntryType};

use super::disk;
use super::failure::Failure;
use crate::content::Mode;

/// The limit for the headers between two files. The `tar` crate holds a long name or an extended header in memory.
const MAX_HEADER_BYTES: u64 = 64 << 10;
/// The most bytes of a path in an archive, which also bounds its depth.
const MAX_PATH_BYTES: usize = 1_024;
/// The size of the buffer for copying. A read from a download returns at most 64 KiB, so a larger buffer would stay
/// unused.
const BUFFER_BYTES: usize = 64 << 10;

/// The size limits of one version.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The total size of the files.
    pub bytes: u64,
    /// The number of files and folders.
    pub files: u64,
}

/// The refusal of a version that exceeds `limits.bytes`.
pub(super) fn too_large(limits: Limits) -> Failure {
    Failure::Refused(format!("it has more than {} bytes: raise maxSize or --max-size", limits.bytes))
}

fn invalid(cause: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("the archive is not valid: {cause}"))
}

/// Writes one file, and returns its size. No limit is checked here.
pub(super) fn write_file(content: impl Read, path: &Path, mode: Mode) -> Result<u64, Failure> {
    copy(content, disk::create_file(path, mode)?, &mut vec![0; BUFFER_BYTES])
}

/// Like `io::copy`, but a read error refuses the version, and a write error blames the volume.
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
    // The budget is the number of bytes that the `tar` crate may still read. It keeps a huge header from filling the
    // memory, and alternates between the limit for headers and the size of the file that is being read.
    let budget = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Budgeted { content, budget: &budget, has_ended: false });
    let mut writer = TreeWriter { folder, limits, bytes: 0, files: 0, buffer: vec![0; BUFFER_BYTES] };
    for entry in archive.entries().map_err(invalid)? {
        let mut entry = entry.map_err(invalid)?;
        let name = entry.path().map_err(invalid)?.into_owned();
        if is_sparse(&mut entry).map_err(invalid)? {
            let advice = "pack it without --sparse (bsdtar: with --no-read-sparse), or use 'value sync'";
            return Err(invalid(format_args!("{:?} is a sparse file: {advice}", name.file_name().unwrap_or_default())));
        }
        match entry.header().entry_type() {
            // The oldest tar format has no type for folders, and ends their names with a slash.
            EntryType::Regular if entry.path_bytes().ends_with(b"/") => writer.add_folder(&name)?,
            EntryType::Regular => {
                let mode = Mode::of_bits(entry.header().mode().map_err(invalid)?);
                let size = entry.size();
                budget.set(size);
                writer.add_file(&name, mode, size, entry)?;
            }
            EntryType::Directory => writer.add_folder(&name)?,
            // A global header is only metadata, and creates no file. `git archive` begins with one.
            EntryType::XGlobalHeader => {}
            _ => return Err(invalid(format_args!("{name:?} is neither a file nor a folder"))),
        }
        budget.set(MAX_HEADER_BYTES);
    }
    let rest = archive.into_inner();
    // The `tar` crate stops at a block of zeros, but also accepts an input that ends between two entries. Only in the
    // second case has a read reached the end of the input.
    if rest.has_ended {
        return Err(invalid("it is empty or cut short, since it lacks the zeros that end an archive"));
    }
    require_zeros(rest.content, &mut writer.buffer)?;
    Ok(writer.bytes)
}

/// Whether an entry is a sparse file, which is refused. The GNU format has a type for such files. In the PAX formats, a
/// sparse file looks like a regular one, but its content lacks the holes and may begin with their map. Unpacking that
/// content would silently give a wrong file.
fn is_sparse(entry: &mut Entry<'_, impl Read>) -> io::Result<bool> {
    let has_sparse_type = entry.header().entry_type().is_gnu_sparse();
    let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
    Ok(has_sparse_type || records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")))
}

/// Fails unless only zeros follow the end of the archive. The files of a second, appended archive would be lost
/// silently.
fn require_zeros(mut rest: impl Read, buffer: &mut [u8]) -> Result<(), Failure> {
    loop {
        let count = rest.read(buffer).map_err(invalid)?;
        if count == 0 {
            return Ok(());
        }
        if buffer[..count].iter().any(|byte| *byte != 0) {
            return Err(invalid("it has data after its end: pack all files into one archive"));
        }
    }
}

/// Creates an archive's entries below `folder`, and counts them against the limits.
struct TreeWriter<'a> {
    folder: &'a Path,
    limits: Limits,
    bytes: u64,
    files: u64,
    buffer: Vec<u8>,
}

impl TreeWriter<'_> {
    /// The path for an entry. No part of the name may begin with `..`: such a part leads outside, or is reserved for
    /// the follower's own names, such as the symlink `..data` to the installed version.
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

    /// Counts one file or folder against the limit.
    fn count_file(&mut self) -> Result<(), Failure> {
        self.files += 1;
        if self.files > self.limits.files {
            let most = self.limits.files;
            return Err(Failure::Refused(format!("it has more than {most} files and folders: raise --max-files")));
        }
        Ok(())
    }

    /// Creates `path` and its missing parents. Each new folder counts, even if the archive has no entry for it.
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

    /// Creates a file. `size` comes from the entry's header, so the limit is checked before anything is written.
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

/// Decides whether the archive or the volume is to blame for an entry that can't be created.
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
    /// Whether a read has found the end of the content.
    has_ended: bool,
}

impl<R: Read> Read for Budgeted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        self.has_ended |= count == 0 && !buffer.is_empty();
        let rest = self.budget.get().checked_sub(count as u64);
        // Only headers can exceed the budget: the `tar` crate never reads a file beyond its size.
        self.budget.set(rest.ok_or_else(|| io::Error::other("a header has more than 64 KiB"))?);
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
