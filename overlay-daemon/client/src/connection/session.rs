//! A client's session with a daemon, over any byte stream.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use overlay_protocol::client::publisher::SplitPayload;
use overlay_protocol::codec;
use overlay_protocol::control::{DaemonHello, Hello, HelloReply, Operation, USER_AGENT, json, parse};
use overlay_protocol::frame::{AppProto, Flags, Frame, HEADER_LEN};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{MAX_PUBLISH_BYTES, VERSION};
use overlay_protocol::session::MAX_PING_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until, timeout};

use super::caps::CapReporter;
use super::send_queue::SendQueue;
use crate::error::{Rejection, SessionError};
use crate::timeouts;

/// Minimum capacity of each read, in bytes, unless it completes a larger frame.
const READ_BYTES: usize = 16 * 1024;
/// Maximum number of events that may arrive before the answer to the START of their stream.
const MAX_EARLY_EVENTS: usize = 64;

/// What a session with a daemon takes, with its task and its buffers for TLS. This is for the sidecar, and any version may
/// change it.
#[doc(hidden)]
pub const SESSION_BYTES: usize = 64 << 10;

/// A connection to a daemon, whatever the transport.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A session over any transport.
pub type AnySession = Session<Box<dyn ByteStream>>;

/// A stream that this side opened: the header fields that all of its frames have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamId {
    app: AppProto,
    tenant: TenantId,
    corr_id: u64,
}

impl StreamId {
    /// The number of the stream within its session.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.corr_id
    }

    #[cfg(test)]
    pub(crate) fn numbered(corr_id: u64) -> Self {
        Self { app: AppProto::PUBSUB, tenant: TenantId(0), corr_id }
    }

    /// Checks that `frame` belongs to this stream.
    ///
    /// # Errors
    /// The frame rejects the session as a whole, or belongs to a stream that is not open.
    pub fn check(&self, frame: &Frame) -> Result<(), SessionError> {
        if (frame.corr_id, frame.app, frame.tenant) == (self.corr_id, self.app, self.tenant) {
            return Ok(());
        }
        if frame.flags.has(Flags::RESP) && frame.code >= 400 {
            return Err(SessionError::Rejected(Rejection::from_frame(frame)));
        }
        Err(SessionError::Protocol("the daemon sent a frame on a stream that is not open"))
    }
}

/// An established session: the daemon has answered HELLO.
///
/// There is no task in the background. The session reads, writes and answers pings only while one
/// of its methods is awaited, so a user awaits [`Self::next`] whenever it has nothing else to do. All
/// methods that wait for the daemon fail if the session ends.
#[derive(Debug)]
pub struct Session<S> {
    reader: ReadHalf<S>,
    writer: WriteHalf<S>,
    max_inflight: u32,
    daemon: Option<Incarnation>,
    /// The version of the daemon's records.
    version: u16,
    received: BytesMut,
    /// Events that arrived before the answer to the START of their stream.
    early_events: VecDeque<Frame>,
    send_queue: SendQueue,
    last_received: Instant,
    /// When the connection last took bytes while others waited behind them, and so depended on what the daemon reads.
    last_written: Instant,
    /// `corr_id` and time of a ping that is not answered yet.
    pending_ping: Option<(u64, Instant)>,
    last_answered_ping: Option<Instant>,
    /// When the last question was sent. None unless the session is kept fresh.
    asked_at: Option<Instant>,
    /// The stream that [`Self::close_stream`] has closed last. Its remaining frames are dropped.
    closed_stream: Option<StreamId>,
    next_corr_id: u64,
    caps: Option<CapReporter>,
}

impl<S: AsyncRead + AsyncWrite> Session<S> {
    /// Sends HELLO on a connection and waits for the answer.
    ///
    /// # Errors
    /// The daemon rejects the session, does not answer, or violates the protocol.
    pub async fn establish(connection: S) -> Result<Self, SessionError> {
        Self::establish_reporting(connection, None).await
    }

