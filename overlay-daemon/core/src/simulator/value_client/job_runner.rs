//! Does the jobs of a simulated client, one at a time. Like the library, it keeps its session between jobs, abandons a
//! daemon that is silent, and tries others until the time for the job is over.

use std::collections::{BTreeMap, VecDeque};

use overlay_protocol::client::values::{self, Answer, Mode};
use overlay_protocol::control::{json, parse};
use overlay_protocol::frame::{AppProto, Frame};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::status::{ErrorBody, ErrorReason};
use overlay_protocol::values::{Entry, Request, Update, Version, WriteError};

use super::app::App;
use super::call::Call;
use super::job::{Event, Job, JobKind, Outcome};
use crate::simulator::connection::{Connection, Notice, Settings};
use crate::simulator::network::{Input, Network};

/// How long the library waits for the answer of one daemon.
const ANSWER_TIMEOUT_MS: u64 = 5_000;
/// The library does not repeat a request if the daemon asks it to wait longer than this.
const MAX_RETRY_AFTER_MS: u64 = 1_000;

pub(in crate::simulator) struct JobRunner {
    pub(in crate::simulator) connection: Connection,
    /// With [`Mode::Changing`], reads are answered from the mirror if possible, as in a sidecar.
    mode: Mode,
    pub(in crate::simulator) queue: VecDeque<Job>,
    call: Option<Call>,
    /// The version of each key that a read has last returned.
    read_versions: BTreeMap<String, Version>,
    /// What a source reads when it has the version for a replace. With None, it uses the drafts of its job.
    pub(in crate::simulator) input: Option<Vec<Entry>>,
    pub(in crate::simulator) last_outcome: Option<Outcome>,
    /// The answer to the last read.
    pub(in crate::simulator) last_answer: Option<Answer>,
    /// How many reads the mirror has answered.
    pub(in crate::simulator) copied_reads: usize,
}

impl JobRunner {
    pub(in crate::simulator) fn new(settings: Settings, mode: Mode) -> Self {
        Self {
            connection: Connection::new(settings, 1).with_protocol(AppProto::VALUES),
            mode,
            queue: VecDeque::new(),
            call: None,
            read_versions: BTreeMap::new(),
            input: None,
            last_outcome: None,
            last_answer: None,
            copied_reads: 0,
        }
    }

    pub(in crate::simulator) fn is_idle(&self) -> bool {
        self.call.is_none() && self.queue.is_empty()
    }

    pub(in crate::simulator) fn poll_timeout(&self) -> Option<u64> {
        let call = self.call.as_ref().map(Call::poll_timeout);
        let connection = self.connection.poll_timeout(self.call.is_some());
        [call, connection].into_iter().flatten().min()
    }

    /// Abandons a silent daemon, ends a job whose time is over, and begins the next job or attempt.
    pub(in crate::simulator) fn advance(&mut self, app: &mut App, network: &mut Network) {
        let abandon_at = self.call.as_ref().and_then(|call| call.abandon_at);
        if abandon_at.is_some_and(|at| at <= network.now) {
            self.connection.leave(network);
            self.handle_failed_attempt(app, network);
        }
        if self.call.as_ref().is_some_and(|call| !call.awaits_answer() && call.deadline <= network.now) {
            self.give_up(app, network);
        }
        // A read that the mirror answers ends at once, so several jobs may begin here.
        while self.call.is_none() {
            let Some(job) = self.queue.pop_front() else { return };
            self.begin(job, app, network);
        }
        let Some(call) = &mut self.call else { return };
        if call.reading_until.is_some_and(|until| network.now < until) {
            return;
        }
        call.reading_until = None;
        if !call.awaits_answer() && self.connection.daemon().is_some() {
            self.attempt(app, network);
        }
    }

    fn begin(&mut self, job: Job, app: &mut App, network: &mut Network) {
        let is_read = job.kind == JobKind::Get;
        if !is_read {
            app.observe(Event::Began(job.clone()), network);
        }
        self.call = Some(Call::new(job, network));
        if is_read && self.mode == Mode::Changing {
            self.read_from_mirror(app, network);
        }
    }

    /// Answers a read from the mirror. If that lacks the key, the key is added, and the read stays open for a daemon.
    fn read_from_mirror(&mut self, app: &mut App, network: &mut Network) {
        let Some(call) = &self.call else { return };
        let time = app.time(network);
        let key = call.job.key();
        if let Some(answer) = app.view.get(app.mirror_id, &key, time) {
            self.copied_reads += 1;
            self.finish_read(answer, app, network);
            return;
        }
        let filter = TopicFilter::from(&key);
        let reader = app.view.open(app.mirror_id, vec![filter.clone()], time.now).unwrap();
        app.mirror().handle_miss(&filter, time.now);
        app.mirror().close(&reader, time.now);
    }

    /// Sends the request of the present call.
    fn attempt(&mut self, app: &mut App, network: &mut Network) {
        let Some(call) = &mut self.call else { return };
        let time = app.time(network);
        let mut sent_bytes = 0;
        if let Some(write) = &mut call.write {
            let request = write.start();
            self.connection.start(json(&request), network);
            for batch in write.batches() {
                sent_bytes += batch.len() as u64;
                self.connection.send(batch, network);
            }
            let commit = write.commit(&mut app.view, time);
            self.connection.send(commit, network);
        } else {
            let request = match call.job.kind {
                JobKind::Replace { prefix, .. } => values::begin(&prefix.parse().unwrap(), &app.view, time),
                _ => Request::Read { key: call.job.key() },
            };
            self.connection.start(json(&request), network);
        }
        call.abandon_at = Some(network.now + sent_bytes / network.bytes_per_ms + ANSWER_TIMEOUT_MS);
    }

