//! A client of values with one application: it watches some keys, and does one job at a time. Like the library, it keeps its
//! session between jobs, abandons a daemon that is silent, and tries others until its time is over.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::job::{Event, Job, Observation, Outcome, Scope};
use crate::control::{json, parse};
use crate::frame::{AppProto, Frame};
use crate::identity::TopicFilter;
use crate::simulator::clock::Clock;
use crate::simulator::connection::{Connection, Notice, Settings};
use crate::simulator::network::{Host, Input, Network};
use crate::status::ErrorBody;
use crate::values::{
    Batch, Change, Entry, MOVE_MS, MirrorId, Reader, Request, State, UNCONFIRMED, Update, View, stamps,
};

/// The library's times: for an answer of one daemon, and for the whole job.
const SILENCE_MS: u64 = 5_000;
const TIMEOUT_MS: u64 = 10_000;
/// The library does not repeat a request if the daemon asks it to wait longer.
const MAX_WAIT_MS: u64 = 1_000;

/// The job that is under way.
struct Call {
    job: Job,
    id: u64,
    deadline: u64,
    /// While an attempt waits for its answer: when it is abandoned.
    abandon_at: Option<u64>,
    stamps: Vec<u8>,
    is_unconfirmed: bool,
    /// Why the last attempt has failed.
    reason: String,
}

pub(in crate::simulator) struct ValueClient {
    host: Host,
    watching: Connection,
    writing: Connection,
    clock: Clock,
    keys: Vec<TopicFilter>,
    view: View,
    mirror: MirrorId,
    reader: Reader,
    moved_at: u64,
    /// What its application has been told, with the tombstones.
    pub(super) held: BTreeMap<String, Entry>,
    pub(super) state: Option<State>,
    pub(super) jobs: VecDeque<Job>,
    call: Option<Call>,
    pub(super) last_outcome: Option<Outcome>,
    /// What the checker has not seen yet.
    pub(super) observations: Vec<Observation>,
}