    /// As [`Self::establish`], for a session that tells `caps` of its rejections.
    pub(super) async fn establish_reporting(connection: S, caps: Option<CapReporter>) -> Result<Self, SessionError> {
        let (reader, writer) = split(connection);
        let mut session = Self {
            reader,
            writer,
            max_inflight: 1,
            daemon: None,
            version: 0,
            received: BytesMut::new(),
            early_events: VecDeque::new(),
            send_queue: SendQueue::default(),
            last_received: Instant::now(),
            last_written: Instant::now(),
            pending_ping: None,
            last_answered_ping: None,
            asked_at: None,
            closed_stream: None,
            next_corr_id: 1,
            caps,
        };
        let hello = Hello { ua: Some(USER_AGENT.to_owned()), daemon: None, records: Some(VERSION) };
        let stream = session.allocate_stream(AppProto::CONTROL, TenantId(0));
        session.send(stream, Flags::REQ, json(&hello))?;
        let answer = session.answer(stream, "HELLO", timeouts::HELLO).await?;
        let reply: HelloReply =
            parse(&answer.payload).ok_or(SessionError::Protocol("the answer to HELLO cannot be read"))?;
        if (reply.max_frame as usize) < HEADER_LEN + MAX_PUBLISH_BYTES {
            return Err(SessionError::Protocol("the daemon's max_frame is too small for a chunk of 64 KiB"));
        }
        if reply.daemon.as_ref().is_some_and(DaemonHello::is_too_old) {
            return Err(SessionError::Protocol("the daemon is too old for this client: upgrade it to 0.11 first"));
        }
        session.max_inflight = reply.max_inflight;
        session.version = reply.daemon.as_ref().map_or(0, |daemon| daemon.records);
        session.daemon = reply.daemon.map(|daemon| daemon.incarnation);
        Ok(session)
    }

    /// Maximum number of requests in this session that may wait for an answer.
    #[must_use]
    pub fn max_inflight(&self) -> u32 {
        self.max_inflight
    }

    /// The process at the other end. `None` if it doesn't say.
    #[must_use]
    pub fn daemon(&self) -> Option<Incarnation> {
        self.daemon
    }

    pub(crate) fn version(&self) -> u16 {
        self.version
    }

    /// When the daemon last sent anything, or took what this side has to say.
    pub(crate) fn last_progress(&self) -> Instant {
        self.last_received.max(self.last_written)
    }

    /// When the daemon last took a part of a backlog, or sent a part of a frame that is still incomplete. Unlike in
    /// [`Self::last_progress`], pings don't count.
    pub(crate) fn last_transfer(&self) -> Instant {
        if self.received.is_empty() { self.last_written } else { self.last_progress() }
    }

    /// Pings the daemon from now on as [`overlay_protocol::freshness`] says, even while frames arrive. Call it together with
    /// the START, which is the first question.
    pub(crate) fn keep_fresh(&mut self) {
        self.asked_at = Some(Instant::now());
    }

    /// When the last ping was sent that the daemon has answered.
    pub(crate) fn take_answered_ping(&mut self) -> Option<Instant> {
        self.last_answered_ping.take()
    }

    /// When the ping was sent that has no answer yet.
    pub(crate) fn pinged_at(&self) -> Option<Instant> {
        self.pending_ping.map(|(_, sent)| sent)
    }

    /// When the daemon last sent anything.
    pub(crate) fn last_received(&self) -> Instant {
        self.last_received
    }

    /// Queues the START of a stream with `token`. Its answer comes from [`Self::next`].
    ///
    /// # Errors
    /// The queue is full.
    pub fn start(
        &mut self,
        app: AppProto,
        tenant: TenantId,
        token: &Bytes,
        operation: &Operation,
    ) -> Result<StreamId, SessionError> {
        self.start_encoded(app, tenant, token, json(operation))
    }

    pub(crate) fn start_encoded(
        &mut self,
        app: AppProto,
        tenant: TenantId,
        token: &Bytes,
        operation: Bytes,
    ) -> Result<StreamId, SessionError> {
        let stream = self.allocate_stream(app, tenant);
        let start = Frame::new(Flags::REQ | Flags::START, app, tenant, stream.corr_id, operation);
        self.send_queue.push(&Frame { cap: token.clone(), ..start })?;
        Ok(stream)
    }

    /// Opens a stream with `token`. Returns the stream and the daemon's first answer on it.
    ///
    /// # Errors
    /// The daemon rejects the stream or does not answer.
    pub async fn open(
        &mut self,
        app: AppProto,
        tenant: TenantId,
        token: &Bytes,
        operation: &Operation,
    ) -> Result<(StreamId, Frame), SessionError> {
        self.open_encoded(app, tenant, token, json(operation)).await
    }

    /// As [`Self::open`], with the operation as JSON.
    #[doc(hidden)]
    pub async fn open_encoded(
        &mut self,
        app: AppProto,
        tenant: TenantId,
        token: &Bytes,
        operation: Bytes,
    ) -> Result<(StreamId, Frame), SessionError> {
        let stream = self.start_encoded(app, tenant, token, operation)?;
        let answer = self.answer(stream, "START", timeouts::ANSWER).await?;
        Ok((stream, answer))
    }

