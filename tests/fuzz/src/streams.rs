//! Two connected sessions, with any sequence of actions of their owners, of other frames that arrive, and of time that
//! passes. Both sides act like `overlay_core::daemon`.

use std::collections::VecDeque;

use bytes::Bytes;
use overlay_protocol::control::{DaemonHello, Hello, HelloReply};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::{Event, MAX_STREAMS, Role, Session, State, TimerAction, Timers};
use overlay_protocol::status::Status;
use overlay_protocol::time::Millis;

/// Each pair of bytes is a step: an action and its subject.
pub fn streams(data: &[u8]) {
    let mut pair = Pair::new();
    let (steps, _rest) = data.as_chunks();
    for &[kind, argument] in steps {
        pair.step(kind, argument);
    }
    pair.settle();
}

struct Pair {
    now: Millis,
    sides: [Side; 2],
}

struct Side {
    session: Session<()>,
    /// Frames that this side will receive.
    wire: VecDeque<Frame>,
    /// Whether a frame arrived that the other side did not send. After that, honest frames may be illegal.
    disturbed: bool,
}

const TIMERS: Timers = Timers { handshake_deadline: Millis(3_000), idle_timeout_ms: 15_000 };

impl Pair {
    fn new() -> Self {
        let side =
            |role| Side { session: Session::new(role, TIMERS, Millis(0)), wire: VecDeque::new(), disturbed: false };
        let mut pair = Self { now: Millis(0), sides: [side(Role::Dialer), side(Role::Acceptor)] };
        for from in [1, 0] {
            if let Some(hello) = pair.sides[from].session.handle_connected(&Hello::default(), Millis(0)) {
                pair.sides[1 - from].wire.push_back(hello);
            }
        }
        pair
    }

    fn step(&mut self, what: u8, which: u8) {
        let side = usize::from(what & 1);
        match what >> 1 & 0x0f {
            0..=3 => self.deliver(side),
            4 | 5 => self.open(side, which),
            6 => self.send(side, which, Flags::REQ),
            7 => self.send(side, which, Flags::REQ | Flags::END),
            8 => self.answer(side, which, false),
            9 => self.answer(side, which, true),
            10 => self.disturb(side, what, which),
            11 => self.sides[side].session.back_off(u64::from(which) * 10, self.now),
            12 => self.pass(u64::from(which) * 100),
            13 => self.timeout(side),
            14 if which == 0xff => self.close(side),
            _ => self.repeat(side, which),
        }
    }

    /// Opens a stream, which is allowed in the state Active.
    fn open(&mut self, side: usize, which: u8) {
        if self.sides[side].session.state() != State::Active {
            return;
        }
        let app = [AppProto::PUBSUB, AppProto::GOSSIP, AppProto::ADMIN][usize::from(which % 3)];
        let tenant = TenantId(u128::from(which & 1));
        let start = self.sides[side].session.open_stream(app, tenant, Bytes::new(), Bytes::new(), ());
        self.sides[1 - side].wire.extend(start);
    }

    /// An open stream that this side (`ours`) or the other one opened.
    fn pick(&self, side: usize, which: u8, ours: bool) -> Option<Frame> {
        let mut streams = self.sides[side].session.streams().filter(|(_, stream)| stream.opened_here == ours);
        let (corr_id, stream) = streams.nth(usize::from(which))?;
        Some(Frame::new(Flags::REQ, stream.app, stream.tenant, corr_id, Bytes::new()))
    }

    fn send(&mut self, side: usize, which: u8, flags: Flags) {
        if let Some(frame) = self.pick(side, which, true) {
            self.sides[1 - side].wire.push_back(Frame { flags, ..frame });
        }
    }

    fn answer(&mut self, side: usize, which: u8, end: bool) {
        if let Some(frame) = self.pick(side, which, false) {
            if end {
                assert!(self.sides[side].session.close_stream(frame.corr_id).is_some());
            }
            self.sides[1 - side].wire.push_back(Frame::response(&frame, 200, end, Bytes::new()));
        }
    }

    /// Delivers an arbitrary frame.
    fn disturb(&mut self, side: usize, what: u8, which: u8) {
        let app = AppProto(u16::from(what >> 5));
        let tenant = TenantId(u128::from(which & 1));
        let code = if which & 2 == 0 { 0 } else { 200 + u16::from(which >> 2) * 10 };
        let frame = Frame::new(Flags::from_bits(which.into()), app, tenant, u64::from(which % 13), Bytes::new());
        self.sides[side].disturbed = true;
        self.sides[side].wire.push_back(Frame { code, ..frame });
    }

