//! A client's session with one of its daemons: dialing, HELLO, one stream at a time, and pings, with the times of the client
//! library's `timeouts.rs`.

use bytes::Bytes;

use super::network::{Heard, Host, Input, Network, Socket};
use crate::control::{Hello, HelloReply, json, parse};
use crate::frame::{AppProto, Flags, Frame};
use crate::identity::{Incarnation, TenantId};
use crate::record::VERSION;

const HELLO_MS: u64 = 5_000;
const ANSWER_MS: u64 = 10_000;
const PING_AFTER_MS: u64 = 5_000;
const IDLE_MS: u64 = 15_000;
const MIN_PAUSE_MS: u64 = 50;
const MAX_PAUSE_MS: u64 = 2_000;
const HELLO_ID: u64 = 1;

/// What the user of a connection has to handle.
pub(super) enum Notice {
    /// HELLO was answered by this process. The user calls [`Connection::start`].
    Established(Incarnation),
    /// The daemon accepted the stream, with this payload.
    Started(Bytes),
    /// A later frame of the stream.
    Frame(Frame),
    /// The daemon answered a ping that was sent at this time.
    Pong(u64),
    /// A request for values has its last answer. The session stays open for the next one.
    Finished(Bytes),
    Lost,
}

struct Session {
    socket: Socket,
    daemon: Host,
    /// The request that is not answered yet, and its deadline.
    awaited: Option<(u64, u64)>,
    ping: Option<(u64, u64)>,
    stream_id: u64,
    next_id: u64,
    received_at: u64,
}

enum State {
    /// It dials at this time, if its user wants a session.
    Closed(u64),
    Dialing,
    Open(Session),
}

pub(super) struct Connection {
    host: Host,
    /// Tells it from the other connections of its process.
    pub(super) number: usize,
    pub(super) addresses: Vec<Host>,
    /// The daemon that is tried first.
    preferred: Option<Host>,
    /// When any daemon last sent anything.
    pub(super) received_at: u64,
    /// When a daemon last accepted its stream.
    pub(super) started_at: u64,
    pub(super) heard: Heard,
    /// The daemon that is tried last.
    avoided: Option<Host>,
    tenant: TenantId,
    protocol: AppProto,
    /// The payload of the last rejection.
    pub(super) rejection: Option<Bytes>,
    state: State,
    pause_ms: u64,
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

impl Connection {
    pub(super) fn new(Settings { host, tenant, addresses, preferred }: Settings, number: usize) -> Self {
        let state = State::Closed(0);
        let pause_ms = MIN_PAUSE_MS;
        Self {
            host,
            number,
            addresses,
            preferred,
            received_at: 0,
            started_at: 0,
            heard: 0,
            avoided: None,
            tenant,
            protocol: AppProto::PUBSUB,
            rejection: None,
            state,
            pause_ms,
        }
    }

    pub(super) fn with_protocol(self, protocol: AppProto) -> Self {
        Self { protocol, ..self }
    }

    /// The daemon that has answered HELLO, and has accepted the stream if there is one.
    pub(super) fn daemon(&self) -> Option<Host> {
        match &self.state {
            State::Open(session) if session.awaited.is_none() => Some(session.daemon),
            _ => None,
        }
    }

    /// Whether an input other than a timeout is meant for this connection.
    pub(super) fn owns(&self, input: &Input) -> bool {
        match input {
            Input::Connected { caller, .. } | Input::DialFailed(caller) => *caller == self.number,
            Input::Frame(socket, ..) | Input::Closed(socket) => {
                matches!(&self.state, State::Open(session) if session.socket == *socket)
            }
            Input::Accepted { .. } | Input::Sent(_) | Input::Timeout => false,
        }
    }

    pub(super) fn poll_timeout(&self, wants_session: bool) -> Option<u64> {
        match &self.state {
            State::Closed(at) => wants_session.then_some(*at),
            State::Dialing => None,
            State::Open(Session { awaited: Some((_, deadline)), .. }) => Some(*deadline),
            State::Open(Session { ping: None, received_at, .. }) => Some(received_at + PING_AFTER_MS),
            State::Open(Session { ping: Some((_, sent)), received_at, .. }) => {
                Some(sent.max(received_at) + IDLE_MS - PING_AFTER_MS)
            }
        }
    }

