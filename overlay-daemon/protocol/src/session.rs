//! The state machine of one session (C-3) and its table of streams. It decides which frames are legal; what
//! a legal frame does is up to the core's `Daemon`. An illegal frame changes nothing.
//!
//! The order of calls, on each side:
//!
//! 1. [`Session::new`] when the connection opens, and [`Session::handle_connected`] when it is
//!    authenticated. The dialer gets the HELLO to send.
//! 2. [`Session::handle_frame`] for every frame that arrives. Answer the [`Event`] that it returns: HELLO with
//!    [`Session::answer_hello`], START with [`Session::accept_stream`].
//! 3. [`Session::handle_sent`] when bytes were sent, and [`Session::handle_timeout`] at
//!    [`Session::poll_timeout`].
//!
//! ```
//! use bytes::Bytes;
//! use overlay_protocol::control::{DaemonHello, Hello, HelloReply};
//! use overlay_protocol::frame::{AppProto, Frame};
//! use overlay_protocol::identity::{Incarnation, TenantId};
//! use overlay_protocol::session::{Event, Role, Session, State, Timers};
//! use overlay_protocol::time::Millis;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let now = Millis(0);
//! let timers = Timers { handshake_deadline: Millis(3_000), idle_timeout_ms: 15_000 };
//! let mut dialer: Session<()> = Session::new(Role::Dialer, timers, now);
//! let mut acceptor: Session<()> = Session::new(Role::Acceptor, timers, now);
//!
//! let hello = dialer.handle_connected(&Hello::default(), now).ok_or("no HELLO")?;
//! acceptor.handle_connected(&Hello::default(), now);
//! let Ok(Event::Hello(hello, _)) = acceptor.handle_frame(hello, now) else { return Err("not a HELLO".into()) };
//! let reply = HelloReply::new(DaemonHello::new("mesh-0", Incarnation(1), 2), 32);
//! let response = acceptor.answer_hello(&hello, &reply);
//! assert_eq!(dialer.handle_frame(response, now), Ok(Event::HelloAccepted(reply)));
//! assert_eq!((dialer.state(), acceptor.state()), (State::Active, State::Active));
//!
//! // Now either side may open streams.
//! let token = Bytes::from_static(b"a capability token");
//! let start = dialer.open_stream(AppProto::PUBSUB, TenantId(0), token, Bytes::new(), ()).ok_or("no id left")?;
//! let Ok(Event::Start(start)) = acceptor.handle_frame(start, now) else { return Err("not a START".into()) };
//! acceptor.accept_stream(&start, ());
//! assert!(acceptor.stream(start.corr_id).is_some());
//! # Ok(())
//! # }
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::control::{Hello, HelloReply, json, parse};
use crate::frame::{AppProto, Flags, Frame};
use crate::identity::TenantId;
use crate::rejection::Rejection;
use crate::status::{Reason, Status};
use crate::time::{Millis, TICK_MS};

/// Streams that one side may have open in a session.
pub const MAX_STREAMS: usize = 256;
/// Bytes of a ping's payload, at most.
pub const MAX_PING_BYTES: usize = 64;

/// The state of a session (C-3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The transport handshake is not done.
    Idle,
    /// HELLO is not answered yet.
    Handshake,
    /// Streams may be opened.
    Active,
    /// This side opens no streams until a delay is over, since the other side has rejected one or since
    /// this daemon is under pressure. Open streams go on.
    Backoff,
    /// The session is over.
    Closed,
}

impl State {
    /// The name in the output of `overlay-daemon status`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Handshake => "handshake",
            Self::Active => "active",
            Self::Backoff => "backoff",
            Self::Closed => "closed",
        }
    }
}

/// Which side of a session this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It opened the connection: it sends HELLO and pings, and its streams have odd ids.
    Dialer,
    /// It accepted the connection. Its streams have even ids.
    Acceptor,
}

/// The deadlines of a session.
#[derive(Clone, Copy, Debug)]
pub struct Timers {
    /// When HELLO must have been answered.
    pub handshake_deadline: Millis,
    /// Milliseconds without a frame from the other side after which a side that [pings](Session::expect_pongs) ends
    /// the session. Another side ends it after as long without a frame in either direction.
    pub idle_timeout_ms: u64,
}

/// The pings of a side that must know how [fresh](crate::freshness) the session is, whatever else arrives.
#[derive(Clone, Copy, Debug)]
struct PingSchedule {
    max_interval_ms: u64,
    last_ping_at: Millis,
    /// Whether a frame has prompted the last ping, and not the timer.
    was_prompted: bool,
}

