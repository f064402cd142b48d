//! The state folder, in which a follower keeps the files that its program must not see.
//!
//! The state is beside the view if possible: for `/etc/nginx/live`, it is in `/etc/nginx/..live.overlay`. If the view
//! is a volume of its own, or its parent is not writable, the state is a hidden folder inside the view.
//!
//! | Name | Is |
//! | --- | --- |
//! | `record` | the [`Record`], with the state that survives a restart. The follower holds a lock on it |
//! | `candidate/` | the staging folder, with the next version |
//! | `files` | the inventory |
//! | `fallback` | the version that a rollback restores |
//! | `trash/` | old files that are yet to be deleted, or that the follower may not delete |

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

use super::fallback::{Acceptance, Fallback};
use super::inventory::Inventory;
use super::layout::FileSet;
use crate::content::short_name;
use crate::follower::disk;
use crate::follower::selector_state::SelectorState;

/// The format number of [`Record`]. Adding a field does not change the number.
const FORMAT: u32 = 1;
const RECORD: &str = "record";
const FILES: &str = "files";
/// The record is padded to this size and overwritten with one call. So it can be changed on a full volume.
const RECORD_BYTES: usize = 2_048;
/// A longer name is replaced by a hash, since a file's name has at most 255 bytes.
const MAX_LABEL_BYTES: usize = 200;
/// The mode bits that let other users read and enter a folder.
const OTHERS_MAY_LIST: u32 = 0o005;

/// The state that a follower needs after a restart. The `serde` renames are the names in the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The key that `newest` and `fallback` belong to. Both are dropped if the follower restarts with another key.
    pub(super) key: String,
    /// The mesh's `Version` of the last write that the follower has set out to apply.
    /// It keeps an older write, as from a lagging daemon, from replacing newer files.
    pub(super) newest: Option<String>,
    /// The hash of the version that was last installed or accepted. The next two fields describe that version.
    pub(super) content: Option<ObjectName>,
    #[serde(rename = "standing")]
    pub(super) acceptance: Acceptance,
    /// A version on trial never becomes the fallback, or a later rollback could restore a rejected version.
    #[serde(rename = "is_candidate")]
    pub(super) is_on_trial: bool,
    pub(super) fallback: Option<Fallback>,
    #[serde(rename = "origin")]
    pub(super) selector_state: SelectorState,
}

/// The stored form of a record: its fields, and `format` beside them.
#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    #[serde(flatten)]
    record: T,
}

/// An open state folder. The lock on its record keeps a second follower out.
#[derive(Debug)]
pub(super) struct StateFolder {
    path: PathBuf,
    record: disk::Lock,
}

/// A name for the state of a path, in a folder that many followers share, such as `--state-dir` or `/tmp`.
pub(super) fn unique_name(path: &Path) -> String {
    let normal: PathBuf = path.components().collect();
    format!("overlay-{}", short_name(ObjectName::of(normal.as_os_str().as_bytes())))
}

/// The name of the state folder for `path` inside its ancestor `folder`. No usual glob matches the name, and `value
/// sync` skips it.
fn hidden_name(path: &Path, folder: &Path) -> String {
    let parts = path.strip_prefix(folder).unwrap_or(path).iter();
    let label: String = parts.map(|part| format!("{}.", part.to_string_lossy())).collect();
    if label.len() > MAX_LABEL_BYTES { format!("..{}", unique_name(path)) } else { format!("..{label}overlay") }
}

/// The possible state folders, best first. All are on the view's volume, so that the state lasts as long as the files.
fn default_locations(path: &Path, view: &Path) -> Vec<PathBuf> {
    let inside = view.join(hidden_name(path, view));
    // For a single file, `path` differs from `view`. If that view is a top-level folder such as /etc, the state stays
    // inside the view. No program loads all of such a folder.
    let is_shared = |above: &Path| path != view && above.parent().is_none();
    // If an earlier run has put its state inside the view, it stays there, or the record would be lost.
    match view.parent() {
        Some(above) if !inside.exists() && !is_shared(above) && disk::is_same_mount(above, view) => {
            vec![above.join(hidden_name(path, above)), inside]
        }
        _ => vec![inside],
    }
}

