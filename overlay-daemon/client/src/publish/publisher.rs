//! The task that publishes for all clones of a [`Client`](crate::Client), in one session.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use lru::LruCache;
use overlay_protocol::client::publisher::{
    Capacity, InvalidAnswer, Load, MAX_WINDOW, Next, Patience, Pending, TopicQueue, Transmit, Window,
};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_transport::system::backoff::Backoff;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::backlog::{Backlog, Key};
use super::waiter::Caller;
use crate::connection::endpoint::{ConnectError, Connector};
use crate::connection::session::AnySession;
use crate::error::{Rejection, SessionError};
use crate::retry::backoff;
use crate::timeouts;

/// Topics whose publisher is remembered. When one more is used, the least recently used one is evicted: its next
/// message comes from a new publisher, and so may overtake the last one.
const MAX_TOPICS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(4_095);
/// Open streams. When one more is needed, the least recently used one is closed.
const MAX_STREAMS: usize = 128;

/// What a client asks the task to do.
#[allow(clippy::large_enum_variant, reason = "nearly every command is a message")]
pub(crate) enum Command {
    /// Publish a message.
    Publish(Pending<Caller>),
    /// Connect, and say whether it worked.
    Connect(oneshot::Sender<Result<(), ConnectError>>),
    /// Close the session, and end.
    Close(oneshot::Sender<()>),
}

enum Connection {
    Closed,
    Connecting(BoxFuture<'static, Result<AnySession, ConnectError>>),
    Open(Box<AnySession>),
}

enum Event {
    Connected(Box<AnySession>),
    ConnectFailed(ConnectError),
    Frame(Frame),
    Disconnected(SessionError),
}

impl Connection {
    /// Waits for what happens next. Cancel safe.
    async fn next(&mut self) -> Event {
        match self {
            Self::Closed => std::future::pending().await,
            Self::Connecting(connecting) => match connecting.await {
                Ok(session) => Event::Connected(Box::new(session)),
                Err(error) => Event::ConnectFailed(error),
            },
            Self::Open(session) => match session.next().await {
                Ok(frame) => Event::Frame(frame),
                Err(error) => Event::Disconnected(error),
            },
        }
    }

    /// What happens next, if that has been read already.
    fn next_buffered(&mut self) -> Option<Event> {
        let Self::Open(session) = self else { return None };
        match session.next_buffered() {
            Ok(frame) => frame.map(Event::Frame),
            Err(error) => Some(Event::Disconnected(error)),
        }
    }
}

pub(crate) struct Publisher {
    connector: Arc<Connector>,
    backlog: Arc<Backlog>,
    commands: mpsc::Receiver<Command>,
    connection: Connection,
    /// Clients that wait for the session.
    connecting: VecDeque<oneshot::Sender<Result<(), ConnectError>>>,
    backoff: Backoff,
    /// When to connect again, and why the last session ended or failed.
    retry: Option<(Instant, String)>,
    topics: LruCache<Key, TopicQueue<Caller>>,
    /// Topics with messages that wait. The first one is next to send.
    active: VecDeque<Key>,
    /// The topics of the open streams.
    streams: HashMap<u64, Key>,
    window: Window,
    /// The topic that has sent the latest probe.
    last_probe: Option<Key>,
    patience: Patience<Instant>,
    last_used: Instant,
}

impl Publisher {
    pub(crate) fn new(connector: Arc<Connector>, backlog: Arc<Backlog>, commands: mpsc::Receiver<Command>) -> Self {
        Self {
            connector,
            backlog,
            commands,
            connection: Connection::Closed,
            connecting: VecDeque::new(),
            backoff: backoff(),
            retry: None,
            topics: LruCache::sparse(MAX_TOPICS),
            active: VecDeque::new(),
            streams: HashMap::new(),
            window: Window::default(),
            last_probe: None,
            patience: Patience::default(),
            last_used: Instant::now(),
        }
    }

