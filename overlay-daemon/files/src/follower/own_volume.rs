//! Lets a follower stand in for a ConfigMap volume that the pod has declared itself: the pod's *own volume*.
//!
//! The own volume may select and rename keys with `items`, for example `prod.yml` as `app.yml`. Its files then have a
//! different hash from the whole ConfigMap in the mesh, and the follower could not compare the two.
//!
//! So the kubelet mounts the whole ConfigMap for the follower. Whether a version comes from there or from the mesh, the
//! follower then applies `items` and modes as the kubelet would have done.

use std::fs::{self, File};
use std::io::{self, Cursor};
use std::path::{Component, Path, PathBuf};

use overlay_client::ObjectName;
use serde::Deserialize;

use super::disk;
use super::failure::Failure;
use super::kubelet::{KubeletVolumes, Mounted};
use super::unpack::{Limits, unpack, write_file};
use crate::content::Mode;
use crate::source::{Snapshot, SyncError};
use crate::target::{TemplateHash, TemplateList};

/// The symlink to the present version, which the kubelet switches.
const DATA: &str = "..data";
/// A temporary folder that holds all keys while the items are selected. No ConfigMap key begins with two dots.
const ENTRIES: &str = "..entries";

/// Where the kubelet mounts the whole ConfigMap, and the settings of the volume that the pod has declared. The follower
/// gets them as JSON in `OVERLAY_TAKEOVERS`, which is set when the sidecar is injected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnVolume {
    /// The kubelet's volume, with all keys. With a rollout, it mounts the operator's copy of the stable version.
    path: PathBuf,
    /// The name of the ConfigMap at `path`. The follower notices by this name that the operator's instructions are
    /// about another ConfigMap than the pod's.
    pub(super) config_map: String,
    /// The volume's `optional`: the ConfigMap, or the key of an item, may be missing.
    optional: bool,
    /// The volume's `defaultMode`, for files without an item.
    default_mode: u32,
    /// The volume's `items`. If empty, each key of the ConfigMap becomes a file.
    items: Vec<Item>,
    /// Where other volumes are mounted within this one.
    mount_points: Vec<PathBuf>,
    /// None unless the rollout has `newTemplates: Latest`.
    #[serde(default)]
    pub(super) latest: Option<LatestVolumes>,
}

/// The further volumes of a pod that may start with the latest version.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LatestVolumes {
    /// The mount of the user's ConfigMap, which has the latest version.
    path: PathBuf,
    /// The mount of the ConfigMap with the [`TemplateList`].
    template_list: PathBuf,
    /// Whether the program also reads a Secret or a ConfigMap that only the kubelet updates. Those may arrive later
    /// than this ConfigMap, so the follower then retries for a while before it reports that the program refuses a
    /// version.
    pub(super) has_other_inputs: bool,
    /// The hash of the pod's template.
    #[serde(skip)]
    pub(super) template: Option<TemplateHash>,
}

/// Kubernetes' `KeyToPath`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Item {
    key: PathBuf,
    path: PathBuf,
    mode: u32,
}

impl OwnVolume {
    /// Sets the hash of the pod's template, which decides on its first version.
    #[must_use]
    pub fn with_template(mut self, template: Option<TemplateHash>) -> Self {
        if let Some(latest) = &mut self.latest {
            latest.template = template;
        }
        self
    }

    /// The folder to which each volume's `..data` points. It changes with each update, so it is cheap to poll. Blocks.
    pub(super) fn data_folders(&self) -> Result<Vec<PathBuf>, SyncError> {
        let further = self.latest.iter().flat_map(|latest| [&latest.path, &latest.template_list]);
        further.chain([&self.path]).map(|volume| data_folder(volume)).collect()
    }

    /// Hashes the volumes to find out which versions they have. Blocks.
    pub(super) fn read(&self) -> Result<KubeletVolumes, SyncError> {
        let stable = ObjectName::of(&read_archive(&self.path)?);
        let Some(volumes) = &self.latest else { return Ok(KubeletVolumes::Single(stable)) };
        let latest = ObjectName::of(&read_archive(&volumes.path)?);
        // A list that is missing or unreadable becomes None below. The pod then prefers the operator's copy.
        let list = fs::read(volumes.template_list.join(TemplateList::FILE)).unwrap_or_default();
        // These volumes are optional, so the kubelet mounts a missing ConfigMap as an empty folder.
        let empty = Snapshot::of_files([])?.content_name()?;
        Ok(KubeletVolumes::WithLatest {
            copy: Mounted { content: stable, may_be_missing: stable == empty },
            // A pod whose own volume is optional has asked for an empty folder in place of a missing ConfigMap.
            latest: Mounted { content: latest, may_be_missing: latest == empty && !self.optional },
            list: serde_json::from_slice(&list).ok(),
        })
    }

