//! Reads and writes files and standard streams on other threads. Those of tokio panic if no thread can start.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_process::blocking;
use rustix::buffer::spare_capacity;
use rustix::io::retry_on_intr;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes of one read.
const MAX_READ_BYTES: usize = 1 << 20;

/// Opens a file for reading. That blocks if it is a named pipe without a writer.
pub(super) async fn open(path: &Path) -> io::Result<File> {
    let path = path.to_owned();
    blocking::run(move || File::open(path)).await?
}

/// Standard input, without the buffer of the standard library.
pub(super) fn stdin() -> io::Result<File> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

/// Reads a file, and never more than it is asked for.
pub(super) struct FileReader {
    file: Arc<File>,
    reading: Option<BoxFuture<'static, io::Result<Bytes>>>,
    /// What the last read has brought beyond the capacity of the caller's present buffer.
    unread: Bytes,
}

impl FileReader {
    pub(super) fn new(file: File) -> Self {
        Self { file: Arc::new(file), reading: None, unread: Bytes::new() }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }
}

impl AsyncRead for FileReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { file, reading, unread } = &mut *self;
        if unread.is_empty() {
            let pending = reading.get_or_insert_with(|| read(Arc::clone(file), buffer.remaining()).boxed());
            let result = ready!(pending.poll_unpin(cx));
            *reading = None;
            *unread = result?;
        }
        let count = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

async fn read(file: Arc<File>, max_bytes: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(max_bytes.min(MAX_READ_BYTES));
    let read = move || {
        retry_on_intr(|| rustix::io::read(&file, spare_capacity(&mut bytes)))?;
        Ok(bytes.into())
    };
    blocking::run(read).await?
}

/// Standard output. It keeps the bytes of one write until the next write or flush, which also reports their error.
#[derive(Default)]
pub(super) struct Stdout {
    writing: Option<BoxFuture<'static, io::Result<()>>>,
}

impl AsyncWrite for Stdout {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        self.writing = Some(write(bytes.to_vec()).boxed());
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(writing) = &mut self.writing else { return Poll::Ready(Ok(())) };
        let result = ready!(writing.poll_unpin(cx));
        self.writing = None;
        Poll::Ready(result)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

async fn write(bytes: Vec<u8>) -> io::Result<()> {
    let write = move || {
        let mut stdout = io::stdout().lock();
        stdout.write_all(&bytes)?;
        stdout.flush()
    };
    blocking::run(write).await?
}
