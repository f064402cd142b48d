//! The content of one value: a file, or a folder as a tar archive. It is produced twice, for its name and for its upload, and
//! is never in memory as a whole.

use std::io::{self, BufReader, BufWriter, Write};
use std::sync::Arc;

use bytes::Bytes;
use overlay_client::ObjectName;
use overlay_client::content::{JsonCheck, is_json};
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc;

use super::error::SyncError;
use super::snapshot::{Item, Shape, Snapshot, SourceFile};
use crate::content::{FOLDER_TYPE, Mode, file_type, file_warning, json_warning, named_type};

/// Content above this size is an object.
const MAX_INLINE_BYTES: u64 = 64 << 10;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub(super) enum Body {
    File(SourceFile),
    Archive(Arc<[Item]>),
}

/// What one reading of a body has found.
#[derive(Debug)]
pub(super) struct Digest {
    pub(super) name: ObjectName,
    pub(super) size: u64,
    /// The content, if it is small enough for a value.
    pub(super) inline: Option<Vec<u8>>,
}

impl Snapshot {
    /// The name of the content that one key gets from these files. It reads them, and blocks.
    ///
    /// # Errors
    /// A file cannot be read, or has changed since the scan.
    pub fn content_name(&self) -> Result<ObjectName, SyncError> {
        Ok(self.body().digest()?.name)
    }

    /// That content itself, for files that are known to be small. It blocks.
    pub(crate) fn content(&self) -> Result<Vec<u8>, SyncError> {
        let mut content = Vec::new();
        self.body().write_to(&mut content)?;
        Ok(content)
    }

    fn body(&self) -> Body {
        match &self.shape {
            Shape::File(file) => Body::File(file.clone()),
            Shape::Folder(items) => Body::Archive(items.as_slice().into()),
        }
    }
}

impl Body {
    pub(super) fn content_type(&self, digest: &Digest) -> String {
        match self {
            Self::File(file) => file_type(&file.name, file.mode, digest.inline.as_deref()),
            Self::Archive(_) => FOLDER_TYPE.to_owned(),
        }
    }

    /// Why readers would not get a file as it was meant. It reads large JSON, and blocks.
    pub(super) fn warning(&self, digest: &Digest) -> Result<Option<String>, SyncError> {
        let Self::File(file) = self else { return Ok(None) };
        let warning = match &digest.inline {
            Some(content) => file_warning(&file.name, content),
            None if is_json(named_type(&file.name)) => {
                let mut check = JsonCheck::default();
                self.write_to(&mut check)?;
                check.finish().err().map(json_warning)
            }
            None => None,
        };
        Ok(warning.map(|warning| format!("{}: {warning}", file.name.display())))
    }

    /// Reads the content. It blocks.
    pub(super) fn digest(&self) -> Result<Digest, SyncError> {
        let mut digester = Digester { hasher: blake3::Hasher::new(), inline: Some(Vec::new()) };
        self.write_to(&mut digester)?;
        let Digester { hasher, inline } = digester;
        Ok(Digest { name: ObjectName(hasher.finalize().into()), size: hasher.count(), inline })
    }

    /// Sends the content in pieces. It blocks, and ends early if the receiver is dropped.
    pub(super) fn send(&self, pieces: &mpsc::Sender<io::Result<Bytes>>) -> Result<(), SyncError> {
        let Err(error) = self.write_to(PieceWriter(pieces)) else { return Ok(()) };
        // The receiver must not take the end of the channel for the end of the content.
        let is_awaited = pieces.blocking_send(Err(io::ErrorKind::UnexpectedEof.into())).is_ok();
        if is_awaited { Err(error.into()) } else { Ok(()) }
    }

    fn write_to(&self, sink: impl Write) -> io::Result<()> {
        let mut sink = BufWriter::with_capacity(BUFFER_BYTES, sink);
        match self {
            Self::File(file) => drop(io::copy(&mut file.open().map_err(SyncError::into_io)?, &mut sink)?),
            Self::Archive(items) => write_archive(items, &mut sink)?,
        }
        sink.flush()
    }
}

/// The same files always give the same bytes: the archive has no times and no owners, and only two modes.
fn write_archive(items: &[Item], sink: impl Write) -> io::Result<()> {
    let mut archive = Builder::new(sink);
    for item in items {
        match item {
            Item::Folder(name) => {
                archive.append_data(&mut header(EntryType::Directory, Mode::Executable, 0), name, io::empty())?;
            }
            Item::File(file) => {
                let capacity = usize::try_from(file.size()).unwrap_or(BUFFER_BYTES).clamp(1, BUFFER_BYTES);
                let content = BufReader::with_capacity(capacity, file.open().map_err(SyncError::into_io)?);
                archive.append_data(&mut header(EntryType::Regular, file.mode, file.size()), &file.name, content)?;
            }
        }
    }
    archive.finish()
}

fn header(kind: EntryType, mode: Mode, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode.bits());
    header.set_size(size);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header
}

struct Digester {
    hasher: blake3::Hasher,
    inline: Option<Vec<u8>>,
}

impl Write for Digester {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        if self.hasher.count() > MAX_INLINE_BYTES {
            self.inline = None;
        }
        if let Some(inline) = &mut self.inline {
            inline.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct PieceWriter<'a>(&'a mpsc::Sender<io::Result<Bytes>>);

impl Write for PieceWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::super::exclude::Excludes;
    use super::*;

    fn archive(snapshot: &Snapshot) -> Body {
        let Shape::Folder(items) = &snapshot.shape else { panic!("a file") };
        Body::Archive(items.clone().into())
    }

    /// The recorded name shows if a new version of a library packs differently, which would reload every follower.
    #[test]
    fn a_config_map_volume_gives_the_same_archive_as_its_entries() {
        let volume = tempfile::tempdir().unwrap();
        let long = "n".repeat(200);
        let entries = [("b.conf", "two"), ("a.conf", "one"), (&long, "")];
        fs::create_dir_all(volume.path().join("..2026_01_01")).unwrap();
        fs::create_dir_all(volume.path().join(".git/objects")).unwrap();
        symlink("..2026_01_01", volume.path().join("..data")).unwrap();
        symlink("gone", volume.path().join("..data_tmp")).unwrap();
        for (name, content) in entries {
            fs::write(volume.path().join("..data").join(name), content).unwrap();
            symlink(format!("..data/{name}"), volume.path().join(name)).unwrap();
        }
        let in_memory = Snapshot::of_files(entries.map(|(name, content)| (name.to_owned(), content.into()))).unwrap();
        let name = archive(&in_memory).digest().unwrap().name;
        let on_disk = Snapshot::scan_without(volume.path(), &Excludes::with_defaults(Vec::new())).unwrap();
        assert_eq!(on_disk.content_name().unwrap(), name);
        assert_eq!(name.to_string(), "b3:6896b937e3e4dfe8a8221a83c27d8c70124864b875bcb4e07b87c0c9c875213b");
    }

    #[test]
    fn a_change_after_the_scan_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a"), "one").unwrap();
        let snapshot = Snapshot::scan(folder.path()).unwrap();
        fs::write(folder.path().join("b"), "new").unwrap();
        assert!(matches!(snapshot.verify(), Err(SyncError::Changed(_))));
        fs::write(folder.path().join("a"), "longer").unwrap();
        assert!(matches!(archive(&snapshot).digest(), Err(SyncError::Changed(_))));
    }
}
