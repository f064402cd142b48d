//! The client library needs tokio, so it cannot run here. This module mirrors its session with a daemon: dialing,
//! HELLO, one stream at a time, and pings, with the timeouts of the library's `timeouts.rs`.

use bytes::Bytes;
use overlay_protocol::control::{Hello, HelloReply, json, parse};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::freshness::{EARLY_PING_MS, PING_MS};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::VERSION;

use super::network::{Host, Input, Network, Socket};
use super::process_set::ProcessSet;
use crate::gossip::STALE;

const HELLO_TIMEOUT_MS: u64 = 5_000;
const START_TIMEOUT_MS: u64 = 10_000;
const IDLE_TIMEOUT_MS: u64 = 15_000;
const MIN_BACKOFF_MS: u64 = 50;
const MAX_BACKOFF_MS: u64 = 2_000;
/// The correlation id of HELLO. The later requests of a client have the following odd ids.
const HELLO_ID: u64 = 1;

/// What the user of a connection has to handle.
pub(super) enum Notice {
    /// This daemon process has answered HELLO. The user calls [`Connection::start`].
    Established(Incarnation),
    /// The daemon has accepted the stream, with this payload.
    Started(Bytes),
    /// A later frame of the stream has arrived.
    Frame(Frame),
    /// The daemon has answered a ping that was sent at this time.
    Pong(u64),
    /// A request for values has its last answer. The session stays open for the next one.
    Finished(Bytes),
    /// The session has ended.
    Lost,
}

/// What a client is configured with.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) host: Host,
    pub(super) tenant: TenantId,
    pub(super) addresses: Vec<Host>,
    /// The daemon that is tried first.
    pub(super) preferred: Option<Host>,
}

/// A HELLO or a START that has no answer yet.
#[derive(Clone, Copy)]
struct PendingRequest {
    id: u64,
    deadline: u64,
}

/// A ping that has no answer yet.
#[derive(Clone, Copy)]
struct PendingPing {
    id: u64,
    sent_at: u64,
}

struct Session {
    socket: Socket,
    daemon: Host,
    request: Option<PendingRequest>,
    ping: Option<PendingPing>,
    stream_id: u64,
    next_id: u64,
    received_at: u64,
    /// When the stream was opened or the last ping was sent. None unless the stream must be kept fresh.
    asked_at: Option<u64>,
}

impl Session {
    fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 2;
        id
    }

    fn forget_stream(&mut self) {
        self.stream_id = 0;
        self.request = None;
    }

    fn send(&self, frame: Frame, network: &mut Network) {
        network.send(self.socket, [frame], ProcessSet::EMPTY);
    }

    fn send_ping(&mut self, network: &mut Network) {
        let id = self.take_id();
        self.ping = Some(PendingPing { id, sent_at: network.now });
        self.asked_at = self.asked_at.and(Some(network.now));
        self.send(Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), id, Bytes::new()), network);
    }

    /// When it gives up waiting for an answer, or else when it sends a ping.
    fn timeout(&self) -> u64 {
        if let Some(request) = self.request {
            return request.deadline;
        }
        match (self.ping, self.asked_at) {
            (Some(ping), _) => ping.sent_at.max(self.received_at) + IDLE_TIMEOUT_MS - PING_MS,
            (None, Some(asked_at)) if asked_at + EARLY_PING_MS <= self.received_at => self.received_at,
            (None, Some(asked_at)) => asked_at + PING_MS,
            (None, None) => self.received_at + PING_MS,
        }
    }
}

enum State {
    /// It dials at this time, if its user wants a session.
    Closed {
        dials_at: u64,
    },
    Dialing,
    Open(Session),
}

/// A client's connection to its mesh. It has one session after the other, each with any of its daemons.
pub(super) struct Connection {
    host: Host,
    /// Tells it from the other connections of its process.
    pub(super) number: usize,
    pub(super) addresses: Vec<Host>,
    /// The daemon that is tried first.
    preferred: Option<Host>,
    /// The daemon that is tried last.
    avoided: Option<Host>,
    tenant: TenantId,
    protocol: AppProto,
    /// A publisher keeps its session after a rejection, and gets every answer on its stream as a [`Notice::Frame`].
    is_publisher: bool,
    /// How many requests its daemon allows in flight.
    pub(super) max_inflight: u32,
    state: State,
    backoff_ms: u64,
    /// When any daemon last sent anything.
    pub(super) received_at: u64,
    /// When a daemon last accepted its stream.
    pub(super) started_at: u64,
    /// The processes that its daemon had heard of when it sent the latest frame of the stream.
    pub(super) heard: ProcessSet,
    /// The payload of the last rejection.
    pub(super) rejection: Option<Bytes>,
}

impl Connection {
    pub(super) fn new(settings: Settings, number: usize) -> Self {
        Self {
            host: settings.host,
            number,
            addresses: settings.addresses,
            preferred: settings.preferred,
            avoided: None,
            tenant: settings.tenant,
            protocol: AppProto::PUBSUB,
            is_publisher: false,
            max_inflight: 1,
            state: State::Closed { dials_at: 0 },
            backoff_ms: MIN_BACKOFF_MS,
            received_at: 0,
            started_at: 0,
            heard: ProcessSet::EMPTY,
            rejection: None,
        }
    }