/// A stream. `K` is what the owner of the session keeps for it.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct Stream<K> {
    /// The protocol of its frames.
    pub app: AppProto,
    /// The tenant of its frames.
    pub tenant: TenantId,
    /// What it is for.
    pub kind: K,
    /// Whether this side opened it.
    pub opened_here: bool,
}

/// What to do about a legal frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The dialer's HELLO. Answer it with [`Session::answer_hello`].
    Hello(Frame, Hello),
    /// Our HELLO was accepted: the session is Active.
    HelloAccepted(HelloReply),
    /// Our HELLO was rejected, with this answer. Close the session.
    HelloRejected(Frame),
    /// A ping. Answer it with the same payload.
    Ping(Frame),
    /// The answer to the ping that this side sent at this time.
    Pong(Millis),
    /// A request for a new stream. [`Session::accept_stream`] adds it.
    Start(Frame),
    /// A frame of a stream that the other side opened.
    Request(Frame),
    /// The other side ends such a stream. [`Session::close_stream`] removes it.
    End(Frame),
    /// A response on a stream that this side opened.
    Response(Frame),
    /// Nothing to do: a late frame of a stream that has ended.
    Ignored,
}

/// A session over a connection whose bytes someone else moves. See the [module's documentation](self) for the
/// order of calls.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct Session<K> {
    role: Role,
    state: State,
    timers: Timers,
    opened_at: Millis,
    last_received: Millis,
    /// When a frame last went in either direction.
    last_active: Millis,
    /// When Backoff ends.
    resume_at: Option<Millis>,
    /// The id of the next stream that this side opens. None if all are used.
    next_id: Option<u64>,
    /// The highest id that the other side has used.
    last_remote_id: u64,
    /// Whether this side pings, and ends the session if nothing arrives.
    expects_pongs: bool,
    /// When the ping was sent that is not answered yet.
    pinged_at: Option<Millis>,
    /// None if this side pings only when the other one is silent.
    ping_schedule: Option<PingSchedule>,
    streams: BTreeMap<u64, Stream<K>>,
}

impl<K> Session<K> {
    /// Creates a session in Idle.
    #[must_use]
    pub fn new(role: Role, timers: Timers, now: Millis) -> Self {
        Self {
            role,
            state: State::Idle,
            timers,
            opened_at: now,
            last_received: now,
            last_active: now,
            resume_at: None,
            next_id: Some(if role == Role::Dialer { 1 } else { 2 }),
            last_remote_id: 0,
            expects_pongs: role == Role::Dialer,
            pinged_at: None,
            ping_schedule: None,
            streams: BTreeMap::new(),
        }
    }

