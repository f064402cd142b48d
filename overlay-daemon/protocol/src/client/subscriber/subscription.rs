//! A session can end between any two events, and the next daemon knows nothing about the subscription. So the
//! subscriber itself keeps everything that is needed to go on: its position, the last number of each publisher, and its
//! doubt.

use std::collections::VecDeque;

use bytes::Bytes;

use super::by_time::Watermark;
use super::doubt_reporter::DoubtReporter;
use super::flows::{FlowMessage, Flows, Novelty};
use super::position::Position;
use super::reassembly::{InvalidEvent, Message, Reassembly, Received};
use super::start::Start;
use super::tables::TableSizes;
use crate::control::{Follow, LaterOperation, json};
use crate::counts::{Cause, Counts, Serial};
use crate::doubt::{Doubt, GRACE_MS};
use crate::freshness::{FRESH_MS, Freshness, PONG_TIMEOUT_MS};
use crate::identity::{Incarnation, TenantId, Topic, TopicFilter};
use crate::record::{Progress, Reached, Record, VISITED_VERSION};
use crate::time::{Millis, Time};

/// A daemon that is current has everything that was accepted at least this long ago.
const CURRENT_MS: u64 = 10_000;

/// What a [`SubscriptionState`] delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message.
    Message(Message),
    /// Messages were not delivered.
    Gap {
        /// How many, at least.
        missed: u32,
        /// Their topic, if it is only one.
        topic: Option<Topic>,
    },
}

/// The subscription in one session.
#[derive(Debug)]
struct Stream {
    daemon: Option<Incarnation>,
    reassembly: Reassembly,
    /// When the last message, chunk or gap arrived, or else when the subscription began.
    last_event_at: Millis,
    /// Whether the daemon was silent for too long. Only a new session can then make the subscription current.
    is_silent: bool,
    freshness: Freshness,
    /// When the request or the last ping was sent.
    asked_at: Millis,
    /// Whether the session was found not to be fresh. The subscription is then behind, whatever the daemon says.
    is_stale: bool,
    /// Whether the daemon's last progress had no doubt.
    is_told_current: bool,
    /// Whether the daemon has sent counts, which it does once the subscription has read its log.
    is_told_counts: bool,
}

/// Follows the messages of some topics, and hands out each once and in its publisher's order.
///
/// In each session:
///
/// 1. Send [`Self::request`] as the payload of a START.
/// 2. Pass the payload of its 200 to [`Self::handle_answer`].
/// 3. Pass each event to [`Self::handle_event`], and then call [`Self::poll_event`] until it returns `None`.
/// 4. Ping the daemon as [`crate::freshness`] says, and call [`Self::handle_ping`] and [`Self::handle_pong`].
///
/// Call [`Self::handle_timeout`] when [`Self::poll_timeout`] says so, also between sessions. Any call may change
/// [`Self::position`] and [`Self::doubt`].
#[derive(Debug)]
pub struct SubscriptionState {
    tenant: TenantId,
    topics: Vec<TopicFilter>,
    /// Where it begins. None once a daemon has accepted it.
    start: Option<Start>,
    /// Whether the gap of [`Start::needs_gap`] is still to be handed out.
    owes_gap: bool,
    /// The position without its time, which the watermark keeps.
    position: Position,
    /// The daemons that have served it since it has had no counts: see [`Follow::visited`].
    visited: Counts,
    max_origins: usize,
    watermark: Watermark,
    flows: Flows,
    doubt: DoubtReporter,
    stream: Option<Stream>,
    last_frame_at: Millis,
    /// When the last answer of any daemon becomes too old for the promise.
    current_until: Millis,
    /// When a session ended that had delivered more than its counts covered. The next daemon doesn't know of those
    /// messages, so its counts can't be taken for exact for a while.
    inexact_session_ended_at: Option<Millis>,
    /// What was received and not handed out yet. It has one entry at most, since the caller polls after each event.
    pending: VecDeque<Received>,
    /// See [`Self::take_repeat`].
    repeat: Option<Message>,
}

impl SubscriptionState {
    /// A subscription without a session. It is not current until a daemon says so.
    #[must_use]
    pub fn new(tenant: TenantId, topics: Vec<TopicFilter>, start: Start, time: Time) -> Self {
        Self {
            tenant,
            topics,
            position: start.position(time.unix_ms),
            visited: Counts::default(),
            max_origins: TableSizes::DEFAULT.origins,
            watermark: Watermark::new(start.age_ms(time), time),
            owes_gap: start.needs_gap(),
            start: Some(start),
            flows: Flows::new(TableSizes::DEFAULT.flows),
            doubt: DoubtReporter::new(time),
            stream: None,
            last_frame_at: time.now,
            current_until: time.now,
            inexact_session_ended_at: None,
            pending: VecDeque::new(),
            repeat: None,
        }
    }

