//! How files are told apart as values: by the name of their content, and by their content type.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use overlay_client::{ObjectName, Value, Version};

/// The content type of a folder. Its content is a tar archive that has only files and folders.
pub const FOLDER_TYPE: &str = "application/vnd.overlay.folder.v1+tar";
/// What the content types of all versions of that format begin with.
const ANY_FOLDER_TYPE: &str = "application/vnd.overlay.folder.";
/// The content type of an executable file ends with this.
const EXECUTABLE: &str = "; executable=true";

/// What a value says about the permissions of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Plain,
    /// Folders have this one too.
    Executable,
}

impl Mode {
    pub(crate) fn of_bits(bits: u32) -> Self {
        if bits & 0o100 == 0 { Self::Plain } else { Self::Executable }
    }

    pub(crate) fn bits(self) -> u32 {
        match self {
            Self::Plain => 0o644,
            Self::Executable => 0o755,
        }
    }
}

/// What a value becomes on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    File(Mode),
    Folder,
}

impl Form {
    /// # Errors
    /// The value is a folder in a later format.
    pub(crate) fn of(value: &Value) -> Result<Self, String> {
        match value.content_type().unwrap_or_default() {
            FOLDER_TYPE => Ok(Self::Folder),
            later if later.starts_with(ANY_FOLDER_TYPE) => {
                Err(format!("the folder has the format {later}, which needs a later version of the follower"))
            }
            file if file.ends_with(EXECUTABLE) => Ok(Self::File(Mode::Executable)),
            _ => Ok(Self::File(Mode::Plain)),
        }
    }
}

/// The content type of a file, by its extension.
pub(crate) fn file_type(name: &Path, mode: Mode) -> String {
    let media_type = match mime_guess::from_path(name).first_raw() {
        Some("text/x-yaml") => "application/yaml", // RFC 9512
        Some(known) => known,
        None => "application/octet-stream",
    };
    match mode {
        Mode::Plain => media_type.to_owned(),
        Mode::Executable => format!("{media_type}{EXECUTABLE}"),
    }
}

/// The BLAKE3 hash of a value's content, whether that is an object or not.
#[must_use]
pub fn content_name(value: &Value) -> ObjectName {
    value.object().unwrap_or_else(|| ObjectName::of(&value.bytes().unwrap_or_default()))
}

/// The files of a folder's content, by their names.
///
/// # Errors
/// The content is no archive.
pub fn folder_files(content: &[u8]) -> io::Result<BTreeMap<String, Bytes>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(content).entries()? {
        let mut entry = entry?;
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        files.insert(entry.path()?.to_string_lossy().into_owned(), bytes.into());
    }
    Ok(files)
}

/// One write of a key. Setting the same files again changes `key_version`, but not their hash, `content`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) key_version: Version,
    pub(crate) content: ObjectName,
    /// Whether this is the new version of a rollout, which may be harmful even if the program accepts it.
    pub(crate) is_on_trial: bool,
}

impl Revision {
    pub(crate) fn new(key_version: Version, content: ObjectName) -> Self {
        Self { key_version, content, is_on_trial: false }
    }

    pub(crate) fn on_trial(self) -> Self {
        Self { is_on_trial: true, ..self }
    }

    pub(crate) fn of(value: &Value) -> Self {
        Self::new(value.version(), content_name(value))
    }
}

/// The first eight digits of a content's name, for people.
#[must_use]
pub fn short_name(name: ObjectName) -> String {
    name.0.iter().take(4).map(|byte| format!("{byte:02x}")).collect()
}
