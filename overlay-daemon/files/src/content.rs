//! How files are told apart as values: by the name of their content, and by their content type.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use overlay_client::content::{InvalidJson, JsonCheck, flag_warning, is_json, stored_type};
use overlay_client::{ObjectName, Value, Version};

/// The content type of a folder. Its content is a tar archive that has only files and folders.
///
/// The archive is not compressed. Its entries are in the order of their names, without times and owners, and with the
/// modes 644 and 755. A value with any other content type is one file, even an ordinary `.tar`.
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

/// The content type of a file. `content` is None if it is large.
pub(crate) fn file_type(name: &Path, mode: Mode, content: Option<&[u8]>) -> String {
    let media_type = match stored_type(named_type(name), content.unwrap_or_default()) {
        "" => guessed_type(name),
        stored => stored,
    };
    match mode {
        Mode::Plain => media_type.to_owned(),
        Mode::Executable => format!("{media_type}{EXECUTABLE}"),
    }
}

fn guessed_type(name: &Path) -> &'static str {
    match mime_guess::from_path(name).first_raw() {
        Some("text/x-yaml") => "application/yaml", // RFC 9512
        Some(known) => known,
        None => "application/octet-stream",
    }
}

/// The type that the writer has chosen by a file's name, or an empty one. Most extensions don't count, since the names
/// of flags have them too: `export.pdf`, `features.ai`.
pub(crate) fn named_type(name: &Path) -> &'static str {
    let guessed = guessed_type(name);
    let is_text = name.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("txt"));
    if is_text || is_json(guessed) { guessed } else { "" }
}

/// Why readers would not get a file, or an entry of a ConfigMap, as its writer meant it: it is a flag such as `False`, or
/// broken JSON. This concerns only a file that becomes a value of its own. The text leaves out its name and content.
#[must_use]
pub fn file_warning(name: &Path, content: &[u8]) -> Option<String> {
    let named = named_type(name);
    if is_json(named) {
        return JsonCheck::whole(content).err().map(json_warning);
    }
    flag_warning(named, content).map(|warning| format!("{warning}. If it is text, end its name with .txt"))
}

pub(crate) fn json_warning(fault: InvalidJson) -> String {
    format!("it is {fault}, so the libraries can't parse it")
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
