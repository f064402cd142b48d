//! Puts an object.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream;
use overlay_protocol::control::{LaterOperation, Operation, json};
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::object::{ObjectName, ObjectRecord, WINDOW_PIECES};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::io::StreamReader;

use super::handle::Objects;
use super::request::{Request, RetryPolicy, SessionChoice, throttling};
use super::types::{ObjectError, ObjectInfo, PutOptions};
use crate::connection::session::AnySession;
use crate::error::{Rejection, SessionError};

/// So many pieces are kept, so that a small object can be sent again.
const REPEATABLE_PIECES: usize = WINDOW_PIECES as usize;
/// A daemon gives up a source that has paused for so long.
const MAX_PAUSE: Duration = Duration::from_secs(59);

impl Objects {
    /// Stores everything that `source` has, and waits until two daemons keep it. A source may pause for a minute. If a
    /// daemon fails or is full within the first MiB, the object is sent to another one.
    ///
    /// # Errors
    /// The object wasn't accepted. After [`ObjectError::Unavailable`], put it again from its beginning.
    pub async fn put(&self, source: impl AsyncRead, options: PutOptions) -> Result<ObjectInfo, ObjectError> {
        self.store(source, options.0.size, json(&Operation::Put(options.0))).await
    }

    /// Stores an object that a value is about to name. It can be evicted once that value is gone.
    pub(crate) async fn upload(&self, source: impl AsyncRead, options: PutOptions) -> Result<ObjectInfo, ObjectError> {
        self.store(source, options.0.size, json(&LaterOperation::Upload(options.0))).await
    }

    async fn store(&self, source: impl AsyncRead, size: Option<u64>, start: Bytes) -> Result<ObjectInfo, ObjectError> {
        let source = pin!(source);
        let mut upload = Upload::new(source);
        let mut policy = RetryPolicy::new(self.timeout);
        let mut target = Target::Any;
        loop {
            let (session, extent) = match &mut target {
                Target::Any if size.is_none() && self.connector.is_mesh() => {
                    (policy.next_session(), Extent::WhileRepeatable)
                }
                Target::Any => (policy.next_session(), Extent::Whole),
                Target::ByCapacity(sessions) => {
                    let largest = sessions.pop().map(Box::new);
                    (largest.map_or(SessionChoice::New, SessionChoice::Given), Extent::Whole)
                }
            };
            let needs_most_capacity = match self.attempt(session, start.clone(), &mut upload, extent).await {
                Ok(Attempt::Stored(info)) => return Ok(info),
                Ok(Attempt::NeedsLargestDaemon) => true,
                Err(error) if upload.kept.is_none() || upload.read_at.elapsed() >= MAX_PAUSE => return Err(error),
                Err(error) => {
                    let is_daemon_full = matches!(error, ObjectError::Rejected(Rejection { code: 429, .. }))
                        && throttling(&error).is_none();
                    let delay = policy.handle_failure(error)?;
                    sleep(delay).await;
                    is_daemon_full
                }
            };
            if needs_most_capacity && matches!(target, Target::Any) {
                target = Target::ByCapacity(self.by_capacity().await);
            }
        }
    }

    /// Sends the object to one daemon.
    async fn attempt(
        &self,
        session: SessionChoice,
        start: Bytes,
        upload: &mut Upload<impl AsyncRead + Unpin>,
        extent: Extent,
    ) -> Result<Attempt, ObjectError> {
        let (mut request, first) = self.open_once(session, start).await?;
        let sending = async {
            let Some(name) = upload.send(&mut request, credit(&first)?, extent).await? else {
                return Ok(Attempt::NeedsLargestDaemon);
            };
            request.send(&ObjectRecord::Done(name))?;
            loop {
                let answer = request.next().await?;
                if credit(&answer).is_err() {
                    return ObjectInfo::of(name, answer).map(Attempt::Stored);
                }
            }
        };
        let result = sending.await;
        match result {
            Ok(Attempt::Stored(_)) => self.finish(request),
            Ok(Attempt::NeedsLargestDaemon) => request.abort().await,
            Err(ObjectError::Source(_)) => {}
            Err(_) => self.avoid(&request),
        }
        result
    }

