//! A client of values with one application: it watches some keys, and does one job at a time. Like the library, it keeps its
//! session between jobs, abandons a daemon that is silent, and tries others until its time is over.

use std::collections::{BTreeMap, VecDeque};

use super::job::{Event, Job, Observation, Outcome, Scope};
use crate::control::{json, parse};
use crate::frame::{AppProto, Frame};
use crate::identity::TopicFilter;
use crate::record::VERSION;
use crate::simulator::clock::Clock;
use crate::simulator::connection::{Connection, Notice, Settings};
use crate::simulator::network::{Host, Input, Network};
use crate::status::ErrorBody;
use crate::values::{
    self, Answer, Change, Drafts, Entry, MOVE_MS, Mirror, MirrorId, Mode, Reader, Request, State, Step, UNCONFIRMED,
    Update, Version, View, Write, WriteId,
};

/// The library's times: for an answer of one daemon, and for the whole job.
const SILENCE_MS: u64 = 5_000;
const TIMEOUT_MS: u64 = 10_000;
/// The library does not repeat a request if the daemon asks it to wait longer.
const MAX_WAIT_MS: u64 = 1_000;

/// The job that is under way.
struct Call {
    job: Job,
    began: u64,
    /// None for a read, and while a source has no version for its replace.
    write: Option<Write<Drafts>>,
    /// A source reads until then.
    not_before: u64,
    deadline: u64,
    /// While an attempt waits for its answer: when it is abandoned.
    abandon_at: Option<u64>,
    /// Why the last attempt has failed.
    reason: String,
}

impl Call {
    fn new(job: Job, network: &mut Network) -> Self {
        let id = job.idempotency_key.map_or(WriteId::Random(network.random.within(0..u64::MAX)), WriteId::Idempotent);
        let scope = match job.scope {
            Scope::Keys => Some(values::Scope::Keys),
            Scope::Complete(prefix) => Some(values::Scope::Complete(prefix.parse().unwrap())),
            Scope::Delete(prefix) => Some(values::Scope::Delete(prefix.parse().unwrap())),
            Scope::Replace { .. } | Scope::Get => None,
        };
        Self {
            write: scope.map(|scope| Write::new(id, scope, job.drafts.iter().collect(), lifetime_ms(&job.drafts))),
            job,
            began: network.now,
            not_before: 0,
            deadline: network.now + TIMEOUT_MS,
            abandon_at: None,
            reason: "no daemon has answered".to_owned(),
        }
    }

    fn poll_timeout(&self) -> u64 {
        self.abandon_at.or(Some(self.not_before).filter(|at| *at > 0)).unwrap_or(self.deadline)
    }
}

/// The entries of one write have the same lifetime.
fn lifetime_ms(drafts: &[Entry]) -> Option<u64> {
    let lifetimes: Vec<u64> = drafts.iter().map(|draft| draft.stamp().at_ms).collect();
    assert!(lifetimes.is_sorted() && lifetimes.first() == lifetimes.last());
    lifetimes.first().copied().filter(|ms| *ms > 0)
}

pub(in crate::simulator) struct ValueClient {
    host: Host,
    watching: Connection,
    writing: Connection,
    clock: Clock,
    /// A client whose keys change reads from its copy, as a sidecar does.
    mode: Mode,
    view: View,
    mirror: MirrorId,
    reader: Reader,
    moved_at: u64,
    /// What its application has been told, with the tombstones.
    pub(super) held: BTreeMap<String, Entry>,
    pub(super) state: Option<State>,
    /// The version of each key that a read has last given it.
    got: BTreeMap<String, Version>,
    /// The answer to its last read.
    pub(super) last_answer: Option<Answer>,
    /// How many reads its copy has answered.
    pub(super) copied_reads: usize,
    /// How many bytes of updates it has received.
    pub(super) update_bytes: usize,
    /// What a source reads when it has the version for a replace, in place of the keys of its job.
    pub(super) original: Option<Vec<Entry>>,
    /// The version of the records with which it writes.
    pub(super) records: u16,
    pub(super) jobs: VecDeque<Job>,
    call: Option<Call>,
    pub(super) last_outcome: Option<Outcome>,
    /// What the checker has not seen yet.
    pub(super) observations: Vec<Observation>,
}

