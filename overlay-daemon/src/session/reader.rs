//! The reader task of a session: turns bytes into frames, decompresses payloads and verifies tokens, and
//! sends the frames to the hub.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};

use bytes::{Bytes, BytesMut};
use overlay_core::daemon::SessionId;
use overlay_protocol::frame::{AppProto, Flags, Frame, HEADER_LEN};
use overlay_protocol::grant::{Grant, Principal};
use overlay_protocol::record::{MAX_RECORD_BYTES, Publish};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{Reason, Status};
use overlay_protocol::time::Millis;
use overlay_protocol::{codec, compress};
use overlay_shared_state::ReadControl;
use overlay_transport::ReceiveQueue;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::context::SessionContext;
use super::task_end::{DAEMON_STOPS, READ_TIMEOUT, TaskEnd};
use crate::hub::Input;

/// The free space of the buffer before a read, while the client sends much. A frame of which only the
/// header has arrived allocates no more than this.
pub(super) const LARGE_READ_BYTES: usize = 64 * 1024;
/// The size of the first read after a pause. It goes to the stack, so that an idle session has no buffer.
const SMALL_READ_BYTES: usize = 4 * 1024;
/// A frame with the largest gossip record. Larger frames are rejected when memory is short.
const MAX_RECORD_FRAME_BYTES: usize = HEADER_LEN + MAX_RECORD_BYTES;
/// The unread bytes that a client over TCP may always have, in its read buffer and in the kernel.
const MIN_UNREAD_BYTES: usize = 32 * 1024;
/// A client with less than this unread is only sending a large message, and is not behind.
const PROMPT_UNREAD_BYTES: usize = 2 * MAX_RECORD_FRAME_BYTES;
/// What all sessions together may always have unread. Even the smallest budget must let a few clients send at full speed.
const MIN_TOTAL_UNREAD_BYTES: u64 = 16 << 20;
/// What TLS holds of a client that is ahead of its reader: one record as it has arrived, and one that is decrypted.
const TLS_BUFFER_BYTES: usize = 36 * 1024;
/// The most that is read from a closed session.
pub(super) const MAX_DISCARDED_BYTES: usize = 1024 * 1024;

pub(super) struct Reader {
    pub(super) id: SessionId,
    pub(super) principal: Principal,
    pub(super) read_control: Arc<ReadControl>,
    /// None unless the other side is a client over TCP.
    pub(super) receive_queue: Option<Arc<ReceiveQueue>>,
    pub(super) context: SessionContext,
}

impl Reader {
    /// Reads until the session ends.
    pub(super) async fn run<R: AsyncRead + Unpin>(self, mut read: R) -> TaskEnd {
        let end = self.read_frames(&mut read).await;
        if let (ReadEnd::FramingError(Status::Unavailable), Some(queue)) = (&end, &self.receive_queue) {
            queue.stop_growing();
        }
        match end {
            ReadEnd::Task(end) => end,
            // Data that is never read would reset the connection, and with it the writer's last frames.
            ReadEnd::ClosedByHub => discard(read).await,
            ReadEnd::FramingError(status) => {
                tracing::debug!(code = status.code(), "framing error");
                if let Some(hub) = self.context.reserve().await {
                    hub.send(Input::FramingError(self.id, status));
                }
                discard(read).await;
                TaskEnd::FramingError
            }
        }
    }