impl ValueClient {
    pub(super) fn new(settings: Settings, keys: &str, network: &mut Network) -> Self {
        let mut clock = Clock::new(&mut network.random);
        clock.set_error(0);
        let keys = vec![keys.parse().unwrap()];
        let mut view = View::default();
        let mirror = view.add_mirror(keys.clone(), clock.at(network.now).now);
        let reader = view.mirror(mirror).unwrap().reader();
        Self {
            host: settings.host,
            watching: Connection::new(settings.clone(), 0).with_protocol(AppProto::VALUES),
            writing: Connection::new(settings, 1).with_protocol(AppProto::VALUES),
            clock,
            keys,
            view,
            mirror,
            reader,
            moved_at: 0,
            held: BTreeMap::new(),
            state: None,
            jobs: VecDeque::new(),
            call: None,
            last_outcome: None,
            observations: Vec::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.call.is_none() && self.jobs.is_empty()
    }

    /// The daemon with which it has a session for its writes.
    pub(super) fn writing_daemon(&self) -> Option<Host> {
        self.writing.daemon()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.state.as_ref().is_some_and(State::is_synced)
    }

    /// The keys that have a value, and their contents.
    pub(super) fn values(&self) -> BTreeMap<&str, &str> {
        let values = self.held.iter().filter(|(_, entry)| !entry.is_tombstone());
        values.map(|(key, entry)| (key.as_str(), str::from_utf8(entry.content()).unwrap())).collect()
    }

    /// Ends its session for watching or for writing, and goes on at this daemon only.
    pub(super) fn move_to(&mut self, daemon: Host, is_watching: bool, network: &mut Network) {
        let connection = if is_watching { &mut self.watching } else { &mut self.writing };
        connection.addresses = vec![daemon];
        connection.move_to(daemon, network);
    }

    pub(in crate::simulator) fn poll_timeout(&mut self) -> Option<u64> {
        let mirror = self.view.mirror(self.mirror).unwrap();
        let silence = mirror.poll_timeout().map(|at| self.clock.when(at));
        let moves =
            (mirror.wants_another_daemon() && self.watching.addresses.len() > 1).then_some(self.moved_at + MOVE_MS);
        let call = self.call.as_ref().map(|call| call.abandon_at.unwrap_or(call.deadline));
        let sessions = [self.watching.poll_timeout(true), self.writing.poll_timeout(self.call.is_some())];
        [silence, moves, call].into_iter().chain(sessions).flatten().min()
    }

    pub(in crate::simulator) fn handle(&mut self, input: Input, network: &mut Network) {
        let time = self.clock.at(network.now);
        let mirror = self.view.mirror(self.mirror).unwrap();
        mirror.handle_timeout(time);
        if mirror.wants_another_daemon() && self.watching.addresses.len() > 1 && self.moved_at + MOVE_MS <= network.now
        {
            self.moved_at = network.now;
            if mirror.review_daemon() {
                self.watching.leave(network);
            }
        }
        if matches!(input, Input::Timeout) {
            self.handle_writing(Input::Timeout, network);
        }
        if self.writing.owns(&input) {
            self.handle_writing(input, network);
        } else if self.watching.owns(&input) || matches!(input, Input::Timeout) {
            match self.watching.handle(input, true, network) {
                Some(Notice::Established(_)) => {
                    self.view.mirror(self.mirror).unwrap().handle_start();
                    self.watching.start(json(&Request::Watch { keys: self.keys.clone() }), network);
                }
                Some(Notice::Started(payload) | Notice::Frame(Frame { payload, .. })) => {
                    self.view.handle_update(self.mirror, Update::decode(&payload).unwrap(), time);
                }
                Some(Notice::Pong(_)) => _ = self.view.mirror(self.mirror).unwrap().handle_activity(time),
                Some(Notice::Lost | Notice::Finished(_)) => {
                    self.view.mirror(self.mirror).unwrap().handle_disconnected(time);
                }
                None => {}
            }
        }
        self.read(network);
        self.advance(network);
    }

    fn observe(&mut self, event: Event, network: &Network) {
        self.observations.push(Observation { at: network.now, client: self.host, event });
    }

    /// Abandons a silent daemon, ends a job whose time is over, and begins the next job or attempt.
    fn advance(&mut self, network: &mut Network) {
        if self.call.as_ref().and_then(|call| call.abandon_at).is_some_and(|at| at <= network.now) {
            self.writing.leave(network);
            self.handle_failure(network);
        }
        if self.call.as_ref().is_some_and(|call| call.abandon_at.is_none() && call.deadline <= network.now) {
            self.give_up(network);
        }
        if self.call.is_none()
            && let Some(job) = self.jobs.pop_front()
        {
            self.observe(Event::Began(job.clone()), network);
            self.call = Some(Call {
                id: job.idempotency_key.unwrap_or_else(|| network.random.within(0..u64::MAX)),
                job,
                deadline: network.now + TIMEOUT_MS,
                abandon_at: None,
                stamps: Vec::new(),
                is_unconfirmed: false,
                reason: "no daemon has answered".to_owned(),
            });
        }
        if self.writing.daemon().is_some() {
            self.attempt(network);
        }
    }

    fn attempt(&mut self, network: &mut Network) {
        let Some(call) = self.call.as_mut().filter(|call| call.abandon_at.is_none()) else { return };
        call.stamps.clear();
        let complete = match call.job.scope {
            Scope::Keys => None,
            Scope::Complete(prefix) => prefix.parse().ok(),
        };
        self.writing.start(json(&Request::Write { id: call.id, complete }), network);
        let mut drafts = call.job.drafts.iter().peekable();
        let mut bytes = 0;
        while drafts.peek().is_some() {
            let mut batch = Batch::default();
            while drafts.next_if(|draft| batch.push(draft)).is_some() {}
            let payload = batch.encode(&[]);
            bytes += payload.len() as u64;
            self.writing.send(payload, network);
        }
        self.writing.send(Bytes::new(), network);
        call.abandon_at = Some(network.now + bytes / network.bytes_per_ms + SILENCE_MS);
    }

    fn handle_writing(&mut self, input: Input, network: &mut Network) {
        let notice = self.writing.handle(input, self.call.is_some(), network);
        let Some(call) = self.call.as_mut().filter(|call| call.abandon_at.is_some()) else { return };
        match notice {
            Some(Notice::Started(payload) | Notice::Frame(Frame { payload, .. })) => call.stamps.extend(payload),
            Some(Notice::Finished(payload)) => {
                call.stamps.extend(payload);
                assert_eq!(stamps(&call.stamps).count(), call.job.drafts.len());
                for (draft, stamp) in call.job.drafts.iter().zip(stamps(&call.stamps)) {
                    self.view.learn(&draft.stamped(stamp));
                }
                self.end(Outcome::Accepted, network);
            }
            Some(Notice::Lost) => self.handle_failure(network),
            Some(Notice::Established(_) | Notice::Pong(_)) | None => {}
        }
    }

    /// The attempt was rejected, or has no answer.
    fn handle_failure(&mut self, network: &mut Network) {
        let rejection = self.writing.rejection.take().and_then(|payload| parse::<ErrorBody>(&payload));
        let Some(call) = self.call.as_mut().filter(|call| call.abandon_at.is_some()) else { return };
        call.abandon_at = None;
        let may_repeat = match rejection.filter(|body| body.message != UNCONFIRMED.message) {
            Some(body) => {
                call.reason = body.message;
                body.retry_after_ms.is_some_and(|ms| ms <= MAX_WAIT_MS)
            }
            None => {
                call.is_unconfirmed = true;
                call.job.scope == Scope::Keys
            }
        };
        if !may_repeat {
            self.give_up(network);
        }
    }

    fn give_up(&mut self, network: &mut Network) {
        let Some(call) = &self.call else { return };
        let outcome = if call.is_unconfirmed { Outcome::Unconfirmed } else { Outcome::Refused(call.reason.clone()) };
        self.end(outcome, network);
    }

    fn end(&mut self, outcome: Outcome, network: &mut Network) {
        let Some(call) = self.call.take() else { return };
        trace!(network, "the job of client {} for {:?} ends as {outcome:?}", self.host, call.job.drafts.first());
        self.read(network);
        self.observe(Event::Ended(outcome.clone()), network);
        if call.job.is_repeated && outcome != Outcome::Accepted {
            self.jobs.push_front(call.job);
        }
        self.last_outcome = Some(outcome);
    }

    /// Gives the application its changes. None may repeat a version, or come after a newer one.
    fn read(&mut self, network: &Network) {
        let changes = self.view.mirror(self.mirror).unwrap().read(&mut self.reader, usize::MAX).unwrap();
        let mut contents = BTreeMap::new();
        let mut new_state = None;
        for change in changes {
            match change {
                Change::State(state) => {
                    trace!(network, "watcher {} at {:?} is told {state:?}", self.host, self.watching.daemon());
                    self.state = Some(state.clone());
                    new_state = Some(state);
                }
                Change::Entry(entry) => {
                    trace!(network, "watcher {} is told {entry:?}", self.host);
                    let before = self.held.insert(entry.key().to_owned(), entry.clone());
                    let is_news = |before: &Entry| {
                        entry.supersedes(before) || before.is_tombstone() && entry.version() != before.version()
                    };
                    assert!(before.as_ref().is_none_or(is_news), "{}: {entry:?} came after {before:?}", network.now);
                    contents.insert(entry.key().to_owned(), (!entry.is_tombstone()).then(|| entry.content().to_vec()));
                }
            }
        }
        if !contents.is_empty() || new_state.is_some() {
            self.observe(Event::Delivered { contents, state: new_state }, network);
        }
    }
}