impl ValueClient {
    pub(super) fn new(settings: Settings, keys: &str, mode: Mode, network: &mut Network) -> Self {
        let mut clock = Clock::new(&mut network.random);
        clock.set_error(0);
        let now = clock.at(network.now).now;
        let mut view = View::default();
        let mirror = view.add_mirror(now);
        let reader = view.open(mirror, vec![keys.parse().unwrap()], now).unwrap();
        view.mirror(mirror).unwrap().handle_rights(&[TopicFilter::all()]);
        Self {
            host: settings.host,
            watching: Connection::new(settings.clone(), 0).with_protocol(AppProto::VALUES),
            writing: Connection::new(settings, 1).with_protocol(AppProto::VALUES),
            clock,
            mode,
            view,
            mirror,
            reader,
            moved_at: 0,
            held: BTreeMap::new(),
            state: None,
            got: BTreeMap::new(),
            last_answer: None,
            copied_reads: 0,
            update_bytes: 0,
            original: None,
            records: VERSION,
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
        let call = self.call.as_ref().map(Call::poll_timeout);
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
            self.handle_watching(input, network);
        }
        self.read(network);
        self.advance(network);
        if self.watching.daemon().is_some()
            && let Some(step) = self.mirror().poll_step()
        {
            let Step::Send(change) = step else { unreachable!("a fixed mirror gets no further keys here") };
            self.watching.send(change.encode(), network);
        }
    }

    fn mirror(&mut self) -> &mut Mirror {
        self.view.mirror(self.mirror).unwrap()
    }

    fn handle_watching(&mut self, input: Input, network: &mut Network) {
        let time = self.clock.at(network.now);
        let mode = self.mode;
        let heard = match self.watching.handle(input, true, network) {
            Some(Notice::Established(daemon)) => {
                let request = self.mirror().handle_start(Some(daemon), mode, time.now);
                return self.watching.start(json(&request), network);
            }
            Some(Notice::Started(payload) | Notice::Frame(Frame { payload, .. })) => {
                self.update_bytes += payload.len();
                self.view.handle_update(self.mirror, Update::decode(&payload).unwrap(), time)
            }
            Some(Notice::Pong(_)) => self.mirror().handle_pong(time),
            Some(Notice::Lost | Notice::Finished(_)) => return self.mirror().handle_disconnected(time),
            None => return,
        };
        if heard.is_err() {
            self.watching.close(network);
            self.mirror().handle_disconnected(time);
        }
    }

    /// Drops what only reads have brought in, as a client does that lacks room.
    pub(super) fn evict(&mut self) {
        self.mirror().evict_all();
    }

    /// How many entries its copy has.
    pub(super) fn copied_entries(&self) -> u64 {
        self.view.mirrored_entries()
    }

    /// Answers a read from the copy. If that lacks the key, it is added, while the read goes to a daemon.
    fn read_copy(&mut self, network: &mut Network) {
        let Some(call) = &self.call else { return };
        let time = self.clock.at(network.now);
        let key = call.job.drafts[0].key().parse().unwrap();
        if let Some(answer) = self.view.get(self.mirror, &key, time) {
            self.copied_reads += 1;
            return self.handle_answer(answer, network);
        }
        let reader = self.view.open(self.mirror, vec![(&key).into()], time.now).unwrap();
        self.mirror().handle_miss(&(&key).into(), time.now);
        self.mirror().close(&reader, time.now);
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
        while self.call.is_none()
            && let Some(job) = self.jobs.pop_front()
        {
            let is_read = job.scope == Scope::Get;
            if !is_read {
                self.observe(Event::Began(job.clone()), network);
            }
            self.call = Some(Call::new(job, network));
            if is_read && self.mode == Mode::Changing {
                self.read_copy(network);
            }
        }
        if let Some(call) = self.call.as_mut().filter(|call| call.not_before <= network.now) {
            call.not_before = 0;
            if call.abandon_at.is_none() && self.writing.daemon().is_some() {
                self.attempt(network);
            }
        }
    }

    fn attempt(&mut self, network: &mut Network) {
        let Some(call) = &mut self.call else { return };
        let time = self.clock.at(network.now);
        let mut bytes = 0;
        match (&mut call.write, call.job.scope) {
            (Some(write), _) => {
                self.writing.start(json(&write.start(self.records).unwrap()), network);
                for batch in write.batches() {
                    bytes += batch.len() as u64;
                    self.writing.send(batch, network);
                }
                self.writing.send(write.commit(&mut self.view, time), network);
            }
            (None, Scope::Replace { prefix, .. }) => {
                self.writing.start(json(&values::begin(&prefix.parse().unwrap(), &self.view, time)), network);
            }
            (None, _) => {
                let key = call.job.drafts[0].key().parse().unwrap();
                self.writing.start(json(&Request::Read { key }), network);
            }
        }
        call.abandon_at = Some(network.now + bytes / network.bytes_per_ms + SILENCE_MS);
    }

