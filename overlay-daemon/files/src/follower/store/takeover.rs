//! Takes a path over from a follower of version 0.4, which kept its state in the program's view.
//!
//! | In a folder | Beside a file | Was |
//! | --- | --- | --- |
//! | `..unconfirmed` | `..unconfirmed.NAME` | there until the program had accepted the present version |
//! | the version that `..unconfirmed` names | `..good.NAME` | the last good version |
//! | `..candidate`, `..trash` | `..candidate.NAME`, `..copy.NAME` | work in progress |
//! | | `..lock.NAME` | locked by the follower |

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::fallback::{Fallback, Acceptance};
use super::file_layout::{RETAINED_FILE, hash};
use super::inventory::Inventory;
use super::layout::Previous;
use super::path_kind::PathKind;
use super::state_folder::StateFolder;
use super::version_folder::VersionName;
use crate::follower::disk;

/// What version 0.4 may have left at a path.
pub(super) struct OldState<'a> {
    path: &'a Path,
    kind: PathKind,
}

impl<'a> OldState<'a> {
    /// Fails if such a follower still keeps the file. For a folder, both versions take the same lock.
    pub(super) fn open(path: &'a Path, kind: PathKind) -> io::Result<Self> {
        let old = Self { path, kind };
        if let Ok(lock) = File::open(old.companion("lock")) {
            disk::lock(lock)?;
        }
        Ok(old)
    }

    fn companion(&self, role: &str) -> PathBuf {
        if self.kind == PathKind::Folder {
            return self.path.join(format!("..{role}"));
        }
        let mut name = OsString::from(format!("..{role}."));
        name.push(self.path.file_name().unwrap_or_default());
        self.path.with_file_name(name)
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.companion("unconfirmed").exists()
    }

    /// Brings the last good version into today's form. The old one stays, so this can be repeated after a crash.
    pub(super) fn save_fallback(
        &self,
        state: &StateFolder,
        keep_previous: Option<bool>,
    ) -> io::Result<Option<Fallback>> {
        disk::remove(&state.fallback())?;
        if self.kind == PathKind::File {
            let good = self.companion("good");
            let Ok(file) = File::open(&good) else { return Ok(None) };
            fs::hard_link(&good, state.fallback()).or_else(|_| disk::copy_file(&good, &state.fallback()))?;
            return Ok(Some(Fallback {
                acceptance: Acceptance::Accepted,
                content: hash(&file)?,
                retained: Some(RETAINED_FILE.to_owned()),
            }));
        }
        let name = fs::read_to_string(self.companion("unconfirmed"))?;
        let folder = self.path.join(&name);
        let Some(version) = VersionName::parse(&name).filter(|_| folder.is_dir()) else { return Ok(None) };
        let pack = |archive| Inventory::scan(&folder).pack(&folder, archive);
        let is_packed = Previous::decide(keep_previous, version.bytes) == Previous::Delete
            && disk::create_private_file(&state.fallback()).and_then(pack).is_ok();
        Ok(Some(Fallback {
            acceptance: Acceptance::Accepted,
            content: version.content,
            retained: (!is_packed).then_some(name),
        }))
    }

    /// Removes it from the program's view, as far as this process may.
    pub(super) fn remove(&self, state: &StateFolder) {
        for role in ["unconfirmed", "good", "candidate", "copy", "trash", "lock"] {
            let _ = disk::remove_or_move(&self.companion(role), &state.trash());
        }
    }
}
