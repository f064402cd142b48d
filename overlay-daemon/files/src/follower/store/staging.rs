//! The *staging folder*, in which the next version is downloaded and checked.
//!
//! The program must not see a version that is incomplete or unchecked. But a check such as `nginx -t` must see the
//! files as the program will. So the staged files get their final permissions, and a single file gets symlinks to its
//! future *neighbours*, the other entries of the view and of its parent.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::inventory::Inventory;
use super::permissions::{Permissions, chosen_mode, inherited_group};
use super::state_folder::{StateFolder, unique_name};
use crate::content::Mode;
use crate::follower::disk;
use crate::follower::options::FollowOptions;
use crate::log::Log;

/// Stands for a size that is not known yet. It passes every check of size and free space.
pub(crate) const UNKNOWN_SIZE: u64 = 0;
/// The largest value that is staged in `$TMPDIR`, which may be small.
const MAX_TEMPORARY_BYTES: u64 = 16 << 20;
/// The most neighbours that are linked from one folder.
const MAX_NEIGHBOURS: usize = 10_000;

#[derive(Debug)]
pub(super) struct StagingFolder {
    /// The parent of [`Self::folder`]. For a check, it stands in for the parent of the view.
    pub(super) root: PathBuf,
}

impl StagingFolder {
    /// Creates an empty folder for a value of this size. It is private until the files have their permissions.
    pub(super) fn create(state: &StateFolder, size: u64) -> io::Result<Self> {
        disk::require_space(state.path(), size)?;
        // Clear the leftovers of an earlier version. If another user's files prevent that, they go to the trash folder.
        disk::remove_or_move(&state.staging(), &state.trash())?;
        Self::create_at(&state.staging())
    }

    /// Like [`Self::create`], but in `$TMPDIR`. The name depends only on `path`, so a restart removes the leftovers of
    /// a crash.
    ///
    /// This is for a follower whose state folder is inside the view, where the program could load unchecked files.
    pub(super) fn create_temporary(path: &Path, size: u64) -> io::Result<Self> {
        // After any error, the caller stages in the state folder after all.
        if size > MAX_TEMPORARY_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let parent = std::path::absolute(std::env::temp_dir())?;
        disk::require_space(&parent, MAX_TEMPORARY_BYTES)?;
        // Others can write to `$TMPDIR`. If a symlink or another user's folder has this name, `own_folder` returns
        // another name. That folder is removed with any leftovers, and then created again.
        let folder = disk::own_folder(&parent.join(unique_name(path)), 0o700)?;
        disk::remove(&folder)?;
        Self::create_at(&folder)
    }

    fn create_at(root: &Path) -> io::Result<Self> {
        let staging = Self { root: disk::own_folder(root, 0o700)? };
        disk::create_folders(&staging.folder())?;
        Ok(staging)
    }

    /// The folder that holds the staged files. "Candidate" is the older term for a staging folder.
    pub(super) fn folder(&self) -> PathBuf {
        self.root.join("candidate")
    }

    /// Gives each staged file the permissions of the file that it replaces. If that file was deleted, the inventory
    /// `present` still has its permissions.
    pub(super) fn set_permissions(
        &self,
        view: &Path,
        present: &Inventory,
        options: &FollowOptions,
        log: &Log,
    ) -> io::Result<()> {
        let files = Inventory::scan(&self.folder());
        let group = inherited_group(view);
        // Only the last warning is logged, so a version with many files causes one line.
        let mut warning = None;
        for name in files.names() {
            let Some(staged) = files.permissions(name) else { continue };
            let replaced_file = fs::metadata(view.join(name)).ok().filter(fs::Metadata::is_file);
            let of_replaced = replaced_file.as_ref().map(Permissions::of).or_else(|| present.permissions(name));
            // A new file gets the group that it would get if it were created in the view.
            let of_new_file = Permissions { group: group.unwrap_or(staged.group), ..staged };
            let base = of_replaced.unwrap_or(of_new_file);
            let wanted = base.for_file(Mode::of_bits(staged.mode), chosen_mode(options, name, group));
            if wanted == staged {
                continue;
            }
            // This process may not be allowed to change the user or the group. That is only worth a warning.
            let given = wanted.give_to(&self.folder().join(name))?;
            if given != wanted {
                warning = Some(lost_owner_warning(&view.join(name), wanted, given));
            }
        }
        if let Some(warning) = warning {
            log.warn(warning);
        }
        Ok(())
    }

    /// Creates symlinks to the entries of `view` and of its parent, so that a check can resolve a path such as
    /// `../mime.types`.
    pub(super) fn symlink_neighbours(&self, view: &Path) -> io::Result<()> {
        // The staged files' folder mirrors the view, and `root` mirrors the view's parent.
        for (real_folder, mirror) in view.ancestors().zip([self.folder(), self.root.clone()]) {
            for entry in fs::read_dir(real_folder).into_iter().flatten().flatten().take(MAX_NEIGHBOURS) {
                let symlink = mirror.join(entry.file_name());
                // Skip the staged files' names, and a folder that contains `root`, since its symlink would form a
                // cycle.
                if !symlink.exists() && !self.root.starts_with(entry.path()) {
                    disk::symlink(&entry.path(), &symlink)?;
                }
            }
        }
        Ok(())
    }
}

fn lost_owner_warning(path: &Path, wanted: Permissions, given: Permissions) -> String {
    let owner = |permissions: Permissions| format!("{}:{}", permissions.user, permissions.group);
    format!(
        "{} cannot keep its owner {}, and gets {} with the mode {:o}. If the program can't read it then, run the \
         follower as that user, or add --mode",
        path.display(),
        owner(wanted),
        owner(given),
        given.mode,
    )
}
