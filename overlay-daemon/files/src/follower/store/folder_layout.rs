//! The [`Layout`] of a folder, which looks and changes like a ConfigMap volume.
//!
//! No system call replaces several files at once. So each version has its own subfolder, the program's names lead
//! through the symlink `..data`, and a switch renames that one symlink. Programs that watch a ConfigMap volume rely on
//! the kubelet's sequence of events, so a switch takes the same steps in the same order.
//!
//! | Name | Is |
//! | --- | --- |
//! | `..v1_*/` | a version |
//! | `..data` | a symlink to the present version |
//! | `NAME` | a symlink to `..data/NAME`, for each entry of the present version |
//! | `..previous` | a symlink to the version before it, if that is kept. The kubelet has no such symlink |
//!
//! A switch has these steps:
//!
//! 1. The new version moves from `staging` into a subfolder of its own.
//! 2. `..previous` is pointed at the present version, or is removed.
//! 3. `..data` is replaced. From now on, the program sees the new version.
//! 4. New names get their symlinks, and the symlinks of names that the new version lacks are removed.
//! 5. Later, the store calls `tidy`, which deletes the subfolders that are no longer needed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::inventory::{Inventory, is_python_cache};
use super::layout::{FileSet, Layout, Previous};
use super::state_folder::StateFolder;
use super::version_folder::{self, VersionName};
use crate::follower::disk;

pub(super) const DATA: &str = "..data";
const PREVIOUS: &str = "..previous";
/// A symlink that is about to be renamed into place.
const SCRATCH: &str = "..data_tmp";

pub(super) struct FolderLayout {
    path: PathBuf,
    /// A folder in the follower's state folder, to which old versions are moved if they are not deleted in place.
    trash: PathBuf,
    /// The lock on the folder at `path`, which keeps a second follower out.
    lock: disk::Lock,
}

/// The name of the version to which a symlink in `folder` leads.
fn symlink_target(folder: &Path, symlink: &str) -> Option<String> {
    fs::read_link(folder.join(symlink)).ok()?.into_os_string().into_string().ok()
}

/// Parses the name of the subfolder to which a symlink leads.
pub(super) fn symlinked_version(folder: &Path, symlink: &str) -> Option<VersionName> {
    VersionName::parse(&symlink_target(folder, symlink)?)
}

/// The version that a program finds in `folder`, unless that is damaged.
fn intact_version(folder: &Path) -> Option<FileSet> {
    // The time of the symlink is the time of the switch. `verify` uses it to find files that were changed afterwards.
    let installed = fs::symlink_metadata(folder.join(DATA)).ok()?.modified().ok()?;
    let name = symlink_target(folder, DATA)?;
    let files = VersionName::parse(&name)?.verify(&folder.join(name), installed)?;
    // `verify` has checked the subfolder. The program must also reach each file through the symlinks in `folder`.
    files.inventory.is_intact(folder).then_some(files)
}

/// Whether a program can start with `folder`. Unlike [`intact_version`], this allows for edits by the reload command:
/// the reachable files only need to have at least the size of the version.
pub(super) fn has_all_files(folder: &Path) -> bool {
    let Some(version) = symlinked_version(folder, DATA) else { return false };
    let mut files = Inventory::scan(&folder.join(DATA));
    // Count only the files that the program can reach. Python's cache is exempt: the program may have a `__pycache__`
    // of its own in place of our symlink.
    files.retain(|name| is_python_cache(name) || folder.join(name).exists());
    folder.join(DATA).is_dir() && files.bytes() >= version.bytes
}

fn entry_names(folder: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().into())).collect()
}

impl FolderLayout {
    /// Locks the folder at `path`.
    pub(super) fn open(path: &Path, state: &StateFolder, keep_previous: Option<bool>) -> io::Result<Self> {
        let layout = Self { path: path.to_owned(), trash: state.trash(), lock: disk::lock(File::open(path)?)? };
        // Release a previous version that an earlier run has kept, unless this run would keep it too. As in a switch,
        // the sizes of both versions count.
        let sizes = [DATA, PREVIOUS].map(|symlink| symlinked_version(path, symlink).map_or(0, |version| version.bytes));
        if sizes.iter().all(|bytes| Previous::decide(keep_previous, *bytes) == Previous::Delete) {
            layout.release_previous()?;
        }
        Ok(layout)
    }

    /// Creates a symlink under another name, and renames it into place. Readers thus never find `name` missing.
    fn replace_symlink(&self, name: &Path, target: &Path) -> io::Result<()> {
        let scratch = self.path.join(SCRATCH);
        disk::remove(&scratch)?;
        disk::symlink(target, &scratch)?;
        disk::rename(&scratch, &self.path.join(name))
    }

    /// Whether `name` is our symlink to `..data/NAME`.
    fn is_own_symlink(&self, name: &Path) -> bool {
        fs::read_link(self.path.join(name)).is_ok_and(|target| target == Path::new(DATA).join(name))
    }

    /// Whether `name` still needs its symlink. Python creates `__pycache__` beside the sources that it loads. That
    /// folder stays and gets no symlink, even if the version has a `__pycache__` too.
    fn lacks_symlink(&self, name: &Path) -> bool {
        let is_programs_cache = is_python_cache(name) && self.path.join(name).is_dir();
        !self.is_own_symlink(name) && !is_programs_cache
    }