impl StateFolder {
    /// Opens and locks the state folder for `path`. `parent` is the user's `--state-dir`.
    pub(super) fn open(path: &Path, view: &Path, parent: Option<&Path>) -> io::Result<Self> {
        let locations = match parent {
            Some(parent) => {
                let explain = |error| io::Error::other(format!("--state-dir {}: {error}", parent.display()));
                disk::create_folders(parent).and_then(|()| disk::require_writable(parent)).map_err(explain)?;
                vec![parent.join(unique_name(path))]
            }
            None => default_locations(path, view),
        };
        // If anybody may list the view, anybody may list the state too. A program that walks its folders may otherwise
        // fail on the state folder. The state in a `--state-dir` is always private.
        let is_public = parent.is_none() && fs::metadata(view)?.mode() & OTHERS_MAY_LIST == OTHERS_MAY_LIST;
        let mode = if is_public { 0o755 } else { 0o700 };
        // Use the first location that works, or fail with the last error. If another user has taken the name,
        // `own_folder` appends this user's id to it, so the result may differ from `location`.
        let mut created = Err(io::ErrorKind::NotFound.into());
        for location in locations {
            created = disk::own_folder(&location, mode);
            if created.is_ok() {
                break;
            }
        }
        let path = created?;
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600);
        let record = disk::lock(options.open(path.join(RECORD))?)?;
        Ok(Self { path, record })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.path.join("candidate")
    }

    pub(super) fn fallback(&self) -> PathBuf {
        self.path.join("fallback")
    }

    pub(super) fn trash(&self) -> PathBuf {
        self.path.join("trash")
    }

    /// Whether the locked record is still at its path. Somebody may have removed the folder.
    pub(super) fn is_attached(&self) -> bool {
        disk::is_at(self.record.file(), &self.path.join(RECORD))
    }

    /// Reads the record. None if no record was ever written. A damaged record, as after a power loss, reads as the
    /// default. A record of another format is an error.
    pub(super) fn read(&self) -> io::Result<Option<Record>> {
        #[derive(Deserialize)]
        struct Unread {}
        let mut bytes = Vec::new();
        if self.record.file().take(RECORD_BYTES as u64).read_to_end(&mut bytes)? == 0 {
            return Ok(None);
        }
        // Check the format alone first, since a later format may not parse as a `Record`.
        if let Ok(Versioned { format, record: Unread {} }) = serde_json::from_slice(&bytes)
            && format != FORMAT
        {
            let advice = "which needs a later version of the follower: use that, or remove the folder";
            return Err(io::Error::other(format!("{} has the format {format}, {advice}", self.path.display())));
        }
        Ok(Some(serde_json::from_slice(&bytes).unwrap_or_default()))
    }

    /// Reads the saved inventory, and the hash of the version that it describes. With these, a restarted follower
    /// recognizes the files in place. None if the inventory is missing or damaged.
    pub(super) fn read_inventory(&self) -> Option<FileSet> {
        let file = File::open(self.path.join(FILES)).ok()?;
        let (content, inventory) = serde_json::from_reader(BufReader::new(file)).ok()?;
        Some(FileSet { content, inventory })
    }

    /// Saves the inventory of the version `content`. The rename keeps a crash of the follower from leaving half a file.
    pub(super) fn write_inventory(&self, content: ObjectName, inventory: &Inventory) -> io::Result<()> {
        let scratch = self.path.join("files-new");
        disk::remove(&scratch)?;
        let mut file = BufWriter::new(disk::create_private_file(&scratch)?);
        serde_json::to_writer(&mut file, &(content, inventory))?;
        file.flush()?;
        disk::rename(&scratch, &self.path.join(FILES))
    }

    /// Overwrites the record in place. The padding is spaces, which a JSON parser skips.
    pub(super) fn write(&self, record: &Record) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&Versioned { format: FORMAT, record })?;
        bytes.resize(RECORD_BYTES.max(bytes.len()), b' ');
        disk::overwrite(self.record.file(), &bytes)
    }
}
