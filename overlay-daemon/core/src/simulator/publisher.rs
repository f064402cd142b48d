//! The mesh owes subscribers only the messages that it has accepted. A simulated publisher finds out which ones these
//! are: it is a shell around the library's own [`TopicQueue`], [`Window`] and [`Patience`].

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use overlay_protocol::client::publisher::{
    Capacity, ErrorAnswer, Failure, Load, Next, Patience, Pending, SplitPayload, TopicQueue, Transmit, WINDOW_CODE,
    Window,
};
use overlay_protocol::control::{Operation, json};
use overlay_protocol::frame::{CHUNK_BYTES, Flags, Frame};
use overlay_protocol::identity::Topic;
use overlay_protocol::message::{MessageId, PublisherNonce};

use super::connection::{Connection, Notice, is_too_late};
use super::credentials::expiring_token;
use super::excuses::Loss;
use super::ground_truth::{GroundTruth, MessageIndex, PublisherMove};
use super::load::{Caller, DEFAULT_TIMEOUT_MS};
use super::network::{Host, Input, Network};
use super::process_set::ProcessSet;
use super::receipt::{Progress, Receipt, Rejected, Token, content};

/// The size of most messages.
pub(super) const SMALL: usize = 16;
/// The size of a message that travels in chunks.
pub(super) const LARGE: usize = CHUNK_BYTES + 1_000;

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

/// What the checks know of the present stream, without asking the queue.
#[derive(Default)]
struct StreamRecord {
    /// The messages that have no answer, oldest first.
    unanswered: VecDeque<MessageIndex>,
    /// How many of them were sent behind one that the daemon has rejected.
    behind_rejection: usize,
    /// Whether its token expires.
    may_expire: bool,
}

