//! Names and verifies the subfolder that holds one version of a followed folder.
//!
//! The follower's saved state, its *record*, may be missing, for example after somebody has copied the folder. So the
//! subfolder's name says enough to verify the files: `..v1_HASH_BYTES_RANDOM_r`.
//!
//! The final `_r` means that the follower kept a record. Release 0.4 does not write that part, and ignores it. This
//! distinguishes files that predate records, which may count as accepted, from files whose record was lost.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use overlay_client::ObjectName;

use super::file_layout::hash;
use super::inventory::Inventory;
use super::layout::FileSet;
use crate::source::Snapshot;

pub(super) const PREFIX: &str = "..v1_";

/// The parsed name of a subfolder: the version's hash, and the total size of its files.
#[derive(Clone, Debug)]
pub(super) struct VersionName {
    pub(super) content: ObjectName,
    pub(super) bytes: u64,
    /// Whether the follower that installed this version kept a record.
    pub(super) has_record: bool,
}

pub(super) fn new_name(files: &FileSet) -> String {
    let content = blake3::Hash::from(files.content.0);
    let random = fastrand::u32(..);
    format!("{PREFIX}{content}_{}_{random:08x}_r", files.inventory.bytes())
}

impl VersionName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(PREFIX).filter(|rest| !rest.contains('/'))?.split('_');
        let content = ObjectName(blake3::Hash::from_hex(parts.next()?).ok()?.into());
        let bytes = parts.next()?.parse().ok()?;
        // `nth(1)` skips RANDOM, and finds the final `r`.
        Some(Self { content, bytes, has_record: parts.nth(1).is_some() })
    }

    /// Returns this version's files in `folder`, or None if they are damaged.
    ///
    /// `installed` is the modification time of the `..data` link. Somebody else has edited, added or copied any file
    /// that is newer.
    pub(super) fn verify(&self, folder: &Path, installed: SystemTime) -> Option<FileSet> {
        // If the files from before the installation add up to the right size, no hashing is needed.
        let all = Inventory::scan(folder);
        let unchanged = all.until(installed);
        if folder.is_dir() && self.bytes == unchanged.bytes() {
            return Some(FileSet { content: self.content, inventory: unchanged });
        }
        // Copying a folder changes its times, so only the hash can tell.
        let is_intact = self.bytes == all.bytes() && self.has_content(folder, &all);
        is_intact.then_some(FileSet { content: self.content, inventory: all })
    }

    /// Whether the files have this version's hash. The value was either a single file or an archive of the folder.
    fn has_content(&self, folder: &Path, inventory: &Inventory) -> bool {
        let is_the_value = |name| File::open(folder.join(name)).and_then(|file| hash(&file)).ok() == Some(self.content);
        inventory.names().next().is_some_and(is_the_value)
            || Snapshot::scan(folder).and_then(|files| files.content_name()).ok() == Some(self.content)
    }
}
