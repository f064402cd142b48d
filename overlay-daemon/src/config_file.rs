//! Reads and validates the configuration files, `overlay.toml` and the peers file.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use overlay_protocol::config::{self, ConfigError, DaemonConfig, PeersConfig};
use overlay_transport::system::text;

/// Maximum size of a configuration file, in bytes.
const MAX_BYTES: u64 = 1 << 20;

/// Why a configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("{}: cannot be read: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is not valid. The message has one line for each error.
    #[error("{}", errors.iter().map(|error| format!("{}: {error}", path.display())).collect::<Vec<_>>().join("\n"))]
    Invalid {
        /// The file.
        path: PathBuf,
        /// Every error in the file.
        errors: Vec<ConfigError>,
    },
}

/// Reads and validates the `overlay.toml` at `path`, or the [newer one](config::NEWER_FILE_SUFFIXES) beside it.
///
/// # Errors
/// The file cannot be read or is not valid.
pub fn read_daemon(path: &Path) -> Result<DaemonConfig, FileError> {
    let path = &newest(path);
    config::parse_daemon(&read(path)?).map_err(|errors| FileError::Invalid { path: path.to_owned(), errors })
}

/// Warnings about fields of the `overlay.toml` at `path` that are ignored.
#[must_use]
pub fn warnings(path: &Path) -> Vec<String> {
    let path = &newest(path);
    let ignored = read(path).map(|text| config::ignored_fields(&text)).unwrap_or_default();
    ignored.into_iter().map(|field| format!("{}: {field}", path.display())).collect()
}

/// Reads and validates the peers file at `path`. With `daemon`, the rules that concern both
/// files are checked too.
///
/// # Errors
/// The file cannot be read or is not valid.
pub fn read_peers(path: &Path, daemon: Option<&DaemonConfig>) -> Result<PeersConfig, FileError> {
    config::parse_peers_for(&read(path)?, daemon).map_err(|errors| FileError::Invalid { path: path.to_owned(), errors })
}

/// The file that is read for the `overlay.toml` at `path`.
#[must_use]
pub fn newest(path: &Path) -> PathBuf {
    newer(path).into_iter().rfind(|newer| newer.exists()).unwrap_or_else(|| path.to_owned())
}

/// The files that take the place of the `overlay.toml` at `path`, if they exist.
#[must_use]
pub fn newer(path: &Path) -> [PathBuf; config::NEWER_FILE_SUFFIXES.len()] {
    config::NEWER_FILE_SUFFIXES.map(|suffix| {
        let mut newer = path.as_os_str().to_owned();
        newer.push(suffix);
        newer.into()
    })
}

fn read(path: &Path) -> Result<String, FileError> {
    let read = || {
        let mut bytes = Vec::new();
        File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_BYTES {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("more than {MAX_BYTES} bytes")));
        }
        Ok(text::decode(bytes)?)
    };
    read().map_err(|source| FileError::Read { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operators up to 0.11 write such files, and people have copied them.
    #[test]
    fn the_newest_file_beside_the_named_one_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("overlay.toml");
        let recorded = include_str!("../../tests/fixtures/releases/0.11.0/overlay.toml");
        let expected = config::parse_daemon(recorded).unwrap();
        for name in ["overlay.toml", "overlay.toml.since-0.2", "overlay.toml.since-0.3", "overlay.toml.since-0.13"] {
            let file = folder.path().join(name);
            std::fs::write(&file, recorded).unwrap();
            assert_eq!(read_daemon(&path).unwrap(), expected, "{name}");
            std::fs::write(&file, "outdated").unwrap();
        }
    }

    #[test]
    fn a_file_is_decoded_by_its_byte_order_mark() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let utf16: Vec<u8> = "\u{feff}# é\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, utf16).unwrap();
        assert_eq!(read(&path).unwrap(), "# é\r\n");
        std::fs::write(&path, b"\n# caf\xe9\n").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("line 2: not valid UTF-8"));
    }
}