    /// Duplicates a frame.
    fn repeat(&mut self, side: usize, which: u8) {
        let wire = &mut self.sides[side].wire;
        if let Some(frame) = wire.get(usize::from(which)).cloned() {
            wire.push_back(frame);
            self.sides[side].disturbed = true;
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after(ms);
        self.timeout(0);
        self.timeout(1);
    }

    fn timeout(&mut self, side: usize) {
        let now = self.now;
        let session = &mut self.sides[side].session;
        match session.handle_timeout(now) {
            Ok(TimerAction::Nothing) => {
                assert!(session.poll_timeout().is_none_or(|at| at > now), "the timer would fire at once again")
            }
            Ok(TimerAction::Ping(ping)) => self.sides[1 - side].wire.push_back(ping),
            Ok(TimerAction::Resume) => assert_eq!(session.state(), State::Active),
            Ok(TimerAction::OutOfStreamIds) | Err(_) => self.close(side),
        }
    }

    fn close(&mut self, side: usize) {
        let session = &mut self.sides[side].session;
        session.close();
        assert!(session.state() == State::Closed && session.streams().next().is_none());
        assert_eq!(session.poll_timeout(), None);
    }

    fn deliver(&mut self, side: usize) {
        let Some(frame) = self.sides[side].wire.pop_front() else { return };
        let sent = frame.clone();
        let receiver = &mut self.sides[side];
        let before = (receiver.session.state(), receiver.ids());
        match receiver.session.handle_frame(frame, self.now) {
            Ok(event) => self.handle(side, event),
            Err(rejection) => {
                assert_eq!((receiver.session.state(), receiver.ids()), before, "a rejection changed the session");
                self.reject(side, &sent, &rejection);
            }
        }
        let theirs = self.sides[side].session.streams().filter(|(_, stream)| !stream.opened_here).count();
        assert!(theirs <= MAX_STREAMS);
    }

    /// Handles a rejection as the core's `Daemon` does.
    fn reject(&mut self, side: usize, frame: &Frame, rejection: &Rejection) {
        let undisturbed = self.sides.iter().all(|side| !side.disturbed);
        match self.sides[side].session.state() {
            State::Active | State::Backoff => {
                assert!(!undisturbed || rejection.status == Status::QuotaExhausted, "{rejection:?} to {frame:?}");
                let answer = Frame::response(frame, rejection.status.code(), true, rejection.body(frame.corr_id));
                self.sides[1 - side].wire.push_back(answer);
            }
            State::Idle | State::Handshake => {
                assert!(!undisturbed, "{rejection:?} to {frame:?}");
                self.close(side);
            }
            State::Closed => {}
        }
    }

    fn handle(&mut self, side: usize, event: Event) {
        let receiver = side;
        let other = 1 - side;
        let session = &mut self.sides[receiver].session;
        let answer = match event {
            Event::Hello(frame, _) => {
                let daemon = DaemonHello::new("a", Incarnation(1), overlay_protocol::record::VERSION);
                Some(session.answer_hello(&frame, &HelloReply::new(daemon, 32)))
            }
            Event::Ping(frame) => Some(Frame::response(&frame, 200, false, frame.payload.clone())),
            Event::Start(frame) => {
                session.accept_stream(&frame, ());
                assert!(session.stream(frame.corr_id).is_some());
                Some(Frame::response(&frame, 200, false, Bytes::new()))
            }
            Event::End(frame) => {
                session.close_stream(frame.corr_id);
                Some(Frame::response(&frame, 200, true, Bytes::new()))
            }
            Event::Response(frame) => {
                if frame.flags.has(Flags::END) {
                    session.close_stream(frame.corr_id);
                }
                None
            }
            Event::Request(frame) => {
                assert!(session.stream(frame.corr_id).is_some_and(|stream| !stream.opened_here));
                None
            }
            Event::HelloAccepted(_) => {
                assert_eq!(session.state(), State::Active);
                None
            }
            Event::HelloRejected(_) => {
                session.close();
                None
            }
            Event::Pong(_) | Event::Ignored => None,
        };
        self.sides[other].wire.extend(answer);
    }

    /// Delivers all frames. Then both sessions must end by their idle timeout.
    fn settle(&mut self) {
        let mut most = 4 * self.sides.iter().map(|side| side.wire.len() + 2).sum::<usize>();
        while self.sides.iter().any(|side| !side.wire.is_empty()) {
            self.deliver(0);
            self.deliver(1);
            most = most.saturating_sub(1);
            assert!(most > 0, "the sessions answer each other without end");
        }
        for side in 0..2 {
            self.now = self.now.after(TIMERS.idle_timeout_ms);
            self.sides[1 - side].wire.clear();
            // Before the end, the session may resume and send a ping.
            for _ in 0..4 {
                let at = self.sides[side].session.poll_timeout();
                self.now = self.now.max(at.unwrap_or_default());
                self.timeout(side);
            }
            assert_eq!(self.sides[side].session.state(), State::Closed);
        }
    }
}

impl Side {
    fn ids(&self) -> Vec<u64> {
        self.session.streams().map(|(corr_id, _)| corr_id).collect()
    }
}