/// A publisher on one topic.
pub(super) struct Publisher {
    connection: Connection,
    /// The daemon that has answered HELLO.
    daemon: Option<Host>,
    topic: &'static str,
    /// Its identity for applications, which lasts until its process exits.
    sender: u64,
    /// Its identity in the mesh, which keeps the messages of one nonce in order.
    nonce: u64,
    /// What the next message offers as a nonce.
    next_nonce: u64,
    /// Whether most new messages have a [`Token::Unreliable`].
    pub(super) has_unreliable_token: bool,
    pub(super) workload: Option<Workload>,
    /// When the workload's next message is due.
    next_message_at: u64,
    pub(super) caller: Option<Caller>,
    /// How many pauses daemons have asked for with 429, and with 503.
    pub(super) throttled: usize,
    pub(super) unavailable: usize,
    /// The number of its last message that was accepted or skipped.
    last_number: u64,
    queue: TopicQueue<Receipt>,
    window: Window,
    patience: Patience<Duration>,
    /// What the receipts have noted since the last [`Self::record_progress`].
    progress: Rc<RefCell<Vec<Progress>>>,
    stream: StreamRecord,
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
            daemon: None,
            topic,
            sender: nonce,
            nonce,
            next_nonce: nonce,
            has_unreliable_token: false,
            workload,
            next_message_at: network.now,
            caller: None,
            throttled: 0,
            unavailable: 0,
            last_number: 0,
            queue: TopicQueue::default(),
            window: Window::default(),
            patience: Patience::default(),
            progress: Rc::default(),
            stream: StreamRecord::default(),
            last_daemon: None,
            last_process: ProcessSet::EMPTY,
        }
    }

    /// Queues a new message.
    pub(super) fn publish(&mut self, size: usize, network: &mut Network, truth: &mut GroundTruth) -> MessageIndex {
        self.enqueue(size, None, network, truth)
    }

    fn enqueue(
        &mut self,
        size: usize,
        call: Option<usize>,
        network: &mut Network,
        truth: &mut GroundTruth,
    ) -> MessageIndex {
        let index = truth.add_message(self.topic, self.sender, size);
        let is_unreliable = self.has_unreliable_token && !network.random.stream("tokens").one_in(4);
        let token = if is_unreliable { Token::Unreliable } else { Token::Lasting };
        let nonce = PublisherNonce(self.next_nonce.into());
        self.next_nonce = self.next_nonce.wrapping_add(1);
        let timeout_ms = self.caller.as_ref().map_or(DEFAULT_TIMEOUT_MS, |caller| caller.load.timeout_ms);
        let deadline = Duration::from_millis(network.now + timeout_ms);
        let receipt = Receipt { index, call, progress: Rc::clone(&self.progress) };
        self.queue.push(Pending::new(content(index, size), token, nonce, deadline, receipt));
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
        self.queue = TopicQueue::default();
        self.last_number = 0;
        self.connection.close(network);
        self.handle_disconnect();
        self.sender = network.random.stream("nonces").within(0..u64::MAX);
        self.next_nonce = self.sender;
    }

    fn wants_session(&self) -> bool {
        !self.queue.is_empty()
    }

    /// When it leaves its daemon, unless a frame comes first.
    fn leaves_at(&self) -> Option<u64> {
        self.patience.silence_deadline(Duration::from_millis(self.connection.received_at)).map(to_ms)
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let connection = self.connection.poll_timeout(self.wants_session());
        let next_message = self.workload.is_some().then_some(self.next_message_at);
        let next_call = self.caller.as_ref().and_then(Caller::next_call_at);
        let queue = self.queue.poll_timeout().map(to_ms);
        let timeouts = [self.leaves_at(), queue, connection, next_message, next_call];
        timeouts.into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, truth: &mut GroundTruth) {
        self.handle_deadlines(network, truth);
        self.run_workload(network, truth);
        let wants_session = self.wants_session();
        match self.connection.handle(input, wants_session, network) {
            Some(Notice::Established(_)) => {
                self.daemon = self.connection.daemon();
                self.window = Window::new(self.connection.max_inflight);
            }
            Some(Notice::Frame(frame)) => self.handle_frame(&frame, network, truth),
            Some(Notice::Lost) => self.handle_disconnect(),
            Some(Notice::Started(_) | Notice::Pong(_) | Notice::Finished(_)) | None => {}
        }
        self.run_caller(network, truth);
        self.transmit(network, truth);
        self.patience.set_waiting(self.queue.is_waiting(), time(network));
    }

    fn handle_deadlines(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        if self.leaves_at().is_some_and(|at| at <= network.now) {
            self.leave(network);
        }
        self.queue.handle_timeout(None, time(network));
        self.record_progress(network, truth);
    }

    fn handle_frame(&mut self, frame: &Frame, network: &mut Network, truth: &mut GroundTruth) {
        self.check_answer(frame, network.now, truth);
        let inflight = self.queue.inflight();
        let load = self.queue.handle_frame(frame, time(network)).unwrap();
        self.record_progress(network, truth);
        self.window.handle_load(load);
        if load == Load::Busy {
            self.throttled += usize::from(frame.code == 429);
            self.unavailable += usize::from(frame.code == 503);
        }
        let next = self.patience.handle_answer(frame, load, inflight, time(network));
        if next == Next::Leave {
            self.leave(network);
        }
        if load == Load::Accepted {
            self.connection.reset_backoff();
            if self.queue.is_empty() && self.workload.is_some_and(|workload| workload.sends_once) {
                self.exit(network);
            }
        }
    }

    /// Checks that the daemon may give this answer.
    fn check_answer(&mut self, frame: &Frame, now: u64, truth: &mut GroundTruth) {
        let stream = &mut self.stream;
        if frame.code == 401 {
            assert!(stream.may_expire, "{now}: a lasting token is rejected");
            truth.coverage.expiries_in_flight += u64::from(!stream.unanswered.is_empty());
        }
        if frame.flags.has(Flags::END) || frame.code == WINDOW_CODE {
            return;
        }
        // The first answer is that to the START.
        let Some(index) = stream.unanswered.pop_front() else { return };
        if frame.code == 200 {
            assert_eq!(stream.behind_rejection, 0, "{now}: message {index} is accepted behind a rejected one");
        } else {
            stream.behind_rejection = stream.unanswered.len();
        }
        // A repeat comes after later messages. That is justified only if a daemon may have evicted it meanwhile.
        if is_too_late(frame) {
            let loss = truth.loss(index, truth.log_filled_since(), ProcessSet::ALL, now);
            assert!(
                matches!(loss, Some(Loss::Expired | Loss::Evicted)),
                "{now}: message {index} is too late: {loss:?}"
            );
        }
    }

    /// Tells the ground truth and the application what the queue has done.
    fn record_progress(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        for progress in self.progress.take() {
            match progress {
                Progress::Sent(index) => self.record_sent(index, network.now, truth),
                Progress::Accepted(index, id) => self.record_accepted(index, id, network, truth),
                Progress::Finished { index, call, result: Ok(_) } => {
                    if let Some(caller) = &mut self.caller
                        && let Some(call) = call
                    {
                        caller.handle_accepted(call, index);
                    }
                }
                Progress::Finished { index, call, result: Err(failure) } => {
                    self.record_failure(index, &failure, network, truth);
                    if let Some(caller) = &mut self.caller {
                        caller.timeouts += 1;
                        self.enqueue(truth.messages[index].size, call, network, truth);
                    }
                }
            }
        }
        if let Some(last) = self.queue.last()
            && last.number > self.last_number
        {
            trace!(network, "publisher {:x} skips the numbers up to {} on {}", self.nonce, last.number, self.topic);
            self.last_number = last.number;
            truth.handle_given_up(self.topic, network.now);
        }
    }

    fn record_sent(&mut self, index: MessageIndex, now: u64, truth: &mut GroundTruth) {
        self.stream.unanswered.push_back(index);
        // The nonce may have changed while the message waited.
        truth.messages[index].publisher = self.nonce;
        truth.handle_sent(index, now);
        self.note_daemon(self.daemon.unwrap(), now, truth);
    }

    fn record_accepted(&mut self, index: MessageIndex, id: MessageId, network: &Network, truth: &mut GroundTruth) {
        trace!(network, "message {index} on {} is accepted by daemon {:?}", self.topic, self.last_daemon);
        truth.handle_accepted(index, id, network.now);
        self.last_number += 1;
    }

    fn record_failure(
        &self,
        index: MessageIndex,
        failure: &Failure<Rejected>,
        network: &Network,
        truth: &mut GroundTruth,
    ) {
        let now = network.now;
        trace!(network, "message {index} on {} fails: {failure:?}", self.topic);
        match failure {
            Failure::Unknown(_) => return,
            Failure::Rejected(rejected) => {
                assert_eq!(rejected.code(), 401, "{now}: message {index}, which is no repeat, gets {rejected}");
                truth.coverage.expired_tokens += 1;
            }
            Failure::Token(_) => truth.coverage.unreadable_tokens += 1,
            Failure::Unavailable(_) | Failure::Closed => {}
        }
        truth.handle_refused(index, now);
    }

    fn leave(&mut self, network: &mut Network) {
        self.connection.leave(network);
        self.handle_disconnect();
    }

    fn handle_disconnect(&mut self) {
        self.daemon = None;
        self.patience = Patience::default();
        self.queue.handle_disconnect();
    }

    fn run_caller(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        while let Some(caller) = &mut self.caller
            && let Some((call, size)) = caller.poll_call(network.now, &mut network.random)
        {
            self.enqueue(size, Some(call), network, truth);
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

    fn transmit(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        if self.daemon.is_none() || self.queue.is_empty() {
            return;
        }
        let topic: Topic = self.topic.parse().unwrap();
        loop {
            // The simulated socket takes any number of bytes, and no other topic has a probe.
            let capacity = if self.window.is_full(self.queue.inflight()) { Capacity::Chunks } else { Capacity::Probe };
            let Some(transmit) = self.queue.poll_transmit(&topic, capacity, time(network)) else { return };
            match transmit {
                Transmit::Open(token, operation) => self.open_stream(token, &operation, network),
                Transmit::Message((), records) | Transmit::Chunks((), records) => {
                    self.send(Flags::REQ, records, network)
                }
                Transmit::Probe((), records) => {
                    truth.coverage.probes += 1;
                    self.send(Flags::REQ | Flags::ACK_REQ, records, network);
                }
                Transmit::Close(()) => self.connection.end_stream(network),
            }
            self.record_progress(network, truth);
        }
    }

    fn open_stream(&mut self, token: Token, operation: &Operation, network: &mut Network) {
        let Some(bytes) = read_token(token, network) else {
            self.queue.handle_token_error("the token is unreadable");
            return;
        };
        let Operation::Publish { nonce: Some(nonce), .. } = operation else { panic!("{operation:?}") };
        let nonce = u64::try_from(nonce.0).unwrap();
        if nonce != self.nonce {
            self.nonce = nonce;
            self.last_daemon = None;
        }
        self.connection.start_with_token(bytes, json(operation), network);
        self.queue.handle_opened((), token);
        self.stream = StreamRecord { may_expire: token == Token::Unreliable, ..StreamRecord::default() };
    }

    fn send(&mut self, flags: Flags, records: Vec<SplitPayload>, network: &mut Network) {
        for SplitPayload { head, tail } in records {
            let payload = if tail.is_empty() { head } else { [head, tail].concat().into() };
            self.connection.send_with_flags(flags, payload, network);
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

/// None if the token is unreadable.
fn read_token(token: Token, network: &mut Network) -> Option<Bytes> {
    if token == Token::Lasting {
        return Some(Bytes::new());
    }
    let random = network.random.stream("tokens");
    match random.index(8) {
        0 => None,
        1 => Some(expiring_token(network.now)),
        _ => Some(expiring_token(network.now + random.within(1_000..4_000))),
    }
}

fn time(network: &Network) -> Duration {
    Duration::from_millis(network.now)
}

fn to_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap()
}
