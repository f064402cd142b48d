//! The *inventory* lists the files of one version, so that a follower notices damage.
//!
//! Somebody may edit or delete a followed file, but hashing a large folder every few seconds costs too much. So the
//! follower compares each file's size and modification time with the inventory. Files that others add, such as a cache,
//! are not listed and do not count as damage.
//!
//! The follower also uses the inventory to pack the fallback into a tar archive.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use walkdir::WalkDir;

use super::permissions::Permissions;

/// The files and folders of one version, by relative path. `Limits::files` bounds their number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    files: BTreeMap<PathBuf, FileFacts>,
    folders: Vec<PathBuf>,
    /// Whether the user's reload command (`--exec`) has changed the files, so they no longer have their version's hash.
    /// The next run must not take that for damage.
    pub(super) is_edited: bool,
}

/// The metadata of one file. The permissions are kept so that a file which replaces a deleted one can get them back.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct FileFacts {
    size: u64,
    modified: Option<SystemTime>,
    permissions: Permissions,
}

impl FileFacts {
    fn of(file: &Metadata) -> Self {
        Self { size: file.len(), modified: file.modified().ok(), permissions: Permissions::of(file) }
    }

    /// Whether the file seems unchanged. `other` is None if it is gone. A change of permissions is no damage.
    fn is_same_as(self, other: Option<Self>) -> bool {
        other.is_some_and(|other| other.size == self.size && other.modified == self.modified)
    }

    /// None if the path is missing, unreadable, or not a regular file. Follows symlinks.
    fn read(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().filter(Metadata::is_file).as_ref().map(Self::of)
    }
}

/// Whether a path is in Python's cache, where changes are no damage. Python rewrites its compiled files whenever their
/// sources have a new time, even if the compiled files came with the version.
pub(super) fn is_python_cache(name: &Path) -> bool {
    name.iter().any(|part| part == "__pycache__")
}

impl Inventory {
    /// Lists the files below a folder. Symlinks and unreadable entries are left out.
    pub(super) fn scan(root: &Path) -> Self {
        let mut inventory = Self::default();
        for entry in WalkDir::new(root).min_depth(1).into_iter().flatten() {
            let name = entry.path().strip_prefix(root).unwrap_or(entry.path()).to_owned();
            match fs::symlink_metadata(entry.path()) {
                Ok(file) if file.is_file() => {
                    inventory.files.insert(name, FileFacts::of(&file));
                }
                Ok(folder) if folder.is_dir() => inventory.folders.push(name),
                _ => {}
            }
        }
        inventory
    }

    /// The inventory of a version that is a single file.
    pub(super) fn of_file(name: &Path, file: &Metadata) -> Self {
        Self { files: BTreeMap::from([(name.to_owned(), FileFacts::of(file))]), ..Self::default() }
    }

    /// A copy without the files that were modified after `time`. With the time of a version's installation, this leaves
    /// out what others have edited or added since.
    pub(super) fn unmodified_since(&self, time: SystemTime) -> Self {
        let mut earlier = self.clone();
        earlier.files.retain(|_, file| file.modified <= Some(time));
        earlier
    }

    /// Filters the files by their relative paths, and leaves the list of folders unchanged.
    pub(super) fn retain(&mut self, stays: impl Fn(&Path) -> bool) {
        self.files.retain(|name, _| stays(name));
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Path> {
        self.files.keys().map(PathBuf::as_path)
    }

    pub(super) fn permissions(&self, name: &Path) -> Option<Permissions> {
        self.files.get(name).map(|file| file.permissions)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.size).sum()
    }

    /// Whether every listed file still has its size and modification time, as a program sees it below `root`.
    pub(super) fn is_intact(&self, root: &Path) -> bool {
        self.files
            .iter()
            .all(|(name, known)| is_python_cache(name) || known.is_same_as(FileFacts::read(&root.join(name))))
    }

    /// Updates the inventory with changes below `root`, so that they no longer count as damage. Returns whether any
    /// change was adopted.
    ///
    /// `accepts` gets the modification time of each changed file, or None for a deleted file, and says whether to adopt
    /// that change. The follower adopts all changes right after it has installed a version, since copying changes the
    /// times. After the reload command, it adopts the command's edits, since undoing them would cause another reload.
    pub(super) fn adopt_changes(&mut self, root: &Path, accepts: impl Fn(Option<SystemTime>) -> bool) -> bool {
        let mut has_changed = false;
        for (name, known) in std::mem::take(&mut self.files) {
            let on_disk = FileFacts::read(&root.join(&name));
            let is_adopted = !known.is_same_as(on_disk) && accepts(on_disk.and_then(|file| file.modified));
            has_changed |= is_adopted;
            // An adopted deletion takes neither branch, so the file leaves the inventory.
            if !is_adopted {
                self.files.insert(name, known);
            } else if let Some(facts) = on_disk {
                self.files.insert(name, facts);
            }
        }
        has_changed
    }

    /// Rereads the permissions of the files below `root`. Returns whether any have changed. An archive of these files
    /// must then be packed again, so that a rollback does not undo a `chmod`.
    pub(super) fn refresh_permissions(&mut self, root: &Path) -> bool {
        let mut has_changed = false;
        for (name, known) in &mut self.files {
            let Some(now) = FileFacts::read(&root.join(name)) else { continue };
            has_changed |= now.permissions != known.permissions;
            known.permissions = now.permissions;
        }
        has_changed
    }

    /// Writes the listed files below `root` as a tar archive, with their permissions. Leaves out the files of Python's
    /// cache, and folders that no longer exist.
    pub(super) fn pack(&self, root: &Path, archive: File) -> io::Result<()> {
        let mut archive = tar::Builder::new(BufWriter::new(archive));
        archive.sparse(false);
        let folders = self.folders.iter().filter(|name| root.join(name).is_dir());
        for name in folders.chain(self.files.keys().filter(|name| !is_python_cache(name))) {
            archive.append_path_with_name(root.join(name), name)?;
        }
        archive.into_inner()?.flush()
    }
}

/// Unpacks an archive from [`Inventory::pack`]. The files get the present time, since some programs ignore older files.
pub(super) fn unpack(archive: &Path, folder: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(File::open(archive)?);
    archive.set_preserve_mtime(false);
    for entry in archive.entries()? {
        let mut entry = entry?;
        entry.unpack_in(folder)?;
        // Give each file the mode, owner and group that it had when it was packed.
        let header = entry.header();
        if header.entry_type().is_file()
            && let (Ok(user), Ok(group)) = (header.uid()?.try_into(), header.gid()?.try_into())
        {
            Permissions { mode: header.mode()? & 0o777, user, group }.give_to(&folder.join(entry.path()?))?;
        }
    }
    Ok(())
}