    pub(crate) async fn run(mut self) {
        // It may fire early. That costs less than a new timer for each message.
        let mut timer = pin!(sleep_until(Instant::now()));
        let mut commands = Vec::new();
        // A turn looks at every waiting message. To keep turns few, each handles a whole batch of commands or frames.
        loop {
            let now = Instant::now();
            self.handle_timeout(now).await;
            if let Err(error) = self.transmit(now) {
                self.handle_disconnect(&error.to_string(), now);
            }
            let timeout = self.poll_timeout(now);
            if timer.is_elapsed() || timeout < timer.deadline() {
                timer.as_mut().reset(timeout);
            }
            tokio::select! {
                // Commands come first, so that one write takes all their messages. The backlog bounds their number.
                biased;
                count = self.commands.recv_many(&mut commands, MAX_WINDOW) => {
                    if count == 0 {
                        return;
                    }
                    if let Some(done) = self.handle_commands(commands.drain(..)) {
                        self.handle_close();
                        self.close().await;
                        let _ = done.send(());
                        return;
                    }
                }
                event = self.connection.next() => self.handle_events(event),
                () = &mut timer => {}
            }
        }
    }

    /// Carries out the commands up to the first [`Command::Close`], and returns the sender of that one.
    fn handle_commands(&mut self, commands: impl Iterator<Item = Command>) -> Option<oneshot::Sender<()>> {
        for command in commands {
            match command {
                Command::Publish(message) => self.push(message),
                Command::Connect(answer) => self.handle_connect(answer),
                Command::Close(done) => return Some(done),
            }
        }
        None
    }

    /// Handles an event, and the other frames of the same read.
    fn handle_events(&mut self, first: Event) {
        let now = Instant::now();
        self.handle_event(first, now);
        while let Some(event) = self.connection.next_buffered() {
            self.handle_event(event, now);
        }
    }

    /// Answers all callers at once: closing the session takes time.
    fn handle_close(&mut self) {
        self.backlog.close();
        self.commands.close();
        while self.commands.try_recv().is_ok() {}
        for (_, queue) in &mut self.topics {
            queue.handle_close();
        }
    }

    fn push(&mut self, message: Pending<Caller>) {
        let key = message.waiter().key().clone();
        if !self.active.contains(&key) {
            self.active.push_back(key.clone());
        }
        if let Some(queue) = self.topics.get_mut(&key) {
            return queue.push(message);
        }
        let mut queue = TopicQueue::default();
        queue.push(message);
        // The least recently used topic has no message that waits.
        if let Some((_, mut evicted)) = self.topics.push(key, queue) {
            self.close_stream(&mut evicted);
        }
    }

    fn handle_connect(&mut self, answer: oneshot::Sender<Result<(), ConnectError>>) {
        if matches!(self.connection, Connection::Open(_)) {
            let _ = answer.send(Ok(()));
            return;
        }
        self.connecting.push_back(answer);
        self.last_used = Instant::now();
        self.connect();
    }

    fn connect(&mut self) {
        if matches!(self.connection, Connection::Closed) {
            let connector = Arc::clone(&self.connector);
            self.connection = Connection::Connecting(Box::pin(async move { connector.connect().await }));
        }
    }

