//! Takes a path over from a follower of release 0.4, which kept its state among the program's files.
//!
//! An upgrade may happen while the program has yet to accept a version, and a rollback must still work afterwards. So
//! the old follower's last good version is saved as the fallback. Then the old state files are removed. `NAME` is the
//! name of the followed file:
//!
//! | In a folder | Beside a file | Was |
//! | --- | --- | --- |
//! | `..unconfirmed` | `..unconfirmed.NAME` | there until the program had accepted the present version |
//! | the version that `..unconfirmed` names | `..good.NAME` | the last good version |
//! | `..candidate`, `..trash` | `..candidate.NAME`, `..copy.NAME` | work in progress |
//! | | `..lock.NAME` | locked by the follower |
//!
//! The store calls `open` at every start. Its recovery then calls `save_fallback` if `is_unconfirmed`, saves the result
//! in the state folder, and only then calls `remove`. Without old files, these calls change nothing.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::fallback::{Acceptance, Fallback};
use super::file_layout::{RETAINED_FILE, hash};
use super::inventory::Inventory;
use super::layout::Previous;
use super::path_kind::PathKind;
use super::state_folder::StateFolder;
use super::version_folder::VersionName;
use crate::follower::disk;

/// The state files that release 0.4 may have left at a path.
pub(super) struct OldState<'a> {
    path: &'a Path,
    kind: PathKind,
}

impl<'a> OldState<'a> {
    /// Fails if an old follower still runs, and locks `..lock.NAME`. A folder has no such file, and needs no check
    /// here: both releases lock the folder itself, so the store fails when it takes that lock.
    pub(super) fn open(path: &'a Path, kind: PathKind) -> io::Result<Self> {
        let old = Self { path, kind };
        if let Ok(lock) = File::open(old.state_file("lock")) {
            // This only tests the lock, and releases it at once.
            disk::lock(lock)?;
        }
        Ok(old)
    }

    /// The path of one of the state files in the table above.
    fn state_file(&self, role: &str) -> PathBuf {
        if self.kind == PathKind::Folder {
            return self.path.join(format!("..{role}"));
        }
        let mut name = OsString::from(format!("..{role}."));
        name.push(self.path.file_name().unwrap_or_default());
        self.path.with_file_name(name)
    }

    /// Whether the program had yet to accept the installed version when the old follower stopped.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.state_file("unconfirmed").exists()
    }

    /// Saves the last good version as the fallback. Call it only if [`Self::is_unconfirmed`]. The old files stay, so
    /// this can be repeated after a crash.
    ///
    /// Returns None if there is no such version.
    ///
    /// The fallback counts as `Accepted` by the program, since it was the last good version.
    pub(super) fn save_fallback(
        &self,
        state: &StateFolder,
        keep_previous: Option<bool>,
    ) -> io::Result<Option<Fallback>> {
        // An interrupted attempt may have left a fallback.
        disk::remove(&state.fallback())?;
        if self.kind == PathKind::File {
            let good = self.state_file("good");
            // A file that this process cannot read is useless for a rollback, and must not keep it from starting.
            let Ok(file) = File::open(&good) else { return Ok(None) };
            // A hard link can fail, for example if the state folder is on another volume.
            fs::hard_link(&good, state.fallback()).or_else(|_| disk::copy_file(&good, &state.fallback()))?;
            return Ok(Some(Fallback {
                acceptance: Acceptance::Accepted,
                content: hash(&file)?,
                retained: Some(RETAINED_FILE.to_owned()),
            }));
        }
        // In a folder, `..unconfirmed` contains the name of the last good version's subfolder.
        let name = fs::read_to_string(self.state_file("unconfirmed"))?;
        let folder = self.path.join(&name);
        let Some(version) = VersionName::parse(&name) else { return Ok(None) };
        if !folder.is_dir() {
            return Ok(None);
        }
        // An old version that must leave the program's folder is packed into an archive. Otherwise, or if packing
        // fails, its subfolder is retained in place.
        let pack = |archive| Inventory::scan(&folder).pack(&folder, archive);
        let is_packed = Previous::decide(keep_previous, version.bytes) == Previous::Delete
            && disk::create_private_file(&state.fallback()).and_then(pack).is_ok();
        Ok(Some(Fallback {
            acceptance: Acceptance::Accepted,
            content: version.content,
            retained: (!is_packed).then_some(name),
        }))
    }

    /// Removes the old state files. One that can't be deleted, such as a folder with another user's files, is moved to
    /// the trash in the state folder. If that fails too, the file stays, and the follower starts anyway.
    pub(super) fn remove(&self, state: &StateFolder) {
        for role in ["unconfirmed", "good", "candidate", "copy", "trash", "lock"] {
            let _ = disk::remove_or_move(&self.state_file(role), &state.trash());
        }
    }
}
