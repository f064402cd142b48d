//! Reads a backup from its beginning to its end, and checks it.
//!
//! A user may have unpacked the archive and packed it again. So the reader accepts the backup's files in any order and
//! in any folder, and skips unrelated files.
//!
//! The crate `tar` only parses the headers. Its own reader is not used, because it does blocking I/O and loads extended
//! headers of any size into memory.

use std::io;

use overlay_client::{ObjectName, printable};
use overlay_transport::system::text;
use tar::{EntryType, Header, PaxExtensions};
use tokio::io::{AsyncRead, AsyncReadExt, BufReader, Take};

use super::format::{self, BLOCK_BYTES, CHECKSUMS, INDEX, MAX_INDEX_BYTES, OBJECTS, ORIGIN, Origin};
use crate::values::READ_BYTES;

/// The size limit for the origin, for the checksums, and for each extended header.
const MAX_SMALL_BYTES: u64 = 1 << 20;
/// The magic bytes of each compression format, and the program that decompresses it.
const COMPRESSIONS: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "gunzip"),
    (b"\x28\xb5\x2f\xfd", "unzstd"),
    (b"\xfd7zXZ", "unxz"),
    (b"BZh", "bunzip2"),
    (b"\x04\x22\x4d\x18", "unlz4"),
    (b"PK\x03\x04", "funzip"),
];

/// Why a backup can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "it is no archive of 'value backup'. To restore the output of 'value list -o json', run \
         'value replace PREFIX --lines -- cat FILE'"
    )]
    NoArchive,
    #[error("it is an archive without {INDEX}, so it is no backup")]
    NoIndex,
    #[error("it is compressed: run '{0} < FILE | overlay-daemon value restore PREFIX -'")]
    Compressed(&'static str),
    #[error("it has {0}, which needs a later version of this program")]
    LaterVersion(String),
    #[error("the backup is incomplete")]
    CutOff,
    #[error("the backup is damaged: {0} has changed. Use another copy")]
    Damaged(String),
    #[error(
        "the backup is damaged: {0} does not match its checksum. If you have edited it on purpose, pack the archive \
         again without {CHECKSUMS}"
    )]
    Edited(&'static str),
    #[error(
        "it has {0} twice, as after 'tar -u' or '>>'. To restore the later one, unpack the archive with 'tar -xif' and \
         pack it again, without {CHECKSUMS} if you have edited a file"
    )]
    Repeated(&'static str),
    #[error("its {0} is a link or a sparse file: pack it again with 'tar -ch --hard-dereference'")]
    NoPlainFile(String),
    #[error("its {file} has {size} bytes, and a restore reads at most {} MiB", .max_bytes >> 20)]
    TooLarge { file: &'static str, size: u64, max_bytes: u64 },
}

/// The index and the origin of a backup. Its objects are streamed, and not kept in memory.
pub(super) struct Backup {
    pub(super) index: Vec<u8>,
    /// None if the archive has no origin, as in a backup by version 0.12.
    pub(super) origin: Option<Origin>,
}

/// A streaming reader of a backup.
///
/// Call [`Self::next_object`] until it returns None, and then [`Self::finish`]. After each object is returned, read it
/// through [`Self::content`], check it with [`Self::verify`], or do neither to skip it.
pub(super) struct Reader<R> {
    /// The archive. The limit of the `Take` is the number of unread bytes in the current file.
    input: Take<BufReader<R>>,
    /// The bytes between the end of the current file and the next header.
    padding: u64,
    position: Position,
    index: Option<Vec<u8>>,
    origin: Option<Vec<u8>>,
    checksums: Option<Vec<u8>>,
    /// The name of an index in an unknown format. If the known index is missing, the error asks for a later version.
    later_index: Option<String>,
}

/// Where the reader is in the archive. This decides what it means if the next block is not a valid header.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Start,
    InArchive,
    /// The last block had only zeros, which ends a tar archive. Another archive may have been appended.
    AfterEnd,
}

/// What the headers say about a file.
struct Member {
    /// The last part of its path.
    name: String,
    kind: EntryType,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(source: R) -> Self {
        let input = BufReader::with_capacity(READ_BYTES, source).take(0);
        let position = Position::Start;
        Self { input, padding: 0, position, index: None, origin: None, checksums: None, later_index: None }
    }

