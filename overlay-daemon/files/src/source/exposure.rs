//! Warns of files that a sync would show to more readers than their owner may expect.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::snapshot::Snapshot;
use crate::log::Log;

/// So many symlinks of a snapshot are named. The others are counted.
const MAX_NAMED_SYMLINKS: usize = 10;
const READABLE_BY_ALL: u32 = 0o004;

/// The warnings that a source has given, so that it does not repeat them at each sync.
#[derive(Debug, Default)]
pub(super) struct Exposure {
    /// Those for the last snapshot.
    symlink_warnings: BTreeSet<String>,
    has_named_private_file: bool,
}

impl Exposure {
    /// Looks at a snapshot of `root`. It blocks.
    pub(super) fn warn(&mut self, root: &Path, snapshot: &Snapshot, log: &Log) {
        let paths = snapshot.paths();
        let warnings = symlink_warnings(root.ancestors().skip(1).chain(paths.iter().map(PathBuf::as_path)));
        for warning in warnings.difference(&self.symlink_warnings) {
            log.warn(warning.clone());
        }
        self.symlink_warnings = warnings;

        if !self.has_named_private_file
            && let Some(warning) = paths.iter().find_map(|path| private_file_warning(path))
        {
            log.warn(warning);
            self.has_named_private_file = true;
        }
    }
}

fn private_file_warning(path: &Path) -> Option<String> {
    let file = fs::metadata(path).ok().filter(|file| file.is_file() && file.mode() & READABLE_BY_ALL == 0)?;
    let mode = file.mode() & 0o777;
    Some(format!(
        "{} has the mode {mode:o}, but will be readable by all unless the followers use --mode",
        path.display()
    ))
}

fn symlink_warnings<'a>(paths: impl Iterator<Item = &'a Path>) -> BTreeSet<String> {
    let mut all = paths.filter_map(symlink_warning);
    let mut warnings: BTreeSet<String> = all.by_ref().take(MAX_NAMED_SYMLINKS).collect();
    let unnamed = all.count();
    if unnamed > 0 {
        warnings.insert(format!("the Git checkout has {unnamed} more links that lead out of it"));
    }
    warnings
}

/// Whoever can commit a symlink chooses which of this machine's files is synced.
fn symlink_warning(path: &Path) -> Option<String> {
    // With a `/` at its end, the path would mean the symlink's target.
    let symlink = Some(path.components().as_path()).filter(|symlink| symlink.is_symlink())?;
    let folder = std::path::absolute(symlink).ok()?.parent()?.canonicalize().ok()?;
    let checkout = folder.ancestors().find(|folder| folder.join(".git").exists())?;
    let target = symlink.canonicalize().ok()?;
    // `.git/config` may have credentials, while git-annex keeps the checkout's large files in `.git/annex`.
    let is_checked_out = |within: &Path| !within.starts_with(".git") || within.starts_with(".git/annex");
    if target.strip_prefix(checkout).is_ok_and(is_checked_out) {
        return None;
    }
    Some(format!(
        "the link {} leads out of its Git checkout, so {} is synced. If you don't mean that, remove it or use --exclude",
        symlink.display(),
        target.display()
    ))
}
