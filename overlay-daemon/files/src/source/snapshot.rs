//! The files of an input at one time. Their contents stay on the disk.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use walkdir::WalkDir;

use super::error::SyncError;
use super::exclude::Excludes;
use crate::content::Mode;

/// The most files and folders of an input.
const MAX_ITEMS: usize = 1_000_000;

/// The files of an input. Two snapshots of a path are equal if nothing has changed between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The path that was scanned, if the files are on a disk.
    root: Option<PathBuf>,
    excludes: Excludes,
    pub(super) shape: Shape,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    File(SourceFile),
    /// The items are in the order of their names.
    Folder(Vec<Item>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    Folder(PathBuf),
    File(SourceFile),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceFile {
    /// Its path within the input.
    pub(super) name: PathBuf,
    pub(super) mode: Mode,
    data: Data,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Data {
    Disk(PathBuf, Stat),
    Memory(Bytes),
}

/// What changes when a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stat {
    device: u64,
    inode: u64,
    size: u64,
    changed_seconds: i64,
    changed_nanoseconds: i64,
}

impl Stat {
    fn of(file: &Metadata) -> Self {
        Self {
            device: file.dev(),
            inode: file.ino(),
            size: file.len(),
            changed_seconds: file.ctime(),
            changed_nanoseconds: file.ctime_nsec(),
        }
    }
}

impl Snapshot {
    /// A folder of files in memory, such as the entries of a ConfigMap. It gives the same archive as these files on a disk.
    ///
    /// # Errors
    /// A name is not that of a file directly in the folder, or is given twice.
    pub fn of_files(files: impl IntoIterator<Item = (String, Bytes)>) -> Result<Self, SyncError> {
        let mut files = Vec::from_iter(files);
        files.sort();
        if let Some([(twice, _), _]) = files.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(SyncError::Invalid(format!("two files have the name {twice:?}")));
        }
        let mut items = Vec::new();
        for (name, content) in files {
            let is_plain = Path::new(&name).components().eq([Component::Normal(name.as_ref())]);
            if !is_plain || name.starts_with("..") {
                return Err(SyncError::Invalid(format!("{name:?} can't be the name of a file in a folder")));
            }
            items.push(Item::File(SourceFile { name: name.into(), mode: Mode::Plain, data: Data::Memory(content) }));
        }
        Ok(Self { root: None, excludes: Excludes::NONE, shape: Shape::Folder(items) })
    }

    /// Lists a file or a folder, following symlinks and leaving nothing out. It blocks.
    ///
    /// # Errors
    /// It is missing or cannot be read.
    pub fn scan(root: &Path) -> Result<Self, SyncError> {
        Self::scan_without(root, &Excludes::NONE)
    }

    pub(super) fn scan_without(root: &Path, excludes: &Excludes) -> Result<Self, SyncError> {
        let metadata = match fs::metadata(root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(SyncError::Missing(root.to_owned())),
            metadata => metadata.map_err(SyncError::reading(root))?,
        };
        let shape = if metadata.is_dir() {
            Shape::Folder(scan_folder(root, excludes).map_err(|error| error.within(root))?)
        } else {
            Shape::File(SourceFile::on_disk(root.file_name().unwrap_or_default().as_ref(), root, &metadata)?)
        };
        Ok(Self { root: Some(root.to_owned()), excludes: excludes.clone(), shape })
    }

    /// Fails if the input has changed since the scan. Whatever was read between the two is of one version, even if a
    /// symlink such as `..data` was switched. It blocks.
    pub(super) fn verify(&self) -> Result<(), SyncError> {
        match &self.root {
            Some(root) if Self::scan_without(root, &self.excludes).ok().as_ref() != Some(self) => {
                Err(SyncError::Changed(root.clone()))
            }
            _ => Ok(()),
        }
    }

    /// The path that was scanned, and those of the files and folders below it.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let Some(root) = &self.root else { return Vec::new() };
        let mut paths = vec![root.clone()];
        if let Shape::Folder(items) = &self.shape {
            for Item::Folder(name) | Item::File(SourceFile { name, .. }) in items {
                paths.push(root.join(name));
            }
        }
        paths
    }

    pub(super) fn count_files(&self) -> usize {
        match &self.shape {
            Shape::File(_) => 1,
            Shape::Folder(items) => items.iter().filter(|item| matches!(item, Item::File(_))).count(),
        }
    }
}