    /// Fails if a foreign file or folder has one of these names. A file that has replaced our symlink is not foreign,
    /// but damage that may be overwritten: editors save files that way.
    fn require_free(&self, names: &[PathBuf]) -> io::Result<()> {
        for name in names.iter().filter(|name| self.lacks_symlink(name)) {
            let path = self.path.join(name);
            let Ok(entry) = fs::symlink_metadata(&path) else { continue };
            // A file can have replaced our symlink only if the present version has that name. A folder is always
            // foreign.
            if entry.is_dir() || !self.path.join(DATA).join(name).exists() {
                let advice = "is in the way: remove it, or follow into a folder of its own";
                return Err(io::Error::other(format!("{} {advice}", path.display())));
            }
        }
        Ok(())
    }

    /// Gives each of `names` its symlink to `..data/NAME`, and replaces a file that is in the way.
    fn symlink_entries(&self, names: &[PathBuf]) -> io::Result<()> {
        for name in names.iter().filter(|name| self.lacks_symlink(name)) {
            let target = Path::new(DATA).join(name);
            match disk::symlink(&target, &self.path.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.replace_symlink(name, &target)?,
                created => created?,
            }
        }
        Ok(())
    }

    /// Points `..data` at the folder `version`, whose top-level entries are `names`.
    fn switch_to(&self, version: &str, names: &[PathBuf], previous: Previous) -> io::Result<()> {
        let old_names = entry_names(&self.path.join(DATA)).unwrap_or_default();
        match (previous, symlink_target(&self.path, DATA)) {
            (Previous::Keep, Some(present)) => self.replace_symlink(PREVIOUS.as_ref(), present.as_ref())?,
            _ => self.release_previous()?,
        }

        // This rename is the switch.
        self.replace_symlink(DATA.as_ref(), version.as_ref())?;
        self.symlink_entries(names)?;
        for name in old_names {
            let path = self.path.join(&name);
            // Our symlink to a removed entry dangles by now. A real folder, such as the program's `__pycache__`, stays.
            if !self.path.join(DATA).join(name).exists() && !path.is_dir() {
                disk::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Deletes a version in place, as the kubelet does. If that fails, as with another user's files, the version goes
    /// to the trash.
    fn delete_version(&self, name: &Path) -> io::Result<()> {
        let version = self.path.join(name);
        // A symlink `..previous` shows that slow readers are expected. Then move the version away first, so that no
        // reader finds it half deleted.
        if self.path.join(PREVIOUS).is_symlink() && disk::move_to_trash(&version, &self.trash).is_ok() {
            return Ok(());
        }
        disk::remove_or_move(&version, &self.trash)
    }
}

impl Layout for FolderLayout {
    fn find(&self) -> io::Result<Option<FileSet>> {
        Ok(intact_version(&self.path))
    }

    /// Adds the symlinks that a crash within a switch has left out.
    fn mend(&self) -> bool {
        entry_names(&self.path.join(DATA)).and_then(|names| self.symlink_entries(&names)).is_ok()
    }

    fn scan(&self, staging: &Path) -> io::Result<Inventory> {
        Ok(Inventory::scan(staging))
    }

    fn is_attached(&self) -> bool {
        disk::is_at(self.lock.file(), &self.path)
    }

    fn switch(&self, staging: &Path, files: &FileSet, previous: Previous) -> io::Result<()> {
        let names = entry_names(staging)?;
        self.require_free(&names)?;
        let version = version_folder::new_name(files);
        let folder = self.path.join(&version);
        disk::create_folders(&folder)?;
        for name in &names {
            disk::move_tree(&staging.join(name), &folder.join(name))?;
        }
        self.switch_to(&version, &names, previous)
    }

    /// Returns the name of the present version's subfolder, which stays for as long as `tidy` is given that name.
    fn retain(&self) -> io::Result<String> {
        symlink_target(&self.path, DATA).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Switches back to the subfolder that `retain` has named, and returns its files. The replaced version becomes the
    /// previous one.
    fn restore(&self, retained: &str) -> io::Result<Inventory> {
        let folder = self.path.join(retained);
        let names = entry_names(&folder)?;
        self.require_free(&names)?;
        let inventory = Inventory::scan(&folder);
        // Some programs ignore a file that is older than the last one they have read.
        for name in inventory.names() {
            disk::touch(&folder.join(name));
        }
        self.switch_to(retained, &names, Previous::Keep)?;
        Ok(inventory)
    }

    /// Removes only the symlink. The next `tidy` deletes the version, unless that is retained.
    fn release_previous(&self) -> io::Result<()> {
        disk::remove(&self.path.join(PREVIOUS))
    }

    /// Removes unneeded versions and our dangling symlinks. Goes on if a version cannot be deleted, and fails at the
    /// end.
    fn tidy(&self, retained: Option<&str>) -> io::Result<()> {
        // Only one old version stays: the retained one, or else the previous one. So the folder has at most three
        // versions, even while the next one is installed.
        let old_version = retained.map(str::to_owned).or_else(|| symlink_target(&self.path, PREVIOUS));
        let needed = [symlink_target(&self.path, DATA), old_version];
        let mut result = disk::remove(&self.path.join(SCRATCH));
        for name in entry_names(&self.path)? {
            let path = self.path.join(&name);
            let text = name.to_string_lossy();
            if text.starts_with(version_folder::PREFIX) && !needed.contains(&Some(text.into_owned())) {
                result = result.and(self.delete_version(&name));
            } else if !path.exists() && self.is_own_symlink(&name) {
                disk::remove(&path)?;
            }
        }
        // `exists` follows the symlink, so this removes a symlink whose version is gone.
        if !self.path.join(PREVIOUS).exists() {
            self.release_previous()?;
        }
        result
    }
}
