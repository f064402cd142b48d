//! The mesh owes subscribers only the messages that it has accepted. A simulated publisher finds out which ones these
//! are, as the client library does: it repeats a message that has no answer, at another daemon if need be, and counts
//! only 200 as accepted.

use overlay_protocol::control::{LastMessage, Operation, json, parse};
use overlay_protocol::frame::{CHUNK_BYTES, Flags, Frame};
use overlay_protocol::message::{MessageId, PublisherNonce};
use overlay_protocol::status::ErrorBody;

use super::connection::{Connection, Notice, is_too_late};
use super::excuses::Loss;
use super::ground_truth::{GroundTruth, MessageIndex, PublisherMove};
use super::load::{Caller, DEFAULT_TIMEOUT_MS};
use super::network::{Host, Input, Network};
use super::process_set::ProcessSet;
use super::publish_queue::{ClientWindow, Pending, PublishQueue};

/// The size of most messages.
pub(super) const SMALL: usize = 16;
/// The size of a message that travels in chunks.
pub(super) const LARGE: usize = CHUNK_BYTES + 1_000;
/// A publisher leaves a daemon that owes it an answer, and is silent for this long.
const SILENCE_MS: u64 = 5_000;
/// It also leaves one that has answered with 503, and has accepted nothing, for this long. A 429
/// does not restart that time, so a flood keeps coming back as a new sender.
const MAX_REFUSED_MS: u64 = 1_000;
/// The pause after the end of a stream, if the daemon names none.
const REOPEN_AFTER_MS: u64 = 100;

/// What a publisher sends without being told to by the scenario.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    /// The mean time between two messages.
    pub(super) every_ms: u64,
    /// One message in this many is larger than [`SMALL`].
    pub(super) large_one_in: u64,
    /// Whether it takes a new nonce after each message, so that no later message reveals a loss.
    pub(super) sends_once: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stream {
    Closed,
    Opening,
    Open,
}

/// A publisher on one topic.
pub(super) struct Publisher {
    connection: Connection,
    topic: &'static str,
    /// Its identity for applications, which lasts until its process exits.
    sender: u64,
    /// Its identity in the mesh, which keeps the messages of one nonce in order.
    nonce: u64,
    pub(super) workload: Option<Workload>,
    /// When the workload's next message is due.
    next_message_at: u64,
    pub(super) caller: Option<Caller>,
    /// How many pauses daemons have asked for with 429, and with 503.
    pub(super) throttled: usize,
    pub(super) unavailable: usize,
    /// What its next message follows. None until one is accepted.
    last: Option<LastMessage>,
    queue: PublishQueue,
    window: ClientWindow,
    stream: Stream,
    /// It sends nothing before this time.
    resumes_at: Option<u64>,
    /// Since when the daemon has owed it an answer.
    waiting_since: Option<u64>,
    /// When it got the first 503 since the last accepted message.
    refused_since: Option<u64>,
    /// The daemon to which it last sent a message.
    last_daemon: Option<Host>,
    /// The process that this daemon had then.
    last_process: ProcessSet,
}

impl Publisher {
    pub(super) fn new(
        connection: Connection,
        topic: &'static str,
        workload: Option<Workload>,
        network: &mut Network,
    ) -> Self {
        let nonce = network.random.stream("nonces").within(0..u64::MAX);
        Self {
            connection: connection.for_publishing(),
            topic,
            sender: nonce,
            nonce,
            workload,
            next_message_at: network.now,
            last: None,
            caller: None,
            throttled: 0,
            unavailable: 0,
            queue: PublishQueue::default(),
            window: ClientWindow::new(1),
            stream: Stream::Closed,
            resumes_at: None,
            waiting_since: None,
            refused_since: None,
            last_daemon: None,
            last_process: ProcessSet::EMPTY,
        }
    }

    /// Queues a new message.
    pub(super) fn publish(&mut self, size: usize, network: &Network, truth: &mut GroundTruth) -> MessageIndex {
        self.enqueue(size, None, network.now, truth)
    }

    fn enqueue(&mut self, size: usize, call: Option<usize>, now: u64, truth: &mut GroundTruth) -> MessageIndex {
        let index = truth.add_message(self.topic, self.sender, size);
        let timeout_ms = self.caller.as_ref().map_or(DEFAULT_TIMEOUT_MS, |caller| caller.load.timeout_ms);
        self.queue.push(Pending::new(index, size, call, now + timeout_ms));
        index
    }

    pub(super) fn move_to(&mut self, daemon: Host, network: &mut Network) {
        self.connection.move_to(daemon, network);
        self.handle_disconnect();
    }