fn scan_folder(root: &Path, excludes: &Excludes) -> Result<Vec<Item>, SyncError> {
    let walk = WalkDir::new(root).min_depth(1).follow_links(true).sort_by_file_name();
    let mut items = Vec::new();
    for entry in walk.into_iter().filter_entry(|entry| !excludes.covers(root, entry.path())) {
        let entry = match entry {
            // A symlink is followed before its name is looked at.
            Err(error) if error.depth() > 0 && error.path().is_some_and(|path| excludes.covers(root, path)) => {
                continue;
            }
            entry => entry.map_err(|error| walk_error(root, error))?,
        };
        let name = entry.path().strip_prefix(root).unwrap_or(entry.path());
        let metadata = fs::metadata(entry.path()).map_err(SyncError::reading(entry.path()))?;
        if metadata.is_dir() {
            items.push(Item::Folder(name.to_owned()));
        } else {
            items.push(Item::File(SourceFile::on_disk(name, entry.path(), &metadata)?));
        }
        if items.len() > MAX_ITEMS {
            return Err(SyncError::Invalid(format!("{} has more than a million files", root.display())));
        }
    }
    Ok(items)
}

fn walk_error(root: &Path, error: walkdir::Error) -> SyncError {
    let path = error.path().unwrap_or(root).to_owned();
    let source = match error.into_io_error() {
        None => io::Error::other("it is a link to a folder that contains it"),
        Some(error) if error.kind() == io::ErrorKind::NotFound && path.is_symlink() => {
            io::Error::other("it is a link to something that does not exist")
        }
        Some(error) => error,
    };
    SyncError::Read { path, source }
}

impl SourceFile {
    fn on_disk(name: &Path, path: &Path, metadata: &Metadata) -> Result<Self, SyncError> {
        if !metadata.is_file() {
            return Err(SyncError::reading(path)(io::Error::other("it is neither a regular file nor a folder")));
        }
        let data = Data::Disk(path.to_owned(), Stat::of(metadata));
        Ok(Self { name: name.to_owned(), mode: Mode::of_bits(metadata.mode()), data })
    }

    pub(super) fn size(&self) -> u64 {
        match &self.data {
            Data::Disk(_, stat) => stat.size,
            Data::Memory(bytes) => bytes.len() as u64,
        }
    }

    /// Opens its content. Reading fails if that is no longer the one that was scanned.
    pub(super) fn open(&self) -> Result<Box<dyn Read + '_>, SyncError> {
        let (path, stat) = match &self.data {
            Data::Memory(bytes) => return Ok(Box::new(&bytes[..])),
            Data::Disk(path, stat) => (path, *stat),
        };
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(SyncError::Changed(path.clone())),
            file => file.map_err(SyncError::reading(path))?,
        };
        Ok(Box::new(ScannedReader { file, path, stat, bytes_read: 0 }))
    }
}

struct ScannedReader<'a> {
    file: File,
    path: &'a Path,
    stat: Stat,
    bytes_read: u64,
}

impl ScannedReader<'_> {
    fn read_unchanged(&mut self, buffer: &mut [u8]) -> Result<usize, SyncError> {
        let count = self.file.read(buffer).map_err(SyncError::reading(self.path))?;
        self.bytes_read += count as u64;
        let is_unchanged = if count == 0 && !buffer.is_empty() {
            let metadata = self.file.metadata().map_err(SyncError::reading(self.path))?;
            self.bytes_read == self.stat.size && Stat::of(&metadata) == self.stat
        } else {
            self.bytes_read <= self.stat.size
        };
        if is_unchanged { Ok(count) } else { Err(SyncError::Changed(self.path.to_owned())) }
    }
}

impl Read for ScannedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_unchanged(buffer).map_err(SyncError::into_io)
    }
}