    pub(in crate::simulator) fn handle(&mut self, input: Input, app: &mut App, network: &mut Network) {
        let notice = self.connection.handle(input, self.call.is_some(), network);
        if !self.call.as_ref().is_some_and(Call::awaits_answer) {
            return;
        }
        match notice {
            Some(Notice::Started(payload) | Notice::Frame(Frame { payload, .. })) => {
                self.handle_interim_answer(&payload, app, network);
            }
            Some(Notice::Finished(payload)) => self.handle_last_answer(&payload, app, network),
            Some(Notice::Lost) => self.handle_failed_attempt(app, network),
            Some(Notice::Established(_) | Notice::Pong(_)) | None => {}
        }
    }

    /// Handles an answer to a write that is not its last, which is the offer of a clock.
    fn handle_interim_answer(&mut self, payload: &[u8], app: &mut App, network: &mut Network) {
        let Some(call) = &mut self.call else { return };
        let Some(write) = &mut call.write else { return };
        call.abandon_at = Some(network.now + ANSWER_TIMEOUT_MS);
        let time = app.time(network);
        match write.handle_offer(payload, &mut app.view, time) {
            Ok(commit) => self.connection.send(commit, network),
            Err(error) => {
                assert_eq!(error, WriteError::TooOld);
                self.connection.leave(network);
                self.give_up(app, network);
            }
        }
    }

    fn handle_last_answer(&mut self, payload: &[u8], app: &mut App, network: &mut Network) {
        let Some(call) = &mut self.call else { return };
        let time = app.time(network);
        if let Some(write) = &mut call.write {
            write.handle_accepted(payload, &mut app.view, time).unwrap();
            self.finish(Outcome::Accepted, app, network);
        } else if let JobKind::Replace { prefix, read_ms } = call.job.kind {
            // The source has its version, and reads its input.
            let prefix = prefix.parse().unwrap();
            let version = values::handle_begun(&prefix, payload, &mut app.view, time).unwrap();
            let drafts = self.input.clone().unwrap_or_else(|| call.job.drafts.clone());
            call.prepare_replace(&prefix, version, &drafts, network.now + read_ms);
            app.observe(Event::SourceRead(drafts), network);
        } else {
            let update = Update::decode(payload).unwrap();
            let answer = app.view.handle_read(&call.job.key(), &update, time).unwrap();
            self.finish_read(answer, app, network);
        }
    }

    /// Gives the application the answer to its read, and checks that it is not older than an earlier one.
    fn finish_read(&mut self, answer: Answer, app: &mut App, network: &mut Network) {
        let Some(call) = &self.call else { return };
        let key = call.job.key().as_str().to_owned();
        let value = answer.values.first();
        if let Some(value) = value {
            let before = self.read_versions.insert(key.clone(), value.version());
            assert!(before.is_none_or(|before| before <= value.version()), "{}: {value:?} is older", network.now);
        }
        let content = value.map(|value| value.content().to_vec());
        app.observe(Event::Got { key, content, state: answer.state.clone(), asked_at: call.began_at }, network);
        self.last_answer = Some(answer);
        self.finish(Outcome::Accepted, app, network);
    }

    /// Handles an attempt that was rejected, or has no answer.
    fn handle_failed_attempt(&mut self, app: &mut App, network: &mut Network) {
        let rejection = self.connection.rejection.take().and_then(|payload| parse::<ErrorBody>(&payload));
        let Some(call) = self.call.as_mut().filter(|call| call.awaits_answer()) else { return };
        call.abandon_at = None;
        // A write that no peer has confirmed may still take effect, like one without an answer.
        let refusal = rejection.filter(|body| body.reason() != ErrorReason::UnconfirmedWrite);
        let may_repeat = if let Some(refusal) = refusal {
            call.last_error = refusal.message;
            refusal.retry_after_ms.is_some_and(|ms| ms <= MAX_RETRY_AFTER_MS)
        } else if let Some(write) = &mut call.write {
            write.handle_no_answer()
        } else {
            true
        };
        if !may_repeat {
            self.give_up(app, network);
        }
    }

    fn give_up(&mut self, app: &mut App, network: &mut Network) {
        let Some(call) = &self.call else { return };
        self.finish(call.failure(), app, network);
    }

    fn finish(&mut self, outcome: Outcome, app: &mut App, network: &mut Network) {
        let Some(call) = self.call.take() else { return };
        trace!(network, "the job of client {} for {:?} ends as {outcome:?}", app.host, call.job.drafts.first());
        // The application's watch must have its own write by the time that it gets the answer.
        app.read_watch(network);
        if call.job.kind != JobKind::Get {
            app.observe(Event::Ended(outcome.clone()), network);
        }
        if call.job.is_repeated && outcome != Outcome::Accepted {
            self.queue.push_front(call.job);
        }
        self.last_outcome = Some(outcome);
    }
}