    pub(super) fn with_protocol(self, protocol: AppProto) -> Self {
        Self { protocol, ..self }
    }

    pub(super) fn for_publishing(self) -> Self {
        Self { is_publisher: true, ..self }
    }

    /// The daemon that has answered HELLO, and has accepted the stream if there is one.
    pub(super) fn daemon(&self) -> Option<Host> {
        match &self.state {
            State::Open(session) if session.request.is_none() => Some(session.daemon),
            _ => None,
        }
    }

    /// When it sent the ping that has no answer yet.
    pub(super) fn pinged_at(&self) -> Option<u64> {
        let State::Open(session) = &self.state else { return None };
        session.ping.map(|ping| ping.sent_at)
    }

    /// Whether an input other than a timeout is meant for this connection.
    pub(super) fn owns(&self, input: &Input) -> bool {
        match input {
            Input::Connected { caller, .. } | Input::DialFailed { caller } => *caller == self.number,
            Input::Frame { socket, .. } | Input::Closed(socket) => {
                matches!(&self.state, State::Open(session) if session.socket == *socket)
            }
            Input::Accepted { .. } | Input::Sent(_) | Input::Timeout => false,
        }
    }

    pub(super) fn poll_timeout(&self, wants_session: bool) -> Option<u64> {
        match &self.state {
            State::Closed { dials_at } => wants_session.then_some(*dials_at),
            State::Dialing => None,
            State::Open(session) => Some(session.timeout()),
        }
    }

    /// Handles an input. A closed connection dials only if its user `wants_session`.
    pub(super) fn handle(&mut self, input: Input, wants_session: bool, network: &mut Network) -> Option<Notice> {
        match input {
            Input::Connected { socket, to, .. } => {
                self.send_hello(socket, to, network);
                None
            }
            Input::DialFailed { .. } => {
                self.back_off(network);
                None
            }
            Input::Frame { socket, frame, heard } if network.is_open(socket) => self.receive(frame, heard, network),
            Input::Closed(socket) if network.is_open(socket) => {
                self.close(network);
                Some(Notice::Lost)
            }
            Input::Timeout if self.poll_timeout(wants_session).is_some_and(|at| at <= network.now) => {
                self.handle_timeout(network)
            }
            _ => None,
        }
    }

    fn handle_timeout(&mut self, network: &mut Network) -> Option<Notice> {
        let State::Open(session) = &mut self.state else {
            self.dial(network);
            return None;
        };
        let awaits_answer = session.request.is_some() || session.ping.is_some();
        if awaits_answer {
            self.leave(network);
            return Some(Notice::Lost);
        }
        session.send_ping(network);
        None
    }

    fn dial(&mut self, network: &mut Network) {
        let mut addresses = self.addresses.clone();
        network.random.stream("addresses").shuffle(&mut addresses);
        // The sort is stable. It moves the avoided daemon to the end, and the preferred one to the front.
        addresses.sort_by_key(|host| (Some(*host) == self.avoided, Some(*host) != self.preferred));
        network.dial(self.host, self.number, addresses, HELLO_TIMEOUT_MS);
        self.state = State::Dialing;
    }