    fn handle_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::Connected(session) => {
                self.window = Window::new(session.max_inflight());
                self.connection = Connection::Open(session);
                self.retry = None;
                self.last_used = now;
                for answer in self.connecting.drain(..) {
                    let _ = answer.send(Ok(()));
                }
            }
            Event::ConnectFailed(error) => {
                if let ConnectError::Hello { source: SessionError::Rejected(rejection), .. } = &error {
                    self.handle_rejection(rejection.clone(), now);
                }
                self.handle_disconnect(&error.to_string(), now);
                self.connecting.retain(|answer| !answer.is_closed());
                if let Some(answer) = self.connecting.pop_front() {
                    let _ = answer.send(Err(error));
                }
                // Each gets the error of its own attempt.
                if !self.connecting.is_empty() {
                    self.connect();
                }
            }
            Event::Disconnected(error) => self.handle_disconnect(&error.to_string(), now),
            Event::Frame(frame) => {
                if let Err(error) = self.handle_frame(&frame, now) {
                    self.handle_disconnect(&error.to_string(), now);
                }
            }
        }
    }

    fn handle_frame(&mut self, frame: &Frame, now: Instant) -> Result<(), SessionError> {
        if frame.corr_id == 0 {
            return Err(SessionError::Rejected(Rejection::from_frame(frame)));
        }
        // Streams that this side has closed are gone.
        let Some(key) = self.streams.get(&frame.corr_id) else { return Ok(()) };
        let Some(queue) = self.topics.peek_mut(key) else { return Ok(()) };
        let inflight = queue.inflight();
        let load = queue.handle_frame(frame, now).map_err(|InvalidAnswer(fault)| SessionError::Protocol(fault))?;
        self.window.handle_load(load);
        match load {
            Load::Accepted => {
                self.backoff.reset();
                self.backlog.handle_accepted();
            }
            Load::Busy => self.handle_rejection(Rejection::from_frame(frame), now),
            Load::Unknown => {}
        }
        if frame.flags.has(Flags::END) {
            self.streams.remove(&frame.corr_id);
        }
        let next = self.patience.handle_answer(frame, load, inflight, now);
        if next == Next::Leave {
            self.leave_daemon();
            return Err(SessionError::Rejected(Rejection::from_frame(frame)));
        }
        Ok(())
    }

    /// If the daemon throttles, refuses the messages that would wait too long.
    fn handle_rejection(&mut self, rejection: Rejection, now: Instant) {
        if self.backlog.handle_throttled(rejection, now) {
            for key in &self.active {
                if let Some(queue) = self.topics.peek_mut(key) {
                    queue.handle_throttled(now);
                }
            }
        }
    }

    /// Prefers other daemons for the next session.
    fn leave_daemon(&self) {
        if let Connection::Open(session) = &self.connection {
            self.connector.handle_unavailable(session.daemon());
        }
    }

    fn handle_disconnect(&mut self, reason: &str, now: Instant) {
        self.connection = Connection::Closed;
        self.backlog.handle_disconnect();
        self.patience = Patience::default();
        let wait = self.backoff.next_delay();
        self.retry = Some((now + wait, reason.to_owned()));
        for key in self.streams.drain().map(|(_, key)| key).chain(self.active.iter().cloned()) {
            if let Some(queue) = self.topics.peek_mut(&key) {
                queue.handle_disconnect();
            }
        }
    }

    /// When a daemon that has answered nothing counts as failed.
    fn silence_deadline(&self) -> Option<Instant> {
        let Connection::Open(session) = &self.connection else { return None };
        self.patience.silence_deadline(session.last_progress())
    }

    async fn handle_timeout(&mut self, now: Instant) {
        if self.silence_deadline().is_some_and(|at| at <= now) {
            self.leave_daemon();
            self.handle_disconnect("the daemon does not answer", now);
        }
        let reason = self.retry.as_ref().map(|(_, reason)| reason.as_str());
        for key in &self.active {
            // A topic whose messages wait counts as used, so that it isn't evicted.
            if let Some(queue) = self.topics.get_mut(key) {
                queue.handle_timeout(reason, now);
            }
        }
        let topics = &self.topics;
        self.active.retain(|key| topics.peek(key).is_some_and(|queue| !queue.is_empty()));
        if !self.active.is_empty() {
            self.last_used = now;
        } else if matches!(self.connection, Connection::Open(_)) && now >= self.last_used + timeouts::UNUSED {
            self.close().await;
        }
    }

    async fn close(&mut self) {
        if let Connection::Open(session) = std::mem::replace(&mut self.connection, Connection::Closed) {
            session.close().await;
        }
        for (_, key) in self.streams.drain() {
            if let Some(queue) = self.topics.peek_mut(&key) {
                queue.handle_disconnect();
            }
        }
    }

    fn poll_timeout(&self, now: Instant) -> Instant {
        let queues = self.active.iter().filter_map(|key| self.topics.peek(key)?.poll_timeout());
        let needs_session = matches!(self.connection, Connection::Closed) && !self.active.is_empty();
        let retry = if needs_session { self.retry.as_ref().map(|(at, _)| *at) } else { None };
        let unused = match self.connection {
            Connection::Open(_) if self.active.is_empty() => self.last_used + timeouts::UNUSED,
            _ => now + timeouts::UNUSED,
        };
        queues.chain(retry).chain(self.silence_deadline()).fold(unused, Instant::min)
    }

    /// Sends what the queues have, as far as session and window have room. Without a session, connects.
    fn transmit(&mut self, now: Instant) -> Result<(), SessionError> {
        if self.active.is_empty() {
            self.patience.set_waiting(false, now);
            return Ok(());
        }
        if !matches!(self.connection, Connection::Open(_)) {
            if self.retry.as_ref().is_none_or(|(at, _)| now >= *at) {
                self.connect();
            }
            return Ok(());
        }
        let inflight = |key: &Key| self.topics.peek(key).map_or(0, TopicQueue::inflight);
        let mut inflight: usize = self.active.iter().map(inflight).sum();
        // The topics take turns, so that a busy one doesn't delay the others.
        let mut done = 0;
        while done < self.active.len() {
            let Some(key) = self.active.pop_front() else { break };
            let sent = self.transmit_next(&key, &mut inflight, now);
            self.active.push_back(key);
            done = if sent? { 0 } else { done + 1 };
        }
        let is_waiting = |key: &Key| self.topics.peek(key).is_some_and(TopicQueue::is_waiting);
        let is_any_waiting = self.active.iter().any(is_waiting);
        self.patience.set_waiting(is_any_waiting, now);
        Ok(())
    }

    /// Sends the next frames of a topic. False if there are none now.
    fn transmit_next(&mut self, key: &Key, inflight: &mut usize, now: Instant) -> Result<bool, SessionError> {
        let Connection::Open(session) = &mut self.connection else { return Ok(false) };
        let capacity = if !session.has_room() {
            Capacity::Control
        } else if self.window.is_full(*inflight) {
            Capacity::Chunks
        } else if self.last_probe.as_ref().and_then(|key| self.topics.peek(key)).is_some_and(TopicQueue::is_probing) {
            Capacity::Message
        } else {
            Capacity::Probe
        };
        let Some(queue) = self.topics.peek_mut(key) else { return Ok(false) };
        match queue.poll_transmit(&key.1, capacity, now) {
            None => return Ok(false),
            Some(Transmit::Message(stream, records)) => {
                *inflight += 1;
                records.into_iter().try_for_each(|record| session.send_split(stream, Flags::REQ, record))?;
            }
            Some(Transmit::Probe(stream, records)) => {
                *inflight += 1;
                self.last_probe = Some(key.clone());
                records
                    .into_iter()
                    .try_for_each(|record| session.send_split(stream, Flags::REQ | Flags::ACK_REQ, record))?;
            }
            Some(Transmit::Chunks(stream, records)) => {
                records.into_iter().try_for_each(|record| session.send_split(stream, Flags::REQ, record))?;
            }
            Some(Transmit::Close(stream)) => {
                self.streams.remove(&stream.number());
                session.send(stream, Flags::REQ | Flags::END, Bytes::new())?;
            }
            Some(Transmit::Open(token, operation)) => match token.read() {
                Ok(bytes) => {
                    let stream = session.start(AppProto::PUBSUB, key.0, &bytes, &operation)?;
                    queue.handle_opened(stream, token);
                    self.streams.insert(stream.number(), key.clone());
                    self.limit_streams();
                }
                Err(error) => queue.handle_token_error(&error.to_string()),
            },
        }
        Ok(true)
    }

    /// Closes the least recently used stream without messages, if there are too many.
    fn limit_streams(&mut self) {
        if self.streams.len() > MAX_STREAMS {
            let mut oldest_first = self.topics.iter_mut().rev().map(|(_, queue)| queue);
            let stream = oldest_first.find_map(|queue| queue.is_empty().then(|| queue.take_stream()).flatten());
            self.send_end(stream);
        }
    }

    fn close_stream(&mut self, queue: &mut TopicQueue<Caller>) {
        let stream = queue.take_stream();
        self.send_end(stream);
    }

    fn send_end(&mut self, stream: Option<crate::connection::session::StreamId>) {
        if let (Some(stream), Connection::Open(session)) = (stream, &mut self.connection) {
            self.streams.remove(&stream.number());
            // If the queue is full, the daemon closes the stream with the session.
            let _ = session.send(stream, Flags::REQ | Flags::END, Bytes::new());
        }
    }
}
