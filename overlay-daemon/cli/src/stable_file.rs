//! Reads one version of a file, or fails.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use overlay_process::blocking;
use overlay_transport::system::clock::Clock;
use tokio::io::{AsyncRead, ReadBuf};

use super::async_file::{self, FileReader};

/// For so many seconds after a change, the next one may leave a file's times as they are: they are coarse, a long write
/// sets them when it begins, and a mapped page only after its writeback.
const UNSETTLED_SECONDS: u64 = 60;

/// With `h`, tar stores what links lead to. A Hugging Face snapshot and a ConfigMap volume have only links.
const FOLDER: &str = "it is a folder. Pass an archive of it on standard input: tar chf - FOLDER | overlay-daemon …";

/// A file whose reads fail once it has changed. Its size and times are compared at each read. A file that has changed
/// recently is also read twice, and both readings must be equal.
pub(super) struct StableFile {
    reader: FileReader,
    opened: Metadata,
    /// Where the reading of a regular file has begun.
    start: u64,
    /// The hash of the first reading, and that of the second so far.
    hashes: Option<(blake3::Hash, blake3::Hasher)>,
}

impl StableFile {
    /// Reads from the file's current position. Pipes and devices are read without a check.
    async fn new(file: File) -> io::Result<Self> {
        let unix_seconds = Clock::start().unix_ms() / 1_000;
        blocking::run(move || Self::at(file, unix_seconds)).await?
    }

    /// Opens the file that a command line names. `-` stands for standard input.
    pub(super) async fn open(path: &Path) -> io::Result<Self> {
        if path.as_os_str() == "-" {
            return Self::stdin().await;
        }
        let file = Self::new(async_file::open(path).await?).await?;
        if file.opened.is_dir() {
            return Err(io::Error::other(FOLDER));
        }
        Ok(file)
    }

    /// Standard input, which a shell may have connected to a file.
    pub(super) async fn stdin() -> io::Result<Self> {
        Self::new(async_file::stdin()?).await
    }

    fn at(mut file: File, unix_seconds: u64) -> io::Result<Self> {
        let opened = file.metadata()?;
        let is_unsettled = unix_seconds.abs_diff(opened.ctime().unsigned_abs()) < UNSETTLED_SECONDS;
        let start = if opened.is_file() { file.stream_position()? } else { 0 };
        let mut hashes = None;
        // Files of /proc and /sys have no blocks, and may differ at each reading.
        if is_unsettled && opened.is_file() && opened.blocks() > 0 {
            let first = blake3::Hasher::new().update_reader((&file).take(opened.len()))?.finalize();
            file.seek(SeekFrom::Start(start))?;
            hashes = Some((first, blake3::Hasher::new()));
        }
        Ok(Self { reader: FileReader::new(file), opened, start, hashes })
    }

    /// As it was when the file was opened.
    pub(super) fn metadata(&self) -> &Metadata {
        &self.opened
    }

    /// Begins again with a regular file that was read to its end. The further reading must be of the same version.
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.reader.file().seek(SeekFrom::Start(self.start))?;
        if let Some((_, second)) = &mut self.hashes {
            second.reset();
        }
        Ok(())
    }

    /// Takes the bytes that were just read, which are none at the end.
    fn has_changed(&mut self, bytes: &[u8]) -> io::Result<bool> {
        if !self.opened.is_file() {
            return Ok(false);
        }
        if let Some((first, second)) = &mut self.hashes {
            second.update(bytes);
            if bytes.is_empty() && second.finalize() != *first {
                return Ok(true);
            }
        }
        let before = &self.opened;
        let now = self.reader.file().metadata()?;
        // Its ctime also changes with its owner or mode, and when another file is renamed over it. Its bytes then stay.
        let attributes = |file: &Metadata| (file.nlink(), file.mode(), file.uid(), file.gid());
        let changed_at = |file: &Metadata| (file.ctime(), file.ctime_nsec());
        let is_touched = attributes(&now) == attributes(before) && changed_at(&now) != changed_at(before);
        Ok(is_touched || now.len() != before.len() || now.modified()? != before.modified()?)
    }
}

impl AsyncRead for StableFile {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        ready!(Pin::new(&mut self.reader).poll_read(cx, buffer))?;
        if self.has_changed(&buffer.filled()[filled..])? {
            buffer.set_filled(filled);
            let message = "it changed while it was read. Try again when it is complete, or use a copy";
            return Poll::Ready(Err(io::Error::other(message)));
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{FileExt, PermissionsExt};
    use std::time::SystemTime;

    use tokio::io::AsyncReadExt;

    use super::*;

    const SIZE: usize = 100_000;

    /// Opens a file `age` seconds after it was written, and calls `change` after reading its first byte.
    async fn read(age: u64, change: impl FnOnce(&Path, &File, &mut StableFile)) -> io::Result<usize> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("file");
        fs::write(&path, [1; SIZE])?;
        let writer = File::options().write(true).open(&path)?;
        // So that a write changes it, however coarse the clock is.
        writer.set_modified(SystemTime::UNIX_EPOCH)?;
        let mut file = StableFile::at(File::open(&path)?, writer.metadata()?.ctime().unsigned_abs() + age)?;
        file.read_u8().await?;
        change(&path, &writer, &mut file);
        Ok(1 + file.read_to_end(&mut Vec::new()).await?)
    }

    #[tokio::test]
    async fn a_change_fails_the_read_but_a_replacement_does_not() {
        for age in [0, UNSETTLED_SECONDS] {
            for changed in [
                read(age, |_, writer, _| writer.write_all_at(b"x", 0).unwrap()).await,
                read(age, |_, writer, _| writer.write_all_at(b"x", SIZE as u64).unwrap()).await,
                read(age, |_, writer, _| writer.set_len(1).unwrap()).await,
            ] {
                assert!(changed.unwrap_err().to_string().contains("changed while it was read"));
            }
            let replace = |path: &Path, _: &File, _: &mut StableFile| {
                fs::write(path.with_extension("new"), "other").unwrap();
                fs::rename(path.with_extension("new"), path).unwrap();
            };
            assert_eq!(read(age, replace).await.unwrap(), SIZE);
            let chmod = |path: &Path, _: &File, _: &mut StableFile| {
                fs::set_permissions(path, fs::Permissions::from_mode(0o400)).unwrap();
            };
            assert_eq!(read(age, chmod).await.unwrap(), SIZE);
        }
    }

    /// As a write to a mapped page.
    #[tokio::test]
    async fn a_change_that_leaves_the_times_alone_fails_the_read() {
        let change = |_: &Path, writer: &File, file: &mut StableFile| {
            writer.write_all_at(b"x", SIZE as u64 - 1).unwrap();
            file.opened = writer.metadata().unwrap();
        };
        assert!(read(0, change).await.is_err());
    }

    #[tokio::test]
    async fn a_file_of_proc_may_differ_at_each_reading() {
        let mut file = StableFile::new(File::open("/proc/sys/kernel/random/uuid").unwrap()).await.unwrap();
        assert_eq!(file.read_to_end(&mut Vec::new()).await.unwrap(), 37);
    }
}