    pub(super) fn handle(&mut self, input: Input, wants_session: bool, network: &mut Network) -> Option<Notice> {
        let now = network.now;
        match input {
            Input::Connected { socket, to, .. } => {
                let hello = json(&Hello { records: Some(VERSION), ..Hello::default() });
                network.send(socket, [Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), HELLO_ID, hello)], 0);
                self.state = State::Open(Session {
                    socket,
                    daemon: to,
                    awaited: Some((HELLO_ID, now + HELLO_MS)),
                    ping: None,
                    stream_id: 0,
                    next_id: HELLO_ID + 2,
                    received_at: now,
                });
                None
            }
            Input::DialFailed(_) => {
                self.back_off(network);
                None
            }
            Input::Frame(socket, frame, heard) if network.is_open(socket) => self.receive(frame, heard, network),
            Input::Closed(socket) if network.is_open(socket) => {
                self.close(network);
                Some(Notice::Lost)
            }
            Input::Timeout if self.poll_timeout(wants_session).is_some_and(|at| at <= now) => self.time_out(network),
            _ => None,
        }
    }

    fn time_out(&mut self, network: &mut Network) -> Option<Notice> {
        match &mut self.state {
            State::Open(session @ Session { awaited: None, ping: None, .. }) => {
                let id = session.next_id;
                (session.ping, session.next_id) = (Some((id, network.now)), id + 2);
                let ping = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), id, Bytes::new());
                network.send(session.socket, [ping], 0);
                None
            }
            State::Open(_) => {
                self.leave(network);
                Some(Notice::Lost)
            }
            State::Closed(_) | State::Dialing => {
                let mut addresses = self.addresses.clone();
                network.random.shuffle(&mut addresses);
                addresses.sort_by_key(|host| (Some(*host) == self.avoided, Some(*host) != self.preferred));
                network.dial(self.host, self.number, addresses, HELLO_MS);
                self.state = State::Dialing;
                None
            }
        }
    }

    fn receive(&mut self, frame: Frame, heard: Heard, network: &mut Network) -> Option<Notice> {
        let State::Open(session) = &mut self.state else { return None };
        (session.received_at, self.received_at) = (network.now, network.now);
        if frame.flags.has(Flags::REQ) {
            network.send(session.socket, [Frame::response(&frame, 200, true, frame.payload.clone())], 0);
            return None;
        }
        if let Some((_, sent)) = session.ping.take_if(|(id, _)| *id == frame.corr_id) {
            return Some(Notice::Pong(sent));
        }
        if frame.app == AppProto::VALUES && frame.code == 200 {
            self.pause_ms = MIN_PAUSE_MS;
            session.awaited = None;
            return Some(Notice::Finished(frame.payload));
        }
        if frame.code >= 400 || (frame.corr_id == session.stream_id && frame.flags.has(Flags::END)) {
            trace!(network, "client {} gets {} {:?}", self.host, frame.code, frame.payload);
            self.rejection = Some(frame.payload.clone());
            assert!(
                matches!((frame.app, frame.code), (_, 200 | 429 | 503) | (AppProto::VALUES, 400 | 409)),
                "a client gets {} {:?}",
                frame.code,
                frame.payload
            );
            self.leave(network);
            return Some(Notice::Lost);
        }
        if frame.corr_id == session.stream_id {
            self.heard = heard;
        }
        match session.awaited.take() {
            Some((HELLO_ID, _)) => {
                Some(Notice::Established(parse::<HelloReply>(&frame.payload).unwrap().daemon.unwrap().incarnation))
            }
            Some(_) => {
                assert!(frame.flags.has(Flags::RESP), "an event has overtaken the answer to START");
                trace!(network, "client {} is at daemon {}", self.host, session.daemon);
                (self.preferred, self.avoided, self.pause_ms) = (Some(session.daemon), None, MIN_PAUSE_MS);
                self.started_at = network.now;
                Some(Notice::Started(frame.payload))
            }
            None => Some(Notice::Frame(frame)),
        }
    }

    /// Opens the stream.
    pub(super) fn start(&mut self, operation: Bytes, network: &mut Network) {
        let State::Open(session) = &mut self.state else { return };
        trace!(network, "client {} asks daemon {} for {operation:?}", self.host, session.daemon);
        session.stream_id = session.next_id;
        session.next_id += 2;
        session.awaited = Some((session.stream_id, network.now + ANSWER_MS));
        let start = Frame::new(Flags::REQ | Flags::START, self.protocol, self.tenant, session.stream_id, operation);
        network.send(session.socket, [start], 0);
    }

    pub(super) fn send(&mut self, payload: Bytes, network: &mut Network) {
        let State::Open(session) = &self.state else { return };
        network.send(
            session.socket,
            [Frame::new(Flags::REQ, self.protocol, self.tenant, session.stream_id, payload)],
            0,
        );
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
        (self.preferred, self.avoided) = (Some(daemon), None);
        self.close(network);
    }

    pub(super) fn close(&mut self, network: &mut Network) {
        if let State::Open(session) = &self.state {
            network.close(session.socket);
            self.back_off(network);
        }
    }

    fn back_off(&mut self, network: &mut Network) {
        self.state = State::Closed(network.now + network.random.within(self.pause_ms..2 * self.pause_ms));
        self.pause_ms = MAX_PAUSE_MS.min(2 * self.pause_ms);
    }
}
