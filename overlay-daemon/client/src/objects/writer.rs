//! Puts an object.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream;
use overlay_core::control::Operation;
use overlay_core::frame::CHUNK_BYTES;
use overlay_core::object::{ObjectName, ObjectRecord};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_util::io::StreamReader;

use super::Objects;
use super::request::Request;
use super::types::{ObjectError, ObjectInfo, PutOptions};
use crate::error::SessionError;

impl Objects {
    /// Stores everything that `source` has, and waits until two daemons keep it. A source may pause for a minute.
    ///
    /// # Errors
    /// The object wasn't accepted. After [`ObjectError::Unavailable`], put it again from its beginning.
    pub async fn put(&self, source: impl AsyncRead, options: PutOptions) -> Result<ObjectInfo, ObjectError> {
        let (mut request, first) = self.open(&Operation::Put(options.0), &mut self.retries()).await?;
        let name = send(&mut request, credit(&first)?, pin!(source)).await?;
        request.send(&ObjectRecord::Done(name))?;
        loop {
            let answer = request.next().await.inspect_err(|_| self.avoid(&request))?;
            if credit(&answer).is_err() {
                request.close().await;
                return ObjectInfo::of(name, answer);
            }
        }
    }

    /// [`Self::put`] for bytes that are written. Needs a tokio runtime.
    pub fn writer(&self, options: PutOptions) -> ObjectWriter {
        let ((pipe, source), objects, mut task) = (duplex(CHUNK_BYTES), self.clone(), JoinSet::new());
        // The pipe also ends when the writer is dropped, and the task may see that before it is aborted.
        let (finished, is_finished) = oneshot::channel();
        let end = StreamReader::new(stream::once(async {
            is_finished.await.map(|()| Bytes::new()).map_err(io::Error::other)
        }));
        task.spawn(async move { objects.put(source.chain(end), options).await });
        ObjectWriter { task, pipe, finished }
    }
}

fn credit(record: &ObjectRecord) -> Result<u32, SessionError> {
    match record {
        ObjectRecord::Credit(pieces) => Ok(*pieces),
        _ => Err(SessionError::Protocol("the daemon answered a put before its end")),
    }
}

/// Sends all pieces, and returns the name of their object.
async fn send(
    request: &mut Request,
    mut allowed: u32,
    mut source: impl AsyncRead + Unpin,
) -> Result<ObjectName, ObjectError> {
    let (mut hasher, mut sent, mut piece) = (blake3::Hasher::new(), 0, BytesMut::new());
    loop {
        let missing = CHUNK_BYTES - piece.len();
        piece.reserve(missing);
        let mut free = (&mut piece).limit(missing);
        let is_end = tokio::select! {
            // First, since it also writes what is queued.
            biased;
            record = request.next() => {
                allowed = credit(&record?)?;
                false
            }
            read = source.read_buf(&mut free), if sent < allowed => read.map_err(ObjectError::Source)? == 0,
        };
        if piece.len() == CHUNK_BYTES || is_end && !piece.is_empty() {
            hasher.update(&piece);
            request.send(&ObjectRecord::Data(piece.split().freeze()))?;
            sent += 1;
        }
        if is_end {
            return Ok(ObjectName(hasher.finalize().into()));
        }
    }
}

/// Takes the bytes of an object. Dropping it gives the object up.
#[derive(Debug)]
#[must_use = "only `finish` says whether the object is kept"]
pub struct ObjectWriter {
    task: JoinSet<Result<ObjectInfo, ObjectError>>,
    pipe: DuplexStream,
    finished: oneshot::Sender<()>,
}

impl ObjectWriter {
    /// Ends the object, and waits until two daemons keep it.
    ///
    /// # Errors
    /// As [`Objects::put`].
    pub async fn finish(mut self) -> Result<ObjectInfo, ObjectError> {
        drop(self.pipe);
        let _has_failed = self.finished.send(());
        let result = self.task.join_next().await.and_then(Result::ok);
        result.unwrap_or_else(|| Err(ObjectError::Unavailable("a write has failed".to_owned())))
    }
}

/// Errors wrap an [`ObjectError`].
impl AsyncWrite for ObjectWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.pipe).poll_write(cx, bytes));
        if written.is_err()
            && let Some(Ok(Err(error))) = ready!(self.task.poll_join_next(cx))
        {
            return Poll::Ready(Err(io::Error::other(error)));
        }
        Poll::Ready(written)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