    async fn read_frames<R: AsyncRead + Unpin>(&self, read: &mut R) -> ReadEnd {
        let mut buffer = BytesMut::new();
        let mut memory = self.context.read_bytes.count(0);
        // When the frame that has begun must be complete (I-2). Between frames only the idle timeout
        // counts, which the core enforces.
        let mut deadline: Option<Instant> = None;
        // Whether the last read filled all the space that it had.
        let mut is_busy = false;
        loop {
            // Frames in the buffer wait too. Flow control then stops the client.
            while let Some(until) = self.paused_until() {
                if until == Millis::NEVER {
                    return ReadEnd::ClosedByHub;
                }
                if self.has_too_much_unread(buffer.len()) {
                    return ReadEnd::FramingError(Status::Unavailable);
                }
                sleep_until(self.context.clock.instant_at(until)).await;
            }
            match codec::decode(&mut buffer) {
                Ok(Some(frame)) => {
                    deadline = None;
                    let is_costly = frame.flags.has(Flags::START) || frame.flags.has(Flags::COMP);
                    if !self.forward(frame).await {
                        return ReadEnd::Task(TaskEnd::Failed(DAEMON_STOPS));
                    }
                    if is_costly {
                        tokio::task::yield_now().await; // the hub may share this thread
                    }
                    continue;
                }
                Ok(None) => {}
                Err(error) => return ReadEnd::FramingError(error.status()),
            }
            if !buffer.is_empty() && deadline.is_none() {
                deadline = Some(self.context.clock.deadline(self.context.config.get().read_timeout));
            }
            if self.has_too_large_frame(buffer.len()) || self.has_too_much_unread(buffer.len()) {
                return ReadEnd::FramingError(Status::Unavailable);
            }
            if is_busy {
                buffer.reserve(LARGE_READ_BYTES);
            } else if buffer.is_empty() {
                buffer = BytesMut::new();
            } else {
                buffer.reserve(SMALL_READ_BYTES);
            }
            memory.set(self.memory(&buffer));
            let space = SMALL_READ_BYTES.max(buffer.capacity() - buffer.len());
            match self.read_some(read, &mut buffer, deadline).await {
                Ok(bytes) => is_busy = bytes == space,
                Err(end) => return ReadEnd::Task(end),
            }
            memory.set(self.memory(&buffer));
        }
    }

    /// Until when the hub has paused this reader, if it has. Reads the clock only if there ever was a pause.
    fn paused_until(&self) -> Option<Millis> {
        let until = Millis(self.read_control.paused_until());
        (until > Millis(0) && until > self.context.clock.now()).then_some(until)
    }

    /// The memory of the buffer and of the transport, without what uploads have reserved.
    fn memory(&self, buffer: &BytesMut) -> usize {
        let in_transport = self.bytes_in_transport();
        let reserved = self.awaited_bytes().min(buffer.len() + in_transport);
        buffer.capacity() + in_transport - reserved
    }

    fn awaited_bytes(&self) -> usize {
        usize::try_from(self.read_control.awaited_bytes()).unwrap_or(usize::MAX)
    }

    /// The memory for what a client has sent, and this reader has not read yet.
    fn bytes_in_transport(&self) -> usize {
        let in_kernel = self.receive_queue.as_ref().map_or(0, |queue| queue.bytes());
        if in_kernel == 0 { 0 } else { in_kernel + TLS_BUFFER_BYTES }
    }

    fn has_too_large_frame(&self, buffered_bytes: usize) -> bool {
        buffered_bytes > MAX_RECORD_FRAME_BYTES
            && self.context.read_bytes.total() > self.context.config.get().max_read_bytes
    }

    /// Whether the session must end, because it takes much of what all sessions may leave unread, and that is used up.
    /// To stop reading would not help, since the kernel goes on receiving.
    fn has_too_much_unread(&self, buffered_bytes: usize) -> bool {
        let Some(queue) = &self.receive_queue else { return false };
        let unread_bytes = (buffered_bytes + queue.bytes()).saturating_sub(self.awaited_bytes());
        if unread_bytes <= MIN_UNREAD_BYTES {
            return false;
        }
        let affordable = self.context.max_unread_bytes.load(Ordering::Relaxed);
        let limit = self.context.config.get().max_read_bytes.min(affordable).max(MIN_TOTAL_UNREAD_BYTES);
        // The sessions that are behind end first. Prompt ones end only if there are hundreds of them.
        let limit = if unread_bytes > PROMPT_UNREAD_BYTES { limit - limit / 8 } else { limit };
        self.context.read_bytes.total() > limit
    }