    /// The connection is authenticated: Idle to Handshake. Returns the HELLO that a dialer sends.
    pub fn handle_connected(&mut self, hello: &Hello, now: Millis) -> Option<Frame> {
        if self.state != State::Idle {
            return None;
        }
        self.state = State::Handshake;
        self.last_active = now;
        if self.role == Role::Acceptor {
            return None;
        }
        let corr_id = self.take_id()?;
        Some(Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), corr_id, json(hello)))
    }

    /// Handles a frame that has arrived.
    ///
    /// # Errors
    /// The frame is illegal. Send the rejection on its stream. In Handshake, close the session after it.
    pub fn handle_frame(&mut self, frame: Frame, now: Millis) -> Result<Event, Rejection> {
        self.last_received = now;
        self.last_active = now;
        match self.state {
            State::Idle | State::Closed => bad("no frame is legal in this state"),
            State::Handshake => self.handle_hello(frame),
            State::Active | State::Backoff => self.handle_active(frame),
        }
    }

    fn handle_hello(&mut self, frame: Frame) -> Result<Event, Rejection> {
        const NOT_HELLO: Rejection = Rejection::new(Status::BadRequest, "the first frame must be HELLO");
        let is_control = frame.app == AppProto::CONTROL;
        let is_response = frame.flags.without(Flags::END) == Flags::RESP;
        match self.role {
            Role::Acceptor if is_control && frame.flags == Flags::REQ => {
                let hello = parse(&frame.payload).ok_or(NOT_HELLO)?;
                self.last_remote_id = frame.corr_id;
                Ok(Event::Hello(frame, hello))
            }
            Role::Dialer if is_control && is_response && frame.corr_id == 1 && frame.code == 200 => {
                let reply = parse(&frame.payload).ok_or(NOT_HELLO)?;
                self.state = State::Active;
                Ok(Event::HelloAccepted(reply))
            }
            // A rejection is never answered by a rejection.
            Role::Dialer if is_control && frame.flags.has(Flags::RESP) && frame.code >= Status::BadRequest.code() => {
                Ok(Event::HelloRejected(frame))
            }
            Role::Acceptor | Role::Dialer => Err(NOT_HELLO),
        }
    }

    /// Answers a HELLO: Handshake to Active.
    pub fn answer_hello(&mut self, hello: &Frame, reply: &HelloReply) -> Frame {
        self.state = State::Active;
        Frame::response(hello, 200, false, json(reply))
    }

    fn handle_active(&mut self, frame: Frame) -> Result<Event, Rejection> {
        let kinds = [Flags::REQ, Flags::RESP, Flags::EVENT].iter().filter(|kind| frame.flags.has(**kind)).count();
        if kinds != 1 {
            return bad("a frame has exactly one of REQ, RESP and EVENT");
        }
        if frame.flags.has(Flags::COMP) {
            // Legal payloads are inflated by now.
            return bad("only requests on a stream may be compressed");
        }
        if frame.flags.has(Flags::ACK_REQ) && !frame.flags.has(Flags::REQ) {
            return bad("only requests on a stream may have ACK_REQ");
        }
        if frame.flags.has(Flags::START) && !frame.flags.has(Flags::REQ) {
            return bad("only a request may open a stream");
        }
        if frame.flags.has(Flags::EVENT) {
            return bad("this daemon has no subscription in this session");
        }
        if frame.flags.has(Flags::RESP) {
            return self.handle_response(frame);
        }
        if frame.app == AppProto::CONTROL {
            let is_ping = frame.flags == Flags::REQ && frame.payload.len() <= MAX_PING_BYTES;
            return if is_ping { Ok(Event::Ping(frame)) } else { bad("the control frame is not a ping") };
        }
        if frame.flags.has(Flags::START) { self.handle_start(frame) } else { self.handle_request(frame) }
    }

    fn handle_start(&mut self, frame: Frame) -> Result<Event, Rejection> {
        if !self.is_remote_id(frame.corr_id) {
            return bad("corr_id belongs to the other side");
        }
        if frame.corr_id <= self.last_remote_id {
            return bad("corr_id was used before");
        }
        if !(AppProto::PUBSUB.0..=AppProto::VALUES.0).contains(&frame.app.0) {
            return bad("app_proto_id is not known");
        }
        self.last_remote_id = frame.corr_id;
        if self.streams.values().filter(|stream| !stream.opened_here).count() >= MAX_STREAMS {
            return Err(Rejection::retry_after(Status::QuotaExhausted, "a session has at most 256 streams", 1_000));
        }
        Ok(Event::Start(frame))
    }

    /// Whether the other side opens streams with ids like this one.
    fn is_remote_id(&self, corr_id: u64) -> bool {
        corr_id != 0 && (corr_id % 2 == 1) == (self.role == Role::Acceptor)
    }

    fn handle_request(&mut self, frame: Frame) -> Result<Event, Rejection> {
        let Some(stream) = self.streams.get(&frame.corr_id).filter(|stream| !stream.opened_here) else {
            // The sender may not know yet that the stream has ended or was rejected.
            let has_ended = self.is_remote_id(frame.corr_id) && frame.corr_id <= self.last_remote_id;
            return if has_ended { Ok(Event::Ignored) } else { bad("the stream was never opened") };
        };
        if (stream.app, stream.tenant) != (frame.app, frame.tenant) {
            return bad("a stream keeps the app_proto_id and tenant_id of its START");
        }
        Ok(if frame.flags.has(Flags::END) { Event::End(frame) } else { Event::Request(frame) })
    }

    fn handle_response(&mut self, frame: Frame) -> Result<Event, Rejection> {
        if frame.app == AppProto::CONTROL
            && let Some(pinged_at) = self.pinged_at.take()
        {
            return Ok(Event::Pong(pinged_at));
        }
        let stream = self.streams.get(&frame.corr_id).filter(|stream| stream.opened_here);
        let is_expected = stream.is_some_and(|stream| (stream.app, stream.tenant) == (frame.app, frame.tenant));
        match (is_expected, frame.code) {
            (true, _) => Ok(Event::Response(frame)),
            // Answering a rejection with a rejection would never end.
            (false, 400..) => Ok(Event::Ignored),
            (false, _) => bad("there was no request on this stream"),
        }
    }

    /// Adds the stream that an accepted START asks for.
    pub fn accept_stream(&mut self, start: &Frame, kind: K) {
        let stream = Stream { app: start.app, tenant: start.tenant, kind, opened_here: false };
        self.streams.insert(start.corr_id, stream);
    }

    /// Opens a stream, and returns the START to send. None if this side has used all ids: then close the
    /// session and dial a new one.
    pub fn open_stream(
        &mut self,
        app: AppProto,
        tenant: TenantId,
        cap: Bytes,
        payload: Bytes,
        kind: K,
    ) -> Option<Frame> {
        let corr_id = self.take_id()?;
        self.streams.insert(corr_id, Stream { app, tenant, kind, opened_here: true });
        Some(Frame { cap, ..Frame::new(Flags::REQ | Flags::START, app, tenant, corr_id, payload) })
    }

    /// The stream `corr_id`.
    #[must_use]
    pub fn stream(&self, corr_id: u64) -> Option<&Stream<K>> {
        self.streams.get(&corr_id)
    }

    /// The stream `corr_id`, to change.
    pub fn stream_mut(&mut self, corr_id: u64) -> Option<&mut Stream<K>> {
        self.streams.get_mut(&corr_id)
    }

    /// Removes the stream `corr_id`.
    pub fn close_stream(&mut self, corr_id: u64) -> Option<Stream<K>> {
        self.streams.remove(&corr_id)
    }

    /// Continues stream `from` with the id of an accepted START.
    pub fn move_stream(&mut self, from: u64, to: u64) {
        if let Some(stream) = self.streams.remove(&from) {
            self.streams.insert(to, stream);
        }
    }

    /// Every open stream with its id.
    pub fn streams(&self) -> impl Iterator<Item = (u64, &Stream<K>)> {
        self.streams.iter().map(|(corr_id, stream)| (*corr_id, stream))
    }

    /// The same, to change them.
    pub fn streams_mut(&mut self) -> impl Iterator<Item = (u64, &mut Stream<K>)> {
        self.streams.iter_mut().map(|(corr_id, stream)| (*corr_id, stream))
    }

    /// Bytes were sent to the other side.
    pub fn handle_sent(&mut self, now: Millis) {
        self.last_active = now;
    }

    /// Pings the other side from now on when it is silent, as a dialer does anyway. An acceptor does so only with
    /// peers: a client may listen for hours without a word, or have no time to answer.
    pub fn expect_pongs(&mut self) {
        self.expects_pongs = true;
    }

    /// Pings the other side from now on at least at this interval, even if it is not silent. Call
    /// [`Self::poll_early_ping`] after each frame.
    pub fn ping_regularly(&mut self, max_interval_ms: u64, now: Millis) {
        self.expect_pongs();
        self.ping_schedule = Some(PingSchedule { max_interval_ms, last_ping_at: now, was_prompted: false });
    }

    /// The ping to send after a frame has arrived, if half of the interval is over. On an idle session, that frame is the
    /// other side's ping. The answer and this ping then leave together, so the two sides need three packets, not four.
    pub fn poll_early_ping(&mut self, now: Millis) -> Option<Frame> {
        if self.pinged_at.is_some() {
            return None;
        }
        let schedule = self.ping_schedule?;
        if now.since(schedule.last_ping_at) < self.ping_interval_ms() / 2 {
            return None;
        }
        let ping = self.take_ping(now)?;
        self.ping_schedule = Some(PingSchedule { last_ping_at: now, was_prompted: true, ..schedule });
        Some(ping)
    }

    /// A ping outside the schedule. None while the last one has no answer.
    pub fn ping_now(&mut self, now: Millis) -> Option<Frame> {
        if self.pinged_at.is_some() { None } else { self.take_ping(now) }
    }

    fn take_ping(&mut self, now: Millis) -> Option<Frame> {
        let corr_id = self.take_id()?;
        self.pinged_at = Some(now);
        Some(Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), corr_id, Bytes::new()))
    }

    /// Opens no streams for at least `delay_ms`: Active to Backoff.
    pub fn back_off(&mut self, delay_ms: u64, now: Millis) {
        if matches!(self.state, State::Active | State::Backoff) {
            self.state = State::Backoff;
            self.resume_at = self.resume_at.max(Some(now.after(delay_ms)));
        }
    }

    /// Opens streams again: Backoff to Active.
    pub fn resume(&mut self) {
        if self.state == State::Backoff {
            self.state = State::Active;
            self.resume_at = None;
        }
    }

    /// Ends the session and its streams.
    pub fn close(&mut self) {
        self.state = State::Closed;
        self.streams.clear();
    }

    /// Handles the deadlines that have passed.
    ///
    /// # Errors
    /// The session has timed out. Close it.
    pub fn handle_timeout(&mut self, now: Millis) -> Result<TimerAction, Reason> {
        match self.state {
            State::Closed => return Ok(TimerAction::Nothing),
            State::Idle | State::Handshake if now >= self.timers.handshake_deadline => return Err(Reason::Timeout),
            State::Idle | State::Handshake => return Ok(TimerAction::Nothing),
            State::Active | State::Backoff => {}
        }
        if self.ends_at().is_some_and(|at| now >= at) {
            return Err(Reason::Timeout);
        }
        if self.resume_at.is_some_and(|at| now >= at) {
            self.resume();
            return Ok(TimerAction::Resume);
        }
        if self.ping_at().is_some_and(|at| now >= at) {
            let Some(ping) = self.take_ping(now) else { return Ok(TimerAction::OutOfStreamIds) };
            if let Some(schedule) = &mut self.ping_schedule {
                schedule.last_ping_at = now;
                schedule.was_prompted = false;
            }
            return Ok(TimerAction::Ping(ping));
        }
        Ok(TimerAction::Nothing)
    }

    /// A third of the idle timeout, unless the schedule asks for less.
    fn ping_interval_ms(&self) -> u64 {
        let max_interval_ms = self.ping_schedule.map_or(u64::MAX, |schedule| schedule.max_interval_ms);
        max_interval_ms.min(self.timers.idle_timeout_ms / 3)
    }

    /// When to ping: one interval after the last ping, or without a schedule after the last frame from the other side.
    /// If that is several seconds, at the tick before.
    fn ping_at(&self) -> Option<Millis> {
        if !self.expects_pongs || self.pinged_at.is_some() {
            return None;
        }
        let interval_ms = self.ping_interval_ms();
        let since = self.ping_schedule.map_or(self.last_received, |schedule| schedule.last_ping_at);
        let due_at = since.after(interval_ms);
        if self.ping_schedule.is_some_and(|schedule| schedule.was_prompted) {
            // The other side's next ping gets the time to prompt this one again.
            return Some(due_at.after(interval_ms / 20));
        }
        Some(if interval_ms < 4 * TICK_MS { due_at } else { due_at.next_tick().before(TICK_MS) })
    }

    /// When the session ends. What was sent proves nothing to a side that pings: the other one may be frozen while
    /// its system still takes bytes. It always has two thirds of the idle timeout to answer, also if this side was
    /// frozen itself. Any frame counts as an answer.
    fn ends_at(&self) -> Option<Millis> {
        let idle_timeout = self.timers.idle_timeout_ms;
        if !self.expects_pongs {
            return Some(self.last_active.after(idle_timeout));
        }
        let answer_by = self.pinged_at?.after(idle_timeout - idle_timeout / 3);
        Some(answer_by.max(self.last_received.after(idle_timeout)))
    }

    /// Changes the idle timeout.
    pub fn set_idle_timeout(&mut self, idle_timeout_ms: u64) {
        self.timers.idle_timeout_ms = idle_timeout_ms;
    }

    /// When to call [`Self::handle_timeout`] next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        match self.state {
            State::Closed => None,
            State::Idle | State::Handshake => Some(self.timers.handshake_deadline),
            State::Active | State::Backoff => {
                [self.ends_at(), self.ping_at(), self.resume_at].into_iter().flatten().min()
            }
        }
    }

    /// Skips the stream ids of this side below `next`, so that a test reaches the last ones.
    #[doc(hidden)]
    pub fn skip_to(&mut self, next: u64) {
        self.next_id = Some(next);
    }

    /// The session's state.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Which side this is.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Milliseconds since the connection opened.
    #[must_use]
    pub fn age_ms(&self, now: Millis) -> u64 {
        now.since(self.opened_at)
    }

    /// Milliseconds since a frame went in either direction.
    #[must_use]
    pub fn idle_ms(&self, now: Millis) -> u64 {
        now.since(self.last_active)
    }

    fn take_id(&mut self) -> Option<u64> {
        let corr_id = self.next_id?;
        self.next_id = corr_id.checked_add(2);
        Some(corr_id)
    }
}

fn bad(message: &'static str) -> Result<Event, Rejection> {
    Err(Rejection::new(Status::BadRequest, message))
}

/// What a deadline asks for, if the session goes on.
#[derive(Debug, PartialEq, Eq)]
pub enum TimerAction {
    /// Nothing.
    Nothing,
    /// Send this ping.
    Ping(Frame),
    /// Backoff is over. Retry what was rejected.
    Resume,
    /// This side has used all stream ids. Close the session once everything is sent.
    OutOfStreamIds,
}

#[cfg(test)]
mod tests;