    /// Copies the version with the hash `content` into an empty folder, if a volume still has it. Returns the size of
    /// the files. Blocks.
    pub(super) fn copy(&self, content: ObjectName, folder: &Path, limits: Limits) -> Result<u64, Failure> {
        let latest = self.latest.as_ref().map(|latest| &latest.path);
        for volume in [&self.path].into_iter().chain(latest) {
            let archive = read_archive(volume).map_err(|error| Failure::NotReady(error.to_string()))?;
            if ObjectName::of(&archive) == content {
                return unpack(Cursor::new(archive), folder, limits);
            }
        }
        Err(Failure::NotReady("the kubelet has just changed the pod's volume".to_owned()))
    }

    /// Turns a folder with all keys of the ConfigMap into the volume that the program expects. Blocks.
    pub(super) fn project(&self, folder: &Path) -> Result<(), Failure> {
        if !self.items.is_empty() {
            self.select_items(folder)?;
        }
        // As with the kubelet, a mount point replaces a file of the same name.
        for mount_point in self.mount_points() {
            // For the mount point `a/b`, the name `a` must be free for a folder.
            let name: PathBuf = mount_point.iter().take(1).collect();
            disk::remove(&folder.join(name))?;
        }
        Ok(())
    }

    /// Replaces the keys in `folder` with the files that `items` names.
    fn select_items(&self, folder: &Path) -> Result<(), Failure> {
        // Move all keys aside first, since an item's path may be the name of another key.
        let listed = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
        let entries = folder.join(ENTRIES);
        disk::create_folders(&entries)?;
        for entry in listed {
            disk::rename(&entry.path(), &entries.join(entry.file_name()))?;
        }

        // Copy instead of renaming, since several items may use one key.
        for Item { key, path, .. } in &self.items {
            let refusal = |problem| Failure::Refused(format!("the pod's volume has the item {key:?}, {problem}"));
            let path = relative(path).ok_or_else(|| refusal("whose path leads out of the volume"))?;
            let entry = match relative(key).map(|key| entries.join(key)).filter(|entry| entry.is_file()) {
                Some(entry) => File::open(entry)?,
                None if self.optional => continue,
                None => return Err(refusal("which the ConfigMap lacks: add that entry, or make the volume optional")),
            };
            let file = folder.join(path);
            disk::create_folders(file.parent().unwrap_or(folder))?;
            // Of two items with one path, the later one counts.
            disk::remove(&file)?;
            // The caller sets the item's mode afterwards, from `Self::mode`.
            write_file(entry, &file, Mode::Plain)?;
        }
        Ok(disk::remove(&entries)?)
    }

    /// The folders that the follower must create for nested mounts. The container runtime can't, since the program's
    /// mount is read-only.
    pub(super) fn mount_points(&self) -> impl Iterator<Item = PathBuf> {
        self.mount_points.iter().filter_map(|path| relative(path))
    }

    /// The mode that the volume asks for, for the file at this relative path.
    pub(super) fn mode(&self, path: &Path) -> u32 {
        let item = self.items.iter().rfind(|item| relative(&item.path).as_deref() == Some(path));
        item.map_or(self.default_mode, |item| item.mode) & 0o777
    }
}

/// The folder with a volume's present files. The kubelet writes each update to a new folder, and then switches
/// `..data`.
fn data_folder(volume: &Path) -> Result<PathBuf, SyncError> {
    let name = fs::read_link(volume.join(DATA)).map_err(SyncError::reading(volume))?;
    Ok(volume.join(name))
}

/// Packs a volume into the same archive that the mesh stores for these files, so that their hashes can be compared. A
/// ConfigMap's 1 MiB fits in memory.
fn read_archive(volume: &Path) -> Result<Vec<u8>, SyncError> {
    let version = data_folder(volume)?;
    let archive = Snapshot::scan(&version)?.content()?;
    // The kubelet deletes a version after it has switched the symlink. If the symlink has moved, the archive may lack
    // files.
    if data_folder(volume).ok() == Some(version) { Ok(archive) } else { Err(SyncError::Changed(volume.to_owned())) }
}

/// Removes `.` segments. None if the path is empty, may lead out of its folder, or begins with the reserved `..`.
fn relative(path: &Path) -> Option<PathBuf> {
    let cleaned: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
    let stays_inside = cleaned.components().all(|part| matches!(part, Component::Normal(_)));
    let is_reserved = cleaned.iter().next()?.as_encoded_bytes().starts_with(b"..");
    (stays_inside && !is_reserved).then_some(cleaned)
}
