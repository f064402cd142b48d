//! Refuses files that a sync would show to more readers than their owner may expect.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::error::SyncError;
use super::snapshot::Snapshot;

/// So many symlinks of a snapshot are named. The others are counted.
const MAX_NAMED_SYMLINKS: usize = 10;
const READABLE_BY_OTHERS: u32 = 0o004;
const SEARCHABLE_BY_OTHERS: u32 = 0o001;

/// What happens to a file that other users of this machine can't read. A value has no such permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Private {
    /// It may be a secret that nobody meant to share.
    Refuse,
    /// Its copies may be readable.
    Allow,
}

/// Checks a snapshot of `root`. It blocks.
pub(super) fn check(root: &Path, snapshot: &Snapshot, private: Private) -> Result<(), SyncError> {
    let paths = snapshot.paths();
    check_symlinks(root.ancestors().skip(1).chain(paths.iter().map(PathBuf::as_path)))?;
    match private {
        Private::Refuse => check_modes(root, &paths),
        Private::Allow => Ok(()),
    }
}

fn check_modes(root: &Path, paths: &[PathBuf]) -> Result<(), SyncError> {
    let linked_folders = folders_behind_links(root, paths);
    let mut private = paths.iter().chain(&linked_folders).filter_map(|path| Some((path, private_mode(root, path)?)));
    let Some((path, mode)) = private.next() else { return Ok(()) };
    let others = match private.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Err(SyncError::Exposing(format!(
        "{}{others} has the mode {mode:o}, but its copies would be readable by all. Use --exclude, or pass \
         --allow-private, and give the followers --mode 600 if it is a secret",
        path.display()
    )))
}

/// The folders that have the targets of links, apart from those that have `root` too.
fn folders_behind_links(root: &Path, paths: &[PathBuf]) -> BTreeSet<PathBuf> {
    let Ok(real_root) = root.canonicalize() else { return BTreeSet::new() };
    let mut folders = BTreeSet::new();
    for target in paths.iter().filter(|path| path.is_symlink()).filter_map(|link| link.canonicalize().ok()) {
        let above = target.ancestors().skip(1).take_while(|folder| !real_root.starts_with(folder));
        folders.extend(above.map(Path::to_owned));
    }
    folders
}

/// The mode of a file that others can't read, or of a folder that hides its files from them. The folder `root` itself
/// doesn't count, since `mktemp -d` makes a private one for any content.
fn private_mode(root: &Path, path: &Path) -> Option<u32> {
    let metadata = fs::metadata(path).ok()?;
    let is_private = if metadata.is_dir() {
        path != root && metadata.mode() & SEARCHABLE_BY_OTHERS == 0
    } else {
        metadata.mode() & READABLE_BY_OTHERS == 0
    };
    is_private.then(|| metadata.mode() & 0o777)
}

fn check_symlinks<'a>(paths: impl Iterator<Item = &'a Path>) -> Result<(), SyncError> {
    let mut all = paths.filter_map(describe_escaping_symlink);
    let mut links: Vec<String> = all.by_ref().take(MAX_NAMED_SYMLINKS).collect();
    if links.is_empty() {
        return Ok(());
    }
    let unnamed = all.count();
    if unnamed > 0 {
        links.push(format!("so do {unnamed} more"));
    }
    let advice = "Remove such a link, use --exclude, or sync its target by that path";
    Err(SyncError::Exposing(format!("{}. {advice}", links.join("; "))))
}

/// Whoever can commit a symlink would choose which of this machine's files is synced.
fn describe_escaping_symlink(path: &Path) -> Option<String> {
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
    Some(format!("the link {} leads out of its Git checkout, to {}", symlink.display(), target.display()))
}