    /// The same new subscription, with tables of other sizes.
    #[must_use]
    pub fn with_sizes(self, sizes: TableSizes) -> Self {
        Self { flows: Flows::new(sizes.flows), max_origins: sizes.origins, ..self }
    }

    /// Begins a session, and returns the payload of its START. `daemon` is the process that HELLO has named, and `version`
    /// is that of its records. An earlier session counts as ended.
    pub fn request(&mut self, daemon: Option<Incarnation>, version: u16, time: Time) -> Bytes {
        self.handle_disconnected(time);
        // "Now" means the time of the request that a daemon accepts, not that of the first attempt.
        if let Some(start @ (Start::Now | Start::Since(_))) = &self.start {
            self.watermark = Watermark::new(start.age_ms(time), time);
        }
        self.stream = Some(Stream {
            daemon,
            reassembly: Reassembly::default(),
            last_event_at: time.now,
            is_silent: false,
            freshness: Freshness::new(FRESH_MS, time.now),
            asked_at: time.now,
            is_stale: false,
            is_told_current: false,
            is_told_counts: false,
        });

        let topics = self.topics.clone();
        let since_ms = match self.start {
            Some(Start::Now) => None,
            Some(Start::Since(since_ms)) => Some(since_ms),
            Some(Start::After(_) | Start::Earlier { .. }) | None => Some(self.watermark.since_ms(time)),
        };
        // The last message names a place only in the log of the process that delivered it. Exact counts don't need it.
        let after = match self.position.last {
            Some((delivered_by, message)) if daemon == Some(delivered_by) && !self.position.is_exact => Some(message),
            _ => None,
        };
        let counts = self.position.counts.clone();
        let visited = (version >= VISITED_VERSION && !self.visited.is_empty()).then(|| self.visited.clone());
        json(&LaterOperation::Follow(Follow { topics, counts, since_ms, after, visited }))
    }

    /// The daemon has accepted the request, with this payload.
    ///
    /// # Errors
    /// The payload is not valid. End the session.
    pub fn handle_answer(&mut self, payload: Bytes, time: Time) -> Result<(), InvalidEvent> {
        let stream = self.stream.as_mut().ok_or(InvalidEvent::Record)?;
        let Some(Record::Progress(progress)) = Record::decode(payload) else { return Err(InvalidEvent::Record) };
        stream.last_event_at = time.now;
        stream.is_stale = !stream.freshness.is_fresh(time.now);
        self.last_frame_at = time.now;
        self.start = None;
        self.handle_progress(progress, time);
        Ok(())
    }

    /// Handles the payload of an EVENT frame.
    ///
    /// # Errors
    /// The event is not valid. End the session.
    pub fn handle_event(&mut self, payload: Bytes, time: Time) -> Result<(), InvalidEvent> {
        self.handle_activity(time);
        let stream = self.stream.as_mut().ok_or(InvalidEvent::Record)?;
        let received = stream.reassembly.handle_event(payload, self.tenant)?;
        let is_progress = matches!(received, Some(Received::Progress(_)));
        if is_progress && stream.is_silent {
            return Err(InvalidEvent::Stale);
        }
        if !is_progress {
            stream.last_event_at = time.now;
        }
        if let Some(received) = received {
            self.pending.push_back(received);
        }
        Ok(())
    }

    /// Hands out the next message or gap, and moves the position past it.
    pub fn poll_event(&mut self, time: Time) -> Option<Event> {
        let is_accepted = self.start.is_none();
        if self.owes_gap && is_accepted {
            self.owes_gap = false;
            let topic = if let [filter] = &self.topics[..] { filter.topic() } else { None };
            return Some(Event::Gap { missed: 0, topic });
        }
        while let Some(received) = self.pending.pop_front() {
            match received {
                Received::Progress(progress) => self.handle_progress(progress, time),
                Received::Gap { missed, topic } => {
                    self.flows.handle_gap(topic.as_ref());
                    self.position.is_exact = false;
                    return Some(Event::Gap { missed, topic });
                }
                Received::Message(message) => {
                    let event = self.handle_message(message, time);
                    if event.is_some() {
                        return event;
                    }
                }
            }
        }
        None
    }

    /// Takes the message that [`Self::poll_event`] has last left out, because it was handed out or reported before. Whoever
    /// shares the subscription passes it on to the readers that have joined since.
    pub fn take_repeat(&mut self) -> Option<Message> {
        self.repeat.take()
    }

