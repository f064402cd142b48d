//! Names and verifies the subfolder that holds one version of a followed folder.
//!
//! The record may be missing, for example after somebody has copied the folder. So the subfolder's name says enough to
//! verify the files: `..v1_HASH_BYTES_RANDOM_r`.
//!
//! | Part | Meaning |
//! | --- | --- |
//! | `HASH` | the version's hash |
//! | `BYTES` | the total size of the files |
//! | `RANDOM` | keeps two installations of one version apart |
//! | `r` | the follower kept a record. Release 0.4 does not write this part, and ignores it |
//!
//! The `r` matters when `recovery` finds files but no record. Without the `r`, the files predate records, and may count
//! as accepted by the program. With the `r`, the program's answer was lost with the record, so the files don't count as
//! accepted.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use overlay_client::ObjectName;

use super::file_layout::hash;
use super::inventory::Inventory;
use super::layout::FileSet;
use crate::source::Snapshot;

/// The start of the name of each version's subfolder.
pub(super) const PREFIX: &str = "..v1_";

/// The parsed name of a subfolder: the version's hash, and the total size of its files.
#[derive(Clone, Debug)]
pub(super) struct VersionName {
    pub(super) content: ObjectName,
    pub(super) bytes: u64,
    /// Whether the follower that installed this version kept a record.
    pub(super) has_record: bool,
}

/// A new name for the subfolder of these files.
pub(super) fn new_name(files: &FileSet) -> String {
    let content = blake3::Hash::from(files.content.0);
    let random = fastrand::u32(..);
    format!("{PREFIX}{content}_{}_{random:08x}_r", files.inventory.bytes())
}

impl VersionName {
    /// Parses a subfolder's name. Returns None for any other name. Callers read the name from a symlink or a file, and
    /// join it to the followed folder, so a name with `/` could lead elsewhere.
    pub(super) fn parse(name: &str) -> Option<Self> {
        if name.contains('/') {
            return None;
        }
        let mut parts = name.strip_prefix(PREFIX)?.split('_');
        let hash_hex = parts.next()?;
        let total_bytes = parts.next()?;
        let _random = parts.next();
        let record_marker = parts.next();
        Some(Self {
            content: ObjectName(blake3::Hash::from_hex(hash_hex).ok()?.into()),
            bytes: total_bytes.parse().ok()?,
            has_record: record_marker.is_some(),
        })
    }

    /// Returns this version's files in `folder`, or None if they are damaged.
    ///
    /// `installed_at` is the modification time of `..data`, the symlink to this subfolder. Somebody else has edited,
    /// added or copied any file that is newer.
    pub(super) fn verify(&self, folder: &Path, installed_at: SystemTime) -> Option<FileSet> {
        // If the files from before the installation add up to the right size, none was edited or deleted, and no
        // hashing is needed. Newer files, such as a program's cache, are no damage and stay out of the inventory.
        // A missing folder scans as empty, and must not pass for a version of 0 bytes.
        let all = Inventory::scan(folder);
        let unchanged = all.unmodified_since(installed_at);
        if folder.is_dir() && self.bytes == unchanged.bytes() {
            return Some(FileSet { content: self.content, inventory: unchanged });
        }
        // Copying a folder changes its times, so only the hash can tell.
        let is_intact = self.bytes == all.bytes() && self.matches_hash(folder, &all);
        is_intact.then_some(FileSet { content: self.content, inventory: all })
    }

    /// Whether the files have this version's hash. That is the hash of the key's value, which was either a single file
    /// or an archive of the folder. The name doesn't say which, so both are tried.
    fn matches_hash(&self, folder: &Path, inventory: &Inventory) -> bool {
        let hash_file = |name| File::open(folder.join(name)).and_then(|file| hash(&file)).ok();
        let first_file_hash = inventory.names().next().and_then(hash_file);
        if first_file_hash == Some(self.content) {
            return true;
        }
        // `Snapshot` is the sender's code, so this is the hash of the archive that a source would make of these files.
        let archive_hash = Snapshot::scan(folder).and_then(|files| files.content_name()).ok();
        archive_hash == Some(self.content)
    }
}