    /// Ends its process, with all messages that wait. Later ones come from a new publisher.
    pub(super) fn exit(&mut self, network: &mut Network) {
        if let Some(caller) = &mut self.caller {
            caller.load.count = 0;
        }
        self.queue = PublishQueue::default();
        self.connection.close(network);
        self.handle_disconnect();
        self.take_new_nonce(network);
        self.sender = self.nonce;
    }

    fn wants_session(&self) -> bool {
        !self.queue.is_empty()
    }

    /// When it leaves its daemon, unless a frame comes first.
    fn leaves_at(&self) -> Option<u64> {
        Some(self.waiting_since?.max(self.connection.received_at) + SILENCE_MS)
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let connection = self.connection.poll_timeout(self.wants_session());
        let next_message = self.workload.is_some().then_some(self.next_message_at);
        let next_call = self.caller.as_ref().and_then(Caller::next_call_at);
        let timeouts =
            [self.leaves_at(), self.queue.poll_timeout(), self.resumes_at, connection, next_message, next_call];
        timeouts.into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, truth: &mut GroundTruth) {
        self.handle_deadlines(network, truth);
        self.run_workload(network, truth);
        let wants_session = self.wants_session();
        match self.connection.handle(input, wants_session, network) {
            Some(Notice::Established(_)) => self.window = ClientWindow::new(self.connection.max_inflight),
            Some(Notice::Started(_)) => self.stream = Stream::Open,
            Some(Notice::Frame(frame)) if frame.code == 200 && !frame.flags.has(Flags::END) => {
                let id = MessageId(frame.payload[..].try_into().unwrap());
                self.handle_accepted(id, network, truth);
            }
            Some(Notice::Frame(frame)) if is_too_late(&frame) => self.handle_too_late(network, truth),
            Some(Notice::Frame(frame)) => self.handle_rejection(&frame, network),
            Some(Notice::Lost) => self.handle_disconnect(),
            Some(Notice::Pong(_) | Notice::Finished(_)) | None => {}
        }
        self.run_caller(network, truth);
        self.transmit(network, truth);
        let is_waiting = self.queue.in_flight() > 0 || self.stream == Stream::Opening;
        self.waiting_since = is_waiting.then_some(self.waiting_since.unwrap_or(network.now));
    }

    fn handle_deadlines(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        let now = network.now;
        self.resumes_at = self.resumes_at.filter(|at| now < *at);
        if self.leaves_at().is_some_and(|at| at <= now) {
            self.leave(network);
        }
        while self.queue.poll_timeout().is_some_and(|at| at <= now) {
            let (call, size) = self.queue.time_out();
            let given_up = self.queue.give_up();
            if given_up > 0 {
                self.skip_numbers(given_up, network, truth);
            }
            if let Some(caller) = &mut self.caller {
                caller.timeouts += 1;
                self.enqueue(size, call, now, truth);
            }
        }
    }

    /// A repeated message comes after later ones. That is justified only if a daemon may have evicted it meanwhile. The
    /// library then gives up all that it has sent.
    fn handle_too_late(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        let now = network.now;
        let Some(index) = self.queue.oldest_repeat() else { panic!("{now}: a message that is no repeat is too late") };
        let loss = truth.loss(index, truth.log_filled_since(), ProcessSet::ALL, now);
        assert!(matches!(loss, Some(Loss::Expired | Loss::Evicted)), "{now}: message {index} is too late: {loss:?}");
        let given_up = self.queue.give_up_unanswered();
        self.skip_numbers(given_up, network, truth);
    }

    /// Goes on after it has given up messages that may have been accepted.
    fn skip_numbers(&mut self, given_up: usize, network: &mut Network, truth: &mut GroundTruth) {
        trace!(network, "publisher {:x} gives up {given_up} messages on {}", self.nonce, self.topic);
        self.connection.end_stream(network);
        self.stream = Stream::Closed;
        let Some(last) = self.last else { return self.take_new_nonce(network) };
        self.last = Some(last.skip(given_up as u64));
        truth.handle_given_up(self.topic, network.now);
    }

    /// The daemon has rejected a message or the stream, or has ended the stream.
    fn handle_rejection(&mut self, frame: &Frame, network: &mut Network) {
        let has_ended = frame.flags.has(Flags::END);
        let is_cut_off = has_ended && self.queue.in_flight() > 0;
        if has_ended || !self.queue.is_interrupted() {
            self.pause(frame, network.now);
        }
        if has_ended {
            self.stream = Stream::Closed;
            self.queue.requeue();
        } else {
            self.queue.handle_rejected();
        }
        if frame.code == 503 {
            let refused_since = *self.refused_since.get_or_insert(network.now);
            if is_cut_off || refused_since + MAX_REFUSED_MS <= network.now {
                self.leave(network);
            }
        }
    }