    fn send_hello(&mut self, socket: Socket, daemon: Host, network: &mut Network) {
        let session = Session {
            socket,
            daemon,
            request: Some(PendingRequest { id: HELLO_ID, deadline: network.now + HELLO_TIMEOUT_MS }),
            ping: None,
            stream_id: 0,
            next_id: HELLO_ID + 2,
            received_at: network.now,
            asked_at: None,
        };
        let hello = json(&Hello { records: Some(VERSION), ..Hello::default() });
        session.send(Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), HELLO_ID, hello), network);
        self.state = State::Open(session);
    }

    fn receive(&mut self, frame: Frame, heard_by_daemon: ProcessSet, network: &mut Network) -> Option<Notice> {
        let State::Open(session) = &mut self.state else { return None };
        session.received_at = network.now;
        self.received_at = network.now;

        let is_ping = frame.flags.has(Flags::REQ);
        if is_ping {
            session.send(Frame::response(&frame, 200, true, frame.payload.clone()), network);
            return None;
        }
        if let Some(ping) = session.ping.filter(|ping| ping.id == frame.corr_id) {
            session.ping = None;
            return Some(Notice::Pong(ping.sent_at));
        }
        if frame.app == AppProto::VALUES && frame.code == 200 {
            self.backoff_ms = MIN_BACKOFF_MS;
            session.request = None;
            return Some(Notice::Finished(frame.payload));
        }

        let is_of_stream = frame.corr_id == session.stream_id;
        let is_for_publisher = self.is_publisher && frame.corr_id > HELLO_ID;
        if is_for_publisher && !is_of_stream {
            return None;
        }
        let has_ended = is_of_stream && frame.flags.has(Flags::END);
        if has_ended {
            session.forget_stream();
        }
        if frame.code >= 400 || has_ended {
            self.handle_rejection(&frame, network);
            if is_for_publisher {
                return Some(Notice::Frame(frame));
            }
            self.leave(network);
            return Some(Notice::Lost);
        }
        if is_of_stream {
            self.heard = heard_by_daemon;
        }
        let Some(request) = session.request.take() else { return Some(Notice::Frame(frame)) };
        if request.id == HELLO_ID {
            let reply = parse::<HelloReply>(&frame.payload).unwrap();
            self.max_inflight = reply.max_inflight;
            return Some(Notice::Established(reply.daemon.unwrap().incarnation));
        }
        assert!(frame.flags.has(Flags::RESP), "an event has overtaken the answer to START");
        let daemon = session.daemon;
        self.handle_started(daemon, network);
        Some(if is_for_publisher { Notice::Frame(frame) } else { Notice::Started(frame.payload) })
    }

    fn handle_started(&mut self, daemon: Host, network: &Network) {
        trace!(network, "client {} is at daemon {daemon}", self.host);
        self.preferred = Some(daemon);
        self.avoided = None;
        self.started_at = network.now;
        // For a publisher, only an accepted message is a success.
        if !self.is_publisher {
            self.reset_backoff();
        }
    }

    pub(super) fn reset_backoff(&mut self) {
        self.backoff_ms = MIN_BACKOFF_MS;
    }

    /// The daemon has refused a request, or has ended the stream. A correct client gets only a few codes for that.
    fn handle_rejection(&mut self, frame: &Frame, network: &Network) {
        trace!(network, "client {} gets {} {:?}", self.host, frame.code, frame.payload);
        let is_expected = match frame.code {
            200 | 429 | 503 => true,
            400 if is_too_late(frame) => true,
            // The publisher judges whether its token has expired.
            401 => self.is_publisher,
            400 | 409 => frame.app == AppProto::VALUES,
            _ => false,
        };
        assert!(is_expected, "a client gets {} {:?}", frame.code, frame.payload);
        self.rejection = Some(frame.payload.clone());
    }

    /// Opens the stream.
    pub(super) fn start(&mut self, operation: Bytes, network: &mut Network) {
        self.start_with_token(Bytes::new(), operation, network);
    }

    pub(super) fn start_with_token(&mut self, cap: Bytes, operation: Bytes, network: &mut Network) {
        let State::Open(session) = &mut self.state else { return };
        trace!(network, "client {} asks daemon {} for {operation:?}", self.host, session.daemon);
        let id = session.take_id();
        session.stream_id = id;
        session.request = Some(PendingRequest { id, deadline: network.now + START_TIMEOUT_MS });
        let start = Frame::new(Flags::REQ | Flags::START, self.protocol, self.tenant, id, operation);
        session.send(Frame { cap, ..start }, network);
    }

    /// Opens a stream whose user must know how fresh it is.
    pub(super) fn start_following(&mut self, operation: Bytes, network: &mut Network) {
        self.start(operation, network);
        if let State::Open(session) = &mut self.state {
            session.asked_at = Some(network.now);
        }
    }

    /// Sends a further frame of the stream.
    pub(super) fn send(&mut self, payload: Bytes, network: &mut Network) {
        self.send_with_flags(Flags::REQ, payload, network);
    }

    pub(super) fn send_with_flags(&mut self, flags: Flags, payload: Bytes, network: &mut Network) {
        let State::Open(session) = &self.state else { return };
        session.send(Frame::new(flags, self.protocol, self.tenant, session.stream_id, payload), network);
    }

    /// Ends the stream, if there is one, and keeps the session.
    pub(super) fn end_stream(&mut self, network: &mut Network) {
        if let State::Open(session) = &mut self.state
            && session.stream_id != 0
        {
            let end = Frame::new(Flags::REQ | Flags::END, self.protocol, self.tenant, session.stream_id, Bytes::new());
            session.send(end, network);
            session.forget_stream();
        }
    }

    /// Ends the session, and prefers other daemons for the next.
    pub(super) fn leave(&mut self, network: &mut Network) {
        if let State::Open(session) = &self.state {
            self.avoided = Some(session.daemon);
        }
        self.close(network);
    }

    /// Ends the session, and prefers this daemon for the next.
    pub(super) fn move_to(&mut self, daemon: Host, network: &mut Network) {
        self.preferred = Some(daemon);
        self.avoided = None;
        self.close(network);
    }

    pub(super) fn close(&mut self, network: &mut Network) {
        if let State::Open(session) = &self.state {
            network.close(session.socket);
            self.back_off(network);
        }
    }

    fn back_off(&mut self, network: &mut Network) {
        let delay_ms = network.random.stream("client backoffs").within(self.backoff_ms..2 * self.backoff_ms);
        self.state = State::Closed { dials_at: network.now + delay_ms };
        self.backoff_ms = MAX_BACKOFF_MS.min(2 * self.backoff_ms);
    }
}

/// Whether a daemon refuses a repeated message, because it has delivered later ones. The publisher judges whether that
/// was justified.
pub(super) fn is_too_late(frame: &Frame) -> bool {
    frame.code == 400 && String::from_utf8_lossy(&frame.payload).contains(STALE.message)
}