    /// Advances to the next object, and returns its name. Keeps the index, origin and checksums if it passes them.
    pub(super) async fn next_object(&mut self) -> Result<Option<ObjectName>, ReadError> {
        while let Some(Member { name, kind }) = self.next_member().await? {
            let object = format::object_of(&name);
            let is_backup_file = object.is_some() || [INDEX, ORIGIN, CHECKSUMS].contains(&name.as_str());
            if is_backup_file && !kind.is_file() {
                return Err(ReadError::NoPlainFile(name));
            }
            match name.as_str() {
                _ if object.is_some() => return Ok(object),
                INDEX => keep(&mut self.index, &mut self.input, INDEX, MAX_INDEX_BYTES).await?,
                ORIGIN => keep(&mut self.origin, &mut self.input, ORIGIN, MAX_SMALL_BYTES).await?,
                CHECKSUMS => keep(&mut self.checksums, &mut self.input, CHECKSUMS, MAX_SMALL_BYTES).await?,
                other if format::is_any_index(other) => self.later_index = Some(printable(other)),
                _ => {}
            }
        }
        Ok(None)
    }

    /// A reader of the current object. Its `limit()` is the number of unread bytes.
    pub(super) fn content(&mut self) -> &mut Take<impl AsyncRead + Unpin> {
        &mut self.input
    }

    /// Reads the current object, and checks that its hash is `name`.
    pub(super) async fn verify(&mut self, name: ObjectName) -> Result<(), ReadError> {
        let mut hasher = blake3::Hasher::new();
        let mut piece = Vec::with_capacity(READ_BYTES);
        while self.input.read_buf(&mut piece).await? > 0 {
            hasher.update(&piece);
            piece.clear();
        }
        if self.input.limit() > 0 {
            return Err(ReadError::CutOff);
        }
        check_name(name, ObjectName(hasher.finalize().into()))
    }

    /// Skips the remaining objects, and checks the other files.
    pub(super) async fn finish(mut self) -> Result<Backup, ReadError> {
        while self.next_object().await?.is_some() {}
        let Some(index) = self.index else {
            return Err(self.later_index.map_or(ReadError::NoIndex, ReadError::LaterVersion));
        };
        if let Some(checksums) = &self.checksums {
            check_sum(checksums, INDEX, &index)?;
            if let Some(origin) = &self.origin {
                check_sum(checksums, ORIGIN, origin)?;
            }
        }
        let origin = self.origin.map(parse_origin).transpose()?;
        Ok(Backup { index, origin })
    }

    /// Advances to the next file. If its path or size does not fit into a tar header, an extended header (GNU or PAX)
    /// comes first and has the real value.
    async fn next_member(&mut self) -> Result<Option<Member>, ReadError> {
        let mut long_path = None;
        let mut large_size = None;
        while let Some(header) = self.next_header().await? {
            let size = header.entry_size().map_err(|_| damaged_header())?;
            self.begin_content(size);
            match header.entry_type() {
                EntryType::GNULongName => long_path = Some(self.read_extension().await?),
                EntryType::XHeader => {
                    for field in PaxExtensions::new(&self.read_extension().await?).flatten() {
                        match field.key_bytes() {
                            b"path" => long_path = Some(field.value_bytes().to_vec()),
                            b"size" => large_size = field.value().ok().and_then(|size| size.parse().ok()),
                            _ => {}
                        }
                    }
                }
                kind => {
                    self.begin_content(large_size.unwrap_or(size));
                    let path = long_path.unwrap_or_else(|| header.path_bytes().into_owned());
                    let path = String::from_utf8_lossy(&path);
                    let name = path.trim_end_matches('\0').rsplit('/').next().unwrap_or_default();
                    return Ok(Some(Member { name: name.to_owned(), kind }));
                }
            }
        }
        Ok(None)
    }

    fn begin_content(&mut self, size: u64) {
        self.input.set_limit(size);
        self.padding = format::padding(size) as u64;
    }

    async fn read_extension(&mut self) -> Result<Vec<u8>, ReadError> {
        read_whole(&mut self.input, "extended header", MAX_SMALL_BYTES).await
    }