    /// Queues a frame on `stream`. It is written while [`Self::next`] is awaited.
    ///
    /// # Errors
    /// The queue is full. Ask [`Self::has_room`] before each message.
    pub fn send(&mut self, stream: StreamId, flags: Flags, payload: Bytes) -> Result<(), SessionError> {
        self.send_split(stream, flags, payload.into())
    }

    pub(crate) fn send_split(
        &mut self,
        stream: StreamId,
        flags: Flags,
        payload: SplitPayload,
    ) -> Result<(), SessionError> {
        let frame = Frame::new(flags, stream.app, stream.tenant, stream.corr_id, payload.head);
        self.send_queue.push_with_tail(&frame, payload.tail)
    }

    /// Queues the END of `stream`. Nobody needs to wait for its answer.
    pub(crate) fn close_stream(&mut self, stream: StreamId) -> Result<(), SessionError> {
        self.closed_stream = Some(stream);
        self.send(stream, Flags::REQ | Flags::END, Bytes::new())
    }

    /// Writes and reads what needs no wait, in a session without open streams. Then it frees the buffer for reading.
    ///
    /// # Errors
    /// The daemon has ended the session, which is the only reason for it to send anything.
    pub(crate) fn poll_idle(&mut self) -> Result<(), SessionError> {
        // A task that has used up its turn would otherwise neither write nor read.
        if unconstrained(self.next()).now_or_never().is_some() {
            return Err(SessionError::Closed);
        }
        self.received = BytesMut::from(&self.received[..]);
        Ok(())
    }