    async fn read_some<R: AsyncRead + Unpin>(
        &self,
        read: &mut R,
        buffer: &mut BytesMut,
        deadline: Option<Instant>,
    ) -> Result<usize, TaskEnd> {
        let result = match deadline {
            None if buffer.capacity() == 0 => read_after_pause(read, buffer).await,
            None => read.read_buf(buffer).await,
            Some(at) => timeout_at(at, read.read_buf(buffer)).await.map_err(|_| {
                self.context.metrics.rejected(Reason::Timeout).inc();
                TaskEnd::Failed(READ_TIMEOUT)
            })?,
        };
        match result {
            Ok(0) => Err(TaskEnd::ClosedByOtherSide),
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(TaskEnd::of_read(&error)),
        }
    }

    /// Sends a frame to the hub. Decompression and signature checks take CPU time, so they
    /// run here: in parallel once sessions are many, and else one frame at a time between the hub's turns.
    /// Returns false if the hub has stopped.
    async fn forward(&self, mut frame: Frame) -> bool {
        let received = self.context.clock.instant();
        if frame.flags.has(Flags::COMP) {
            let ratio = self.context.config.get().decompression_ratio;
            if let Err(rejection) = compress::inflate_payload(&mut frame, self.read_control.is_established(), ratio) {
                frame.cap = Bytes::new();
                let Some(hub) = self.context.reserve().await else { return false };
                hub.send(Input::NotDecompressed(self.id, frame, rejection));
                return true;
            }
        }
        let grant = frame.flags.has(Flags::START).then(|| self.verify_token(&frame));
        frame.cap = Bytes::new();
        let memory = self.context.read_bytes.count(frame.wire_len());
        let is_uploading =
            frame.app == AppProto::PUBSUB && Publish::is_part_of_upload(&frame.payload) || self.awaited_bytes() > 0;
        let Some(hub) = self.context.reserve().await else { return false };
        hub.send(Input::Frame { id: self.id, frame, grant, received, memory, is_uploading });
        true
    }

    fn verify_token(&self, frame: &Frame) -> Result<Grant, Rejection> {
        self.context.verifier.verify(&frame.cap, &self.principal, self.context.clock.time())
    }
}

/// Waits for bytes, and only then allocates as much as they need.
async fn read_after_pause<R: AsyncRead + Unpin>(read: &mut R, buffer: &mut BytesMut) -> io::Result<usize> {
    poll_fn(|context| {
        let mut stack = [MaybeUninit::uninit(); SMALL_READ_BYTES];
        let mut bytes = ReadBuf::uninit(&mut stack);
        ready!(Pin::new(&mut *read).poll_read(context, &mut bytes))?;
        *buffer = BytesMut::from(bytes.filled());
        Poll::Ready(Ok(buffer.len()))
    })
    .await
}

/// Why the reader stopped reading frames.
enum ReadEnd {
    /// Nothing more can be read.
    Task(TaskEnd),
    /// The hub closed the session.
    ClosedByHub,
    /// The bytes are not a frame, or there is no memory for it.
    FramingError(Status),
}

/// Reads and drops what still arrives, until the other side closes. After [`MAX_DISCARDED_BYTES`] it stops
/// reading, and waits until the session ends.
async fn discard<R: AsyncRead + Unpin>(mut read: R) -> TaskEnd {
    let mut buffer = BytesMut::with_capacity(SMALL_READ_BYTES);
    let mut left = MAX_DISCARDED_BYTES;
    while left > 0 {
        buffer.clear();
        match read.read_buf(&mut buffer).await {
            Ok(0) => return TaskEnd::ClosedByOtherSide,
            Ok(bytes) => left = left.saturating_sub(bytes),
            Err(error) => return TaskEnd::of_read(&error),
        }
    }
    std::future::pending().await
}