    /// Skips the rest of the current file, and reads the next header. Returns None at the end of the input.
    ///
    /// It reads on past the zero blocks that end an archive, because a `StableFile` may notice only at the end of the
    /// input that the backup has changed while it was read.
    async fn next_header(&mut self) -> Result<Option<Header>, ReadError> {
        self.skip_content().await?;
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        loop {
            block.clear();
            self.input.get_mut().take(BLOCK_BYTES as u64).read_to_end(&mut block).await?;
            let is_whole = block.len() == BLOCK_BYTES;
            if is_whole && block.iter().all(|byte| *byte == 0) {
                self.position = Position::AfterEnd;
                continue;
            }
            if is_whole && let Some(header) = valid_header(&block) {
                self.position = Position::InArchive;
                return Ok(Some(header));
            }
            return match self.position {
                Position::Start => Err(explain_beginning(&block)),
                _ if is_whole => Err(damaged_header()),
                // The end marker is missing, so files may be missing too, such as the checksums.
                Position::InArchive => Err(ReadError::CutOff),
                // Ignore a partial block. With `2>&1`, the backup command's last message follows the archive.
                Position::AfterEnd => Ok(None),
            };
        }
    }

    async fn skip_content(&mut self) -> Result<(), ReadError> {
        let padding = std::mem::take(&mut self.padding);
        self.input.set_limit(self.input.limit().saturating_add(padding));
        tokio::io::copy_buf(&mut self.input, &mut tokio::io::sink()).await?;
        if self.input.limit() > 0 { Err(ReadError::CutOff) } else { Ok(()) }
    }
}

/// Checks that the bytes of the object `name`, whose hash is `actual`, are unchanged.
pub(super) fn check_name(name: ObjectName, actual: ObjectName) -> Result<(), ReadError> {
    if name == actual { Ok(()) } else { Err(ReadError::Damaged(format::object_path(name))) }
}

/// Reads a file into `kept`. Fails if the archive has already had a file of that name.
async fn keep(
    kept: &mut Option<Vec<u8>>,
    content: &mut Take<impl AsyncRead + Unpin>,
    file: &'static str,
    max_bytes: u64,
) -> Result<(), ReadError> {
    if kept.is_some() {
        return Err(ReadError::Repeated(file));
    }
    *kept = Some(read_whole(content, file, max_bytes).await?);
    Ok(())
}

async fn read_whole(
    content: &mut Take<impl AsyncRead + Unpin>,
    file: &'static str,
    max_bytes: u64,
) -> Result<Vec<u8>, ReadError> {
    let size = content.limit();
    if size > max_bytes {
        return Err(ReadError::TooLarge { file, size, max_bytes });
    }
    let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    content.read_to_end(&mut bytes).await?;
    if content.limit() > 0 { Err(ReadError::CutOff) } else { Ok(bytes) }
}

/// Parses a whole block as a tar header. None if its checksum is wrong.
fn valid_header(block: &[u8]) -> Option<Header> {
    let mut header = Header::from_byte_slice(block).clone();
    let written = header.cksum().ok()?;
    header.set_cksum();
    (header.cksum().ok()? == written).then_some(header)
}

fn damaged_header() -> ReadError {
    ReadError::Damaged("a header, or the length of a file,".to_owned())
}

/// Chooses the error for an input whose first block is not a valid header.
fn explain_beginning(block: &[u8]) -> ReadError {
    if let Some((_, program)) = COMPRESSIONS.iter().find(|(magic, _)| block.starts_with(magic)) {
        return ReadError::Compressed(program);
    }
    if block.len() == BLOCK_BYTES {
        let header = Header::from_byte_slice(block);
        let is_tar = header.as_gnu().is_some() || header.as_ustar().is_some();
        if is_tar {
            return damaged_header();
        }
    }
    // A tar header begins with the file's path. If that is how a backup begins, this is a broken backup.
    let begins_alike = |name: &str| name.bytes().zip(block).all(|(expected, byte)| expected == *byte);
    match begins_alike(OBJECTS) || begins_alike(INDEX) {
        true if block.len() < BLOCK_BYTES => ReadError::CutOff,
        true => damaged_header(),
        false => ReadError::NoArchive,
    }
}

fn check_sum(checksums: &[u8], file: &'static str, content: &[u8]) -> Result<(), ReadError> {
    let expected = format::checksum_line(file, content);
    let is_listed = String::from_utf8_lossy(checksums).lines().any(|line| line == expected);
    if is_listed { Ok(()) } else { Err(ReadError::Edited(file)) }
}

fn parse_origin(bytes: Vec<u8>) -> Result<Origin, ReadError> {
    let origin = text::decode(bytes).ok().and_then(|text| serde_json::from_str(&text).ok());
    origin.ok_or_else(|| ReadError::Damaged(ORIGIN.to_owned()))
}

#[cfg(test)]
mod tests;