    /// [`Self::put`] for bytes that are written. Needs a tokio runtime.
    pub fn writer(&self, options: PutOptions) -> ObjectWriter {
        let (pipe, source) = duplex(CHUNK_BYTES);
        let objects = self.clone();
        let mut task = JoinSet::new();
        // The pipe also ends when the writer is dropped, and the task may see that before it is aborted.
        let (finished, is_finished) = oneshot::channel();
        let end = StreamReader::new(stream::once(async {
            is_finished.await.map(|()| Bytes::new()).map_err(io::Error::other)
        }));
        task.spawn(async move { objects.put(source.chain(end), options).await });
        ObjectWriter { task, pipe, finished }
    }
}

/// The daemon that gets the next attempt.
enum Target {
    Any,
    /// The daemons have been compared, and the last of these has the most capacity. When none is left, any will do.
    ByCapacity(Vec<AnySession>),
}

/// How much of an object an attempt may send.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Whole,
    /// Only as many pieces as can be sent again to another daemon.
    WhileRepeatable,
}

/// How an attempt to store an object has ended without an error.
enum Attempt {
    Stored(ObjectInfo),
    /// The object has no known size, and is about to become too large to be sent twice. So it must begin again now, at
    /// the daemon that has the most capacity.
    NeedsLargestDaemon,
}

fn credit(record: &ObjectRecord) -> Result<u32, SessionError> {
    match record {
        ObjectRecord::Credit(pieces) => Ok(*pieces),
        _ => Err(SessionError::Protocol("the daemon answered a put before its end")),
    }
}

/// The source of an object, and what has been read of it.
struct Upload<S> {
    source: S,
    hasher: blake3::Hasher,
    /// The piece that is being read.
    piece: BytesMut,
    /// All whole pieces, while they are few.
    kept: Option<Vec<Bytes>>,
    read_at: Instant,
    has_ended: bool,
}

impl<S: AsyncRead + Unpin> Upload<S> {
    fn new(source: S) -> Self {
        let hasher = blake3::Hasher::new();
        let piece = BytesMut::new();
        let kept = Some(Vec::new());
        Self { source, hasher, piece, kept, read_at: Instant::now(), has_ended: false }
    }

    /// Sends all pieces from the first one, and returns the name of their object. Returns None if `extent` ends first.
    async fn send(
        &mut self,
        request: &mut Request,
        mut allowed: u32,
        extent: Extent,
    ) -> Result<Option<ObjectName>, ObjectError> {
        let mut sent = 0;
        for piece in self.kept.iter().flatten() {
            request.send_data(piece.clone())?; // the first credit covers them
            sent += 1;
        }
        while !self.has_ended {
            if extent == Extent::WhileRepeatable && sent as usize == REPEATABLE_PIECES {
                return Ok(None);
            }
            let missing = CHUNK_BYTES - self.piece.len();
            self.piece.reserve(missing);
            let mut free = (&mut self.piece).limit(missing);
            tokio::select! {
                // First, since it also writes what is queued.
                biased;
                record = request.next() => allowed = credit(&record?)?,
                read = self.source.read_buf(&mut free), if sent < allowed => {
                    let length = read.map_err(ObjectError::Source)?;
                    self.has_ended = length == 0;
                    self.read_at = Instant::now();
                }
            }
            if self.piece.len() == CHUNK_BYTES || self.has_ended && !self.piece.is_empty() {
                let piece = self.piece.split().freeze();
                self.hasher.update(&piece);
                self.kept.take_if(|kept| kept.len() == REPEATABLE_PIECES);
                if let Some(kept) = &mut self.kept {
                    kept.push(piece.clone());
                }
                request.send_data(piece)?;
                sent += 1;
            }
        }
        Ok(Some(ObjectName(self.hasher.finalize().into())))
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