    /// Whether one more message of any size may be sent now.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.send_queue.has_room()
    }

    /// Writes until [`Self::has_room`]. What arrives meanwhile waits for [`Self::next`].
    pub(crate) async fn make_room(&mut self) -> Result<(), SessionError> {
        while !self.has_room() {
            self.step().await?;
        }
        Ok(())
    }

    /// Receives the next frame of any stream, and writes what is queued meanwhile. Cancel safe.
    ///
    /// # Errors
    /// The session has ended.
    pub async fn next(&mut self) -> Result<Frame, SessionError> {
        match self.early_events.pop_front() {
            Some(frame) => Ok(frame),
            None => self.receive().await,
        }
    }

    /// As [`Self::next`], but returns `None` instead of reading or writing.
    pub(crate) fn next_buffered(&mut self) -> Result<Option<Frame>, SessionError> {
        if let Some(frame) = self.early_events.pop_front() {
            return Ok(Some(frame));
        }
        while let Some(frame) = codec::decode(&mut self.received)? {
            if let Some(frame) = self.handle_frame(frame)? {
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }

    /// As [`Self::next`], but returns `None` for each ping of either side, and for each answer to one.
    pub(crate) async fn next_or_ping(&mut self) -> Result<Option<Frame>, SessionError> {
        match self.early_events.pop_front() {
            Some(frame) => Ok(Some(frame)),
            None => self.receive_or_ping().await,
        }
    }

    async fn receive(&mut self) -> Result<Frame, SessionError> {
        loop {
            if let Some(frame) = self.receive_or_ping().await? {
                return Ok(frame);
            }
        }
    }

    async fn receive_or_ping(&mut self) -> Result<Option<Frame>, SessionError> {
        loop {
            if let Some(frame) = codec::decode(&mut self.received)? {
                return self.handle_frame(frame);
            }
            let had_pinged = self.pending_ping.is_some();
            self.step().await?;
            if !had_pinged && self.pending_ping.is_some() {
                return Ok(None);
            }
        }
    }

    /// Ends the session and closes the connection. An error has no consequence and is ignored.
    pub async fn close(mut self) {
        let _ = timeout(timeouts::CLOSE, self.writer.shutdown()).await;
    }

    fn allocate_stream(&mut self, app: AppProto, tenant: TenantId) -> StreamId {
        let corr_id = self.next_corr_id;
        self.next_corr_id = self.next_corr_id.saturating_add(2);
        StreamId { app, tenant, corr_id }
    }

    /// Waits for the first answer on `stream`. `request` names what it answers.
    async fn answer(
        &mut self,
        stream: StreamId,
        request: &'static str,
        limit: Duration,
    ) -> Result<Frame, SessionError> {
        let answered = async {
            loop {
                let frame = self.receive().await?;
                stream.check(&frame)?;
                if !frame.flags.has(Flags::EVENT) {
                    return Ok(frame);
                }
                if self.early_events.len() >= MAX_EARLY_EVENTS {
                    return Err(SessionError::Protocol("the daemon sent events instead of an answer to START"));
                }
                self.early_events.push_back(frame);
            }
        };
        let frame = timeout(limit, answered).await.unwrap_or(Err(SessionError::Timeout(request, limit)))?;
        match (frame.flags.has(Flags::RESP), frame.code) {
            (true, 200) => Ok(frame),
            (true, 400..) => Err(SessionError::Rejected(Rejection::from_frame(&frame))),
            _ => Err(SessionError::Protocol("the daemon answered a request with an unknown status code")),
        }
    }

    /// Handles pings, and drops the frames of the closed stream. Returns any other frame.
    fn handle_frame(&mut self, frame: Frame) -> Result<Option<Frame>, SessionError> {
        let kinds = [Flags::REQ, Flags::RESP, Flags::EVENT].iter().filter(|kind| frame.flags.has(**kind)).count();
        if kinds != 1 || frame.flags.has(Flags::COMP) {
            return Err(SessionError::Protocol("the daemon sent a frame with illegal flags"));
        }
        if frame.flags.has(Flags::REQ) {
            if frame.app != AppProto::CONTROL || frame.payload.len() > MAX_PING_BYTES {
                return Err(SessionError::Protocol("the daemon sent a request that is not a ping"));
            }
            self.send_queue.push(&Frame::response(&frame, 200, true, frame.payload.clone()))?;
            return Ok(None);
        }
        if let Some((_, sent)) = self.pending_ping.take_if(|(corr_id, _)| *corr_id == frame.corr_id) {
            self.last_answered_ping = Some(sent);
            return Ok(None);
        }
        if self.closed_stream.is_some_and(|closed| closed.corr_id == frame.corr_id) {
            return Ok(None);
        }
        if let Some(caps) = &self.caps {
            caps.handle_frame(&frame);
        }
        Ok(Some(frame))
    }

    /// Waits for the first of: one write, one read, the ping timer.
    async fn step(&mut self) -> Result<(), SessionError> {
        // A flood of frames would keep the timer from firing.
        let is_prompted = self.asked_at.is_some_and(|at| at + timeouts::EARLY_PING_AFTER <= self.last_received);
        if is_prompted && self.pending_ping.is_none() {
            return self.send_ping();
        }
        self.reserve_read()?;
        let deadline = match self.pending_ping {
            None => self.asked_at.unwrap_or(self.last_received) + timeouts::PING_AFTER,
            // The ping may still wait behind a backlog.
            Some((_, sent)) => sent.max(self.last_progress()) + (timeouts::IDLE - timeouts::PING_AFTER),
        };
        tokio::select! {
            // Writes come first, so that a flood of events cannot delay an END. Timers come last:
            // the caller may have been busy, and what has arrived meanwhile counts.
            biased;
            () = self.send_queue.write(&mut self.writer), if self.send_queue.needs_write() => {
                if self.send_queue.is_backlogged() {
                    self.last_written = Instant::now();
                }
            }
            read = self.reader.read_buf(&mut self.received) => match read? {
                0 => return Err(SessionError::Closed),
                _ => self.last_received = Instant::now(),
            },
            () = sleep_until(deadline) => return self.handle_ping_timeout(),
        }
        Ok(())
    }

    /// Makes room for the next read. A buffer that grows is copied, so a large frame gets its whole size at once, with
    /// room for the header that tells the size of the next one.
    fn reserve_read(&mut self) -> Result<(), SessionError> {
        let buffered = self.received.len();
        match codec::frame_len(&self.received)?.filter(|len| *len > buffered.max(READ_BYTES)) {
            Some(len) => self.received.reserve(len - buffered + HEADER_LEN),
            None => self.received.reserve(READ_BYTES),
        }
        Ok(())
    }

    fn handle_ping_timeout(&mut self) -> Result<(), SessionError> {
        if self.pending_ping.is_some() {
            return Err(SessionError::Timeout("a ping", timeouts::IDLE - timeouts::PING_AFTER));
        }
        self.send_ping()
    }

    fn send_ping(&mut self) -> Result<(), SessionError> {
        let stream = self.allocate_stream(AppProto::CONTROL, TenantId(0));
        let now = Instant::now();
        self.pending_ping = Some((stream.corr_id, now));
        self.asked_at = self.asked_at.and(Some(now));
        self.send(stream, Flags::REQ, Bytes::new())
    }
}

#[cfg(test)]
mod tests;
