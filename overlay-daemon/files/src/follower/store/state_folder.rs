//! The folder in which a follower keeps what its program must not see.
//!
//! | Name | Is |
//! | --- | --- |
//! | `record` | the [`Record`]. The follower holds a lock on it |
//! | `candidate/` | the next version |
//! | `files` | the inventory of the present version |
//! | `fallback` | the version to go back to |
//! | `trash/` | what the follower may not delete of old versions |

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

use super::fallback::{Fallback, Acceptance};
use super::inventory::Inventory;
use super::layout::FileSet;
use crate::content::short_name;
use crate::follower::action::Origin;
use crate::follower::disk;

/// The version of [`Record`]. Members may be added without a new one.
const FORMAT: u32 = 1;
const RECORD: &str = "record";
const FILES: &str = "files";
/// The record is padded to this size and overwritten with one call. So it can be changed on a full volume.
const RECORD_BYTES: usize = 2_048;
/// A longer name is replaced by a hash, since a file's name has at most 255 bytes.
const MAX_LABEL_BYTES: usize = 200;

/// What a follower needs to know after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The key that `newest` is about.
    pub(super) key: String,
    /// The last version of the key that the follower has believed.
    pub(super) newest: Option<String>,
    /// The content that was last installed or accepted, and what the program has said to it.
    pub(super) content: Option<ObjectName>,
    #[serde(rename = "standing")]
    pub(super) acceptance: Acceptance,
    /// Whether that content is the staging of a rollout. It is none to go back to, or it could outlast its own failure.
    #[serde(rename = "is_candidate")]
    pub(super) is_on_trial: bool,
    pub(super) fallback: Option<Fallback>,
    pub(super) origin: Origin,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    #[serde(flatten)]
    record: T,
}

#[derive(Debug)]
pub(super) struct StateFolder {
    path: PathBuf,
    record: disk::Lock,
}

/// A name for the state of a path, in a folder that many followers share.
pub(super) fn unique_name(path: &Path) -> String {
    let normal: PathBuf = path.components().collect();
    format!("overlay-{}", short_name(ObjectName::of(normal.as_os_str().as_bytes())))
}

/// The name of the state of `path` in a folder above it. No usual pattern matches it, and `value sync` leaves it out.
fn hidden_name(path: &Path, folder: &Path) -> String {
    let parts = path.strip_prefix(folder).unwrap_or(path).iter();
    let label: String = parts.map(|part| format!("{}.", part.to_string_lossy())).collect();
    if label.len() > MAX_LABEL_BYTES { format!("..{}", unique_name(path)) } else { format!("..{label}overlay") }
}

/// Where the state may be, best first. It is on the files' volume, so that it lasts as long as they do.
fn default_places(path: &Path, view: &Path) -> Vec<PathBuf> {
    let inside = view.join(hidden_name(path, view));
    // No program takes all of a folder such as /etc or /tmp for its own.
    let is_shared = |above: &Path| path != view && above.parent().is_none();
    match view.parent() {
        Some(above) if !inside.exists() && !is_shared(above) && disk::is_same_mount(above, view) => {
            vec![above.join(hidden_name(path, above)), inside]
        }
        _ => vec![inside],
    }
}

impl StateFolder {
    /// Opens and locks the state of `path`. The program reads the folder `view`, and the user has chosen `parent`.
    pub(super) fn open(path: &Path, view: &Path, parent: Option<&Path>) -> io::Result<Self> {
        let places = match parent {
            Some(parent) => {
                let explain = |error| io::Error::other(format!("--state-dir {}: {error}", parent.display()));
                disk::create_folders(parent).and_then(|()| disk::require_writable(parent)).map_err(explain)?;
                vec![parent.join(unique_name(path))]
            }
            None => default_places(path, view),
        };
        // A program that walks its folder may fail at one that it can't list.
        let is_public = parent.is_none() && fs::metadata(view)?.mode() & 0o005 == 0o005;
        let mut created = Err(io::ErrorKind::NotFound.into());
        for place in places {
            created = created.or_else(|_| disk::own_folder(&place, if is_public { 0o755 } else { 0o700 }));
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

    /// Whether it is still at its path.
    pub(super) fn is_attached(&self) -> bool {
        disk::is_at(self.record.file(), &self.path.join(RECORD))
    }

    /// None if no record was ever written. One that a power loss has damaged says nothing.
    pub(super) fn read(&self) -> io::Result<Option<Record>> {
        #[derive(Deserialize)]
        struct Unread {}
        let mut bytes = Vec::new();
        if self.record.file().take(RECORD_BYTES as u64).read_to_end(&mut bytes)? == 0 {
            return Ok(None);
        }
        if let Ok(Versioned { format, record: Unread {} }) = serde_json::from_slice(&bytes)
            && format != FORMAT
        {
            let advice = "which needs a later version of the follower: use that, or remove the folder";
            return Err(io::Error::other(format!("{} has the format {format}, {advice}", self.path.display())));
        }
        Ok(Some(serde_json::from_slice(&bytes).unwrap_or_default()))
    }

    pub(super) fn read_files(&self) -> Option<FileSet> {
        let file = File::open(self.path.join(FILES)).ok()?;
        let (content, inventory) = serde_json::from_reader(BufReader::new(file)).ok()?;
        Some(FileSet { content, inventory })
    }

    pub(super) fn write_files(&self, content: ObjectName, inventory: &Inventory) -> io::Result<()> {
        let scratch = self.path.join("files-new");
        disk::remove(&scratch)?;
        let mut file = BufWriter::new(disk::create_private_file(&scratch)?);
        serde_json::to_writer(&mut file, &(content, inventory))?;
        file.flush()?;
        disk::rename(&scratch, &self.path.join(FILES))
    }

    pub(super) fn write(&self, record: &Record) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&Versioned { format: FORMAT, record })?;
        bytes.resize(RECORD_BYTES.max(bytes.len()), b' ');
        disk::overwrite(self.record.file(), &bytes)
    }
}