    /// Some frame has come from the daemon at this time, such as a ping.
    pub fn handle_activity(&mut self, time: Time) {
        if self.stream.is_some() {
            self.last_frame_at = self.last_frame_at.max(time.now);
        }
    }

    /// A ping was sent at `sent`. If the process was busy, that is later than it was due. The daemon then still gets
    /// its time to answer before it counts as silent.
    pub fn handle_ping(&mut self, sent: Millis) {
        if let Some(stream) = &mut self.stream {
            stream.asked_at = stream.asked_at.max(sent);
        }
    }

    /// The application has not asked for events for this long. The promise leaves out the time for which events wait
    /// for their reader, so this time excuses a late ping. Time in which the application was waiting does not.
    pub fn handle_unpolled(&mut self, ms: u64) {
        self.doubt.deadline = self.doubt.deadline.after(ms);
    }

    /// The daemon has answered a ping that was sent at `sent`.
    pub fn handle_pong(&mut self, sent: Millis, time: Time) {
        self.handle_activity(time);
        let Some(stream) = &mut self.stream else { return };
        stream.freshness.handle_answer(sent, time.now);
        if stream.is_stale && !stream.is_silent && stream.freshness.is_fresh(time.now) {
            stream.is_stale = false;
            if stream.is_told_current {
                self.doubt.clear();
            }
        }
        let was_idle = sent > stream.last_event_at;
        if was_idle && self.may_advance_watermark() {
            self.watermark.handle_pong(sent);
        }
        self.renew_deadline();
    }

    /// The session or the stream has ended. What was not handed out yet comes again in the next one.
    pub fn handle_disconnected(&mut self, time: Time) {
        self.pending.clear();
        if self.stream.is_none() {
            return;
        }
        self.stream = None;
        let was_accepted = self.start.is_none();
        if was_accepted && !self.position.is_exact {
            self.inexact_session_ended_at = Some(time.now);
        }
        self.doubt.set(Cause::Disconnected, time.now.since(self.last_frame_at), time);
    }