    fn pause(&mut self, frame: &Frame, now: u64) {
        let mut pause_ms = REOPEN_AFTER_MS;
        if frame.code >= 400 {
            let body = parse::<ErrorBody>(&frame.payload).unwrap();
            pause_ms = body.retry_after_ms.expect("without a time to wait, the library gives the message up");
            self.window.handle_busy();
        }
        self.resumes_at = Some(now + pause_ms);
        self.throttled += usize::from(frame.code == 429);
        self.unavailable += usize::from(frame.code == 503);
    }

    fn leave(&mut self, network: &mut Network) {
        self.connection.leave(network);
        self.handle_disconnect();
    }

    fn handle_disconnect(&mut self) {
        self.stream = Stream::Closed;
        self.resumes_at = None;
        self.waiting_since = None;
        self.refused_since = None;
        self.queue.requeue();
    }

    fn run_caller(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        while let Some(caller) = &mut self.caller
            && let Some((call, size)) = caller.poll_call(network.now, &mut network.random)
        {
            self.enqueue(size, Some(call), network.now, truth);
        }
    }

    fn run_workload(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        let Some(workload) = self.workload else { return };
        if network.now < self.next_message_at {
            return;
        }
        let random = network.random.stream("workloads");
        self.next_message_at = network.now + random.within(1..2 * workload.every_ms);
        let is_large = random.one_in(workload.large_one_in);
        let size = if is_large { random.pick(&[5_000, 30_000, LARGE]) } else { SMALL };
        self.publish(size, network, truth);
    }

    fn start_stream(&mut self, network: &mut Network) {
        let operation = Operation::Publish {
            topic: self.topic.parse().unwrap(),
            nonce: Some(PublisherNonce(self.nonce.into())),
            after: self.last,
        };
        self.connection.start(json(&operation), network);
        self.stream = Stream::Opening;
    }

    fn last_number(&self) -> u64 {
        self.last.map_or(0, |last| last.number)
    }

    fn handle_accepted(&mut self, id: MessageId, network: &mut Network, truth: &mut GroundTruth) {
        let Pending { index, call, .. } = self.queue.handle_accepted();
        trace!(network, "message {index} on {} is accepted by daemon {:?}", self.topic, self.last_daemon);
        truth.handle_accepted(index, id, network.now);
        self.last = Some(LastMessage { number: self.last_number() + 1, id });
        self.window.handle_accepted();
        self.refused_since = None;
        self.connection.reset_backoff();
        if let Some(caller) = &mut self.caller
            && let Some(call) = call
        {
            caller.handle_accepted(call, index);
        }
        if self.queue.is_empty() && self.workload.is_some_and(|workload| workload.sends_once) {
            self.exit(network);
        }
    }

    fn take_new_nonce(&mut self, network: &mut Network) {
        self.nonce = network.random.stream("nonces").within(0..u64::MAX);
        self.last = None;
        self.last_daemon = None;
    }

    fn transmit(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        let Some(daemon) = self.connection.daemon() else { return };
        if self.queue.is_empty() || self.resumes_at.is_some() {
            return;
        }
        if self.stream == Stream::Closed {
            self.start_stream(network);
            return;
        }
        loop {
            let number = self.last_number() + self.queue.in_flight() as u64 + 1;
            let Some(message) = self.queue.poll_transmit(&self.window) else { return };
            // The nonce may have changed while the message waited.
            truth.messages[message.index].publisher = self.nonce;
            truth.handle_sent(message.index, network.now);
            for record in message.records(number) {
                self.connection.send(record.clone(), network);
            }
            self.note_daemon(daemon, network.now, truth);
        }
    }

    /// Notes that a message goes to this daemon. If the previous one went to another, the ground truth is told of the
    /// move. A daemon that has restarted counts as another one, since it has lost the earlier messages.
    fn note_daemon(&mut self, daemon: Host, now: u64, truth: &mut GroundTruth) {
        let process = truth.latest_process(daemon);
        if let Some(from) = self.last_daemon
            && process != self.last_process
        {
            truth.handle_move(PublisherMove { publisher: self.nonce, topic: self.topic, from, to: daemon, at: now });
        }
        self.last_daemon = Some(daemon);
        self.last_process = process;
    }
}
