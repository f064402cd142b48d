//! Decides from the frames of sessions whether their clients are current. Performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_protocol::counts::Cause;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::freshness::FRESH_MS;
use overlay_protocol::values::Request;
use tokio::time::Instant;

/// A later answer to a ping does not keep a client current.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(FRESH_MS / 2);
/// How long a failure counts. The next attempt of a client that keeps trying fails within half of this.
const FAILURE_LIFETIME: Duration = Duration::from_secs(20);
/// An update begins with its flags. If it has a standing, the flags and the cause of that follow.
pub(super) const UPDATE_HEAD_BYTES: usize = 3;
/// The flag of an update that has a standing.
const HAS_STANDING: u8 = 1 << 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionId(u64);

/// A HELLO or ping that awaits its answer.
#[derive(Debug)]
struct Probe {
    stream: u64,
    deadline: Instant,
}

#[derive(Debug)]
struct Watch {
    stream: u64,
    /// `Disconnected` until the first update, and then what the daemon has said last.
    doubt: Option<Cause>,
}

#[derive(Debug, Default)]
struct Session {
    is_established: bool,
    probe: Option<Probe>,
    was_answer_late: bool,
    last_received: Option<Instant>,
    /// The latest watch. The library opens one in a session.
    watch: Option<Watch>,
}

impl Session {
    fn doubt(&self, now: Instant) -> Option<Cause> {
        let is_overdue = self.probe.as_ref().is_some_and(|probe| now > probe.deadline);
        let is_silent = self.last_received.is_none_or(|last| now > last + ANSWER_TIMEOUT);
        if is_overdue && is_silent {
            return Some(Cause::Disconnected);
        }
        let is_congested = is_overdue || self.was_answer_late;
        self.watch.as_ref()?.doubt.or(is_congested.then_some(Cause::Behind))
    }
}

/// The state of the open sessions. Their permits bound their number.
#[derive(Debug, Default)]
pub(super) struct Health {
    sessions: BTreeMap<SessionId, Session>,
    opened: u64,
    /// When a session or watch last failed, unless a watch has begun since.
    failed_at: Option<Instant>,
}

impl Health {
    pub(super) fn handle_open(&mut self) -> SessionId {
        self.opened += 1;
        let id = SessionId(self.opened);
        self.sessions.insert(id, Session::default());
        id
    }

    /// A client got no session.
    pub(super) fn handle_failure(&mut self, now: Instant) {
        self.failed_at = Some(now);
    }

    /// Either side has closed the session. Later events of that session are ignored.
    pub(super) fn handle_close(&mut self, id: SessionId, now: Instant) {
        let Some(session) = self.sessions.remove(&id) else { return };
        if !session.is_established || session.doubt(now) == Some(Cause::Disconnected) {
            self.handle_failure(now);
        }
    }

    pub(super) fn handle_client_frame(&mut self, id: SessionId, frame: &Frame, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let stream = frame.corr_id;
        if frame.app == AppProto::CONTROL && frame.flags == Flags::REQ {
            session.probe.get_or_insert(Probe { stream, deadline: now + ANSWER_TIMEOUT });
        } else if starts_watch(frame) {
            session.watch = Some(Watch { stream, doubt: Some(Cause::Disconnected) });
        }
    }

    pub(super) fn handle_daemon_frame(&mut self, id: SessionId, frame: &Frame, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let is_rejection = frame.code >= 400;
        session.last_received = Some(now);
        if let Some(probe) = session.probe.take_if(|probe| probe.stream == frame.corr_id) {
            session.was_answer_late = now > probe.deadline;
            session.is_established |= !is_rejection;
        }

        let Some(watch) = session.watch.as_mut().filter(|watch| watch.stream == frame.corr_id) else { return };
        if is_rejection {
            self.failed_at = Some(now);
        } else if let [flags, _, cause, ..] = frame.payload[..]
            && flags & HAS_STANDING != 0
        {
            if watch.doubt == Some(Cause::Disconnected) {
                self.failed_at = None;
            }
            watch.doubt = decode_cause(cause);
        }
        if frame.flags.has(Flags::END) {
            session.watch = None;
        }
    }

    pub(super) fn open(&self) -> usize {
        self.sessions.len()
    }

    /// The sessions that are not current for this cause. Clients without a session can't be told apart, so they only
    /// keep `Disconnected` from falling below 1.
    pub(super) fn not_current(&self, cause: Cause, now: Instant) -> usize {
        let open = self.sessions.values().filter(|session| session.doubt(now) == Some(cause)).count();
        let is_failing = self.failed_at.is_some_and(|failed_at| now < failed_at + FAILURE_LIFETIME);
        if cause == Cause::Disconnected && is_failing { open.max(1) } else { open }
    }
}

fn starts_watch(frame: &Frame) -> bool {
    frame.app == AppProto::VALUES
        && frame.flags.has(Flags::START)
        && matches!(serde_json::from_slice(&frame.payload), Ok(Request::Watch { .. } | Request::Copy))
}

/// 0 means current. The cause of a later version counts as `Behind`.
fn decode_cause(code: u8) -> Option<Cause> {
    let known = Cause::ALL.into_iter().find(|cause| *cause as u8 == code);
    (code != 0).then_some(known.unwrap_or(Cause::Behind))
}