    fn handle_writing(&mut self, input: Input, network: &mut Network) {
        let notice = self.writing.handle(input, self.call.is_some(), network);
        let Some(call) = self.call.as_mut().filter(|call| call.abandon_at.is_some()) else { return };
        let time = self.clock.at(network.now);
        match (notice, &mut call.write) {
            (Some(Notice::Started(payload) | Notice::Frame(Frame { payload, .. })), Some(write)) => {
                call.abandon_at = Some(network.now + SILENCE_MS);
                match write.handle_answer(&payload, &mut self.view, time) {
                    Ok(commit) => commit.into_iter().for_each(|commit| self.writing.send(commit, network)),
                    Err(error) => {
                        assert_eq!(error, values::WriteError::TooOld);
                        self.writing.leave(network);
                        self.give_up(network);
                    }
                }
            }
            (Some(Notice::Finished(payload)), Some(write)) => {
                write.handle_accepted(&payload, &mut self.view, time).unwrap();
                self.end(Outcome::Accepted, network);
            }
            (Some(Notice::Finished(payload)), None) if call.job.scope == Scope::Get => {
                self.handle_got(&payload, network)
            }
            (Some(Notice::Finished(payload)), None) => self.handle_begun(&payload, network),
            (Some(Notice::Lost), _) => self.handle_failure(network),
            _ => {}
        }
    }

    fn handle_got(&mut self, payload: &[u8], network: &mut Network) {
        let Some(call) = &self.call else { return };
        let key = call.job.drafts[0].key().parse().unwrap();
        let answer = self.view.handle_read(&key, &Update::decode(payload).unwrap(), self.clock.at(network.now));
        self.handle_answer(answer.unwrap(), network);
    }

    /// Gives the application the answer to its read. It may not be older than an earlier one.
    fn handle_answer(&mut self, answer: Answer, network: &mut Network) {
        let Some(call) = &self.call else { return };
        let key = call.job.drafts[0].key().to_owned();
        let value = answer.values.first();
        if let Some(value) = value {
            let before = self.got.insert(key.clone(), value.version());
            assert!(before.is_none_or(|before| before <= value.version()), "{}: {value:?} is older", network.now);
        }
        let content = value.map(|value| value.content().to_vec());
        self.observe(Event::Got { key, content, state: answer.state.clone(), began: call.began }, network);
        self.last_answer = Some(answer);
        self.end(Outcome::Accepted, network);
    }

    /// The source has its version, and reads its original.
    fn handle_begun(&mut self, payload: &[u8], network: &Network) {
        let Some(call) = &mut self.call else { return };
        let Scope::Replace { prefix, read_ms } = call.job.scope else { unreachable!() };
        let prefix = prefix.parse().unwrap();
        let version = values::handle_begun(&prefix, payload, &mut self.view, self.clock.at(network.now)).unwrap();
        let drafts = self.original.clone().unwrap_or_else(|| call.job.drafts.clone());
        call.write = Some(Write::replace(&prefix, version, drafts.iter().collect(), lifetime_ms(&drafts)).unwrap());
        call.abandon_at = None;
        call.not_before = network.now + read_ms;
        call.deadline = call.not_before + TIMEOUT_MS;
        self.observe(Event::Read(drafts), network);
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
            None => call.write.as_mut().is_none_or(Write::handle_no_answer),
        };
        if !may_repeat {
            self.give_up(network);
        }
    }

    fn give_up(&mut self, network: &mut Network) {
        let Some(call) = &self.call else { return };
        let outcome = if call.write.as_ref().is_some_and(Write::is_unconfirmed) {
            Outcome::Unconfirmed
        } else {
            Outcome::Refused(call.reason.clone())
        };
        self.end(outcome, network);
    }

    fn end(&mut self, outcome: Outcome, network: &mut Network) {
        let Some(call) = self.call.take() else { return };
        trace!(network, "the job of client {} for {:?} ends as {outcome:?}", self.host, call.job.drafts.first());
        self.read(network);
        if call.job.scope != Scope::Get {
            self.observe(Event::Ended(outcome.clone()), network);
        }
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