    /// When [`Self::handle_timeout`] has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        [self.silent_at(), self.stale_at(), self.doubt.poll_timeout()].into_iter().flatten().min()
    }

    /// Reports a silent daemon, a session that is not fresh, or a doubt that has not passed by itself.
    pub fn handle_timeout(&mut self, time: Time) {
        if self.silent_at().is_some_and(|at| at <= time.now)
            && let Some(stream) = &mut self.stream
        {
            stream.is_silent = true;
            self.doubt.set(Cause::Disconnected, time.now.since(self.last_frame_at), time);
            self.doubt.report_now();
        }
        if self.stale_at().is_some_and(|at| at <= time.now)
            && let Some(stream) = &mut self.stream
        {
            stream.is_stale = true;
            if stream.is_told_current {
                self.doubt.set(Cause::Behind, 0, time);
            }
        }
        self.doubt.handle_timeout(time.now);
    }

    /// Where another subscription would go on, right after the last event that was handed out.
    #[must_use]
    pub fn position(&self, time: Time) -> Position {
        Position { unix_ms: self.watermark.unix_ms(time), ..self.position.clone() }
    }

    /// The daemon that serves the subscription, once the position has that daemon's counts.
    #[must_use]
    pub fn counting_daemon(&self) -> Option<Incarnation> {
        self.stream.as_ref().filter(|stream| stream.is_told_counts)?.daemon
    }

    /// Why the subscription is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.doubt.reported()
    }

    /// Until when a subscription without a doubt is current if nothing more happens, in milliseconds since 1970.
    /// Whoever keeps a copy of [`Self::doubt`] for other readers must not rely on it for longer.
    #[must_use]
    pub fn current_until_unix_ms(&self, time: Time) -> u64 {
        time.unix_ms.saturating_add(self.current_until.since(time.now))
    }

    /// The memory that it takes to remember the last message of each publisher and topic.
    #[must_use]
    pub fn flow_bytes(&self) -> usize {
        self.flows.bytes()
    }

    /// Whether another daemon may serve the subscription better than the one in this session.
    #[must_use]
    pub fn wants_another_daemon(&self) -> bool {
        let is_cut_off = self.doubt().is_some_and(|doubt| matches!(doubt.cause, Cause::Isolated | Cause::Starting));
        self.stream.as_ref().is_some_and(|stream| stream.is_silent || is_cut_off)
    }

    /// Moves the deadline if the daemon has answered a later question in time, and says that the subscription is current.
    fn renew_deadline(&mut self) {
        let Some(stream) = self.stream.as_ref().filter(|stream| stream.is_told_current) else { return };
        let current_until = stream.freshness.asked_at().after(CURRENT_MS);
        if current_until > self.current_until {
            self.current_until = current_until;
            self.doubt.deadline = current_until;
        }
    }

    /// The stream, unless the subscription counts as disconnected anyway, as it does until its request is answered.
    fn connected_stream(&self) -> Option<&Stream> {
        if self.doubt.actual_cause() == Some(Cause::Disconnected) { None } else { self.stream.as_ref() }
    }

    /// When the daemon will count as silent.
    fn silent_at(&self) -> Option<Millis> {
        let stream = self.connected_stream()?;
        let silent_at = stream.freshness.silent_at(self.last_frame_at);
        Some(silent_at.max(stream.asked_at.after(PONG_TIMEOUT_MS)))
    }

    /// When the session will stop being fresh.
    fn stale_at(&self) -> Option<Millis> {
        let stream = self.connected_stream().filter(|stream| !stream.is_stale)?;
        let stale_at = stream.freshness.stale_at();
        // A subscription that was not polled could not ask. It is told nothing until the answer has had its time.
        let has_asked_late = stream.asked_at > stale_at;
        let excused_until = stream.asked_at.after(PONG_TIMEOUT_MS - GRACE_MS).min(self.doubt.deadline);
        Some(if has_asked_late { excused_until } else { stale_at })
    }

    /// Whether what the daemon sends says anything about the time up to which the subscription is complete.
    fn may_advance_watermark(&self) -> bool {
        self.doubt.actual_cause().is_none() && self.position.counts.is_some()
    }

    fn handle_progress(&mut self, progress: Progress, time: Time) {
        let has_counts = matches!(progress.reached, Reached::Counts { .. });
        match progress.reached {
            Reached::Unchanged => {}
            Reached::Uncounted => {
                self.note_visit();
                self.position.counts = None;
                self.position.is_exact = false;
            }
            Reached::Counts { counts, is_exact } => {
                // The daemon's `is_exact` is about its own log. Once it is current, that log has everything that the
                // earlier session has delivered.
                let is_long_ago = self.inexact_session_ended_at.is_some_and(|at| time.now.since(at) >= CURRENT_MS);
                if is_long_ago && progress.doubt.is_none() {
                    self.inexact_session_ended_at = None;
                }
                self.visited = Counts::default();
                self.position.counts = Some(counts);
                self.position.is_exact = is_exact && self.inexact_session_ended_at.is_none();
            }
        }
        let Some(stream) = &mut self.stream else { return };
        stream.is_told_counts |= has_counts;
        stream.is_told_current = progress.doubt.is_none();
        if stream.is_told_current {
            self.flows.handle_current();
        }
        match progress.doubt {
            Some((cause, age_ms)) => self.doubt.set(cause, age_ms.into(), time),
            None if stream.is_stale => self.doubt.set(Cause::Behind, 0, time),
            None => self.doubt.clear(),
        }
        self.renew_deadline();
    }

    /// Counts always name a daemon, so that a mesh which has lost that daemon reports a gap. Until there are counts, the
    /// list of visited daemons does that. A daemon counts once it has finished its start, and begun the subscription.
    fn note_visit(&mut self) {
        let Some(origin) = self.stream.as_ref().and_then(|stream| stream.daemon) else { return };
        if self.visited.len() < self.max_origins {
            self.visited.raise(Serial { origin, number: 0 });
        }
    }

    /// Returns the message, or a gap that must come before it. None if it is a repetition.
    fn handle_message(&mut self, message: Message, time: Time) -> Option<Event> {
        let envelope = &message.envelope;
        let in_flow = FlowMessage {
            publisher: envelope.publisher,
            topic: &envelope.topic,
            number: envelope.number,
            skips: envelope.skips(),
            serial: message.serial,
            is_counted: self.position.counts.is_some(),
        };
        let novelty = self.flows.insert(in_flow);
        if let Novelty::Gap(missed) = novelty {
            let topic = Some(envelope.topic.clone());
            self.position.is_exact = false;
            self.pending.push_front(Received::Message(message));
            return Some(Event::Gap { missed, topic });
        }

        let daemon = self.stream.as_ref().and_then(|stream| stream.daemon);
        self.position.last = daemon.map(|daemon| (daemon, envelope.id(self.tenant)));
        self.position.count_message(message.serial, self.max_origins);
        if novelty == Novelty::Repeated {
            self.repeat = Some(message);
            return None;
        }
        if self.may_advance_watermark() {
            self.watermark.handle_message(message.origin.time_ms, time);
        }
        Some(Event::Message(message))
    }
}
