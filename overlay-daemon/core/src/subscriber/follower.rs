//! One subscription to the mesh, from session to session.

use std::collections::VecDeque;

use bytes::Bytes;

use super::by_time::Watermark;
use super::doubt::{Doubt, DoubtState, SILENCE_MS};
use super::flows::{Flows, Novelty};
use super::position::Position;
use super::reassembly::{Delivery, InvalidEvent, Message, Reassembly};
use crate::control::{Follow, LaterOperation, Operation, json};
use crate::counts::Cause;
use crate::identity::{Incarnation, TenantId, Topic, TopicFilter};
use crate::record::{COUNTS_SINCE, Progress, Reached, Record};
use crate::time::{Millis, Time};

/// Pairs of publisher and topic whose last message is remembered.
const MAX_FLOWS: usize = 16_384;
/// A daemon that is current has everything that was accepted so long ago.
const CURRENT_MS: u64 = 10_000;

/// Where a subscription begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// With new messages.
    Now,
    /// With the messages that were published within so many milliseconds.
    Since(u64),
    /// Where an earlier subscription ended.
    After(Position),
}

impl Start {
    /// The position of a subscription that begins at `unix_ms`, until a daemon says more.
    #[must_use]
    pub fn position(&self, unix_ms: u64) -> Position {
        match self {
            Self::Now => Position::uncounted(unix_ms, None),
            Self::Since(since_ms) => Position::uncounted(unix_ms.saturating_sub(*since_ms), None),
            Self::After(position) => position.clone(),
        }
    }

    fn watermark(&self, time: Time) -> Watermark {
        let age_ms = match self {
            Self::Now => 0,
            Self::Since(since_ms) => *since_ms,
            Self::After(position) => time.unix_ms.saturating_sub(position.unix_ms),
        };
        Watermark::new(age_ms, time)
    }
}

/// What a [`Follower`] delivers.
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
    /// The daemon is of a version that counts.
    counts: bool,
    reassembly: Reassembly,
    /// When the last message, chunk or gap arrived, or the subscription began.
    last_event: Millis,
    /// The daemon was silent for too long, so only a new session can make the subscription current.
    is_silent: bool,
}

/// Follows the messages of some topics, and hands out each once and in its publisher's order.
///
/// In each session, send [`Self::request`] as the payload of a START, and pass the payload of its 200 to
/// [`Self::handle_answer`]. Only then pass events to [`Self::handle_event`], and after each of them call
/// [`Self::poll_event`] until it returns `None`. Call [`Self::handle_timeout`] when [`Self::poll_timeout`] says so, also
/// between sessions. Any call may change [`Self::position`] and [`Self::doubt`].
#[derive(Debug)]
pub struct Follower {
    tenant: TenantId,
    topics: Vec<TopicFilter>,
    /// Where it begins, until a daemon has accepted it.
    start: Option<Start>,
    /// Its `unix_ms` is unused: the watermark has the time.
    position: Position,
    watermark: Watermark,
    flows: Flows,
    doubt: DoubtState,
    stream: Option<Stream>,
    last_frame: Millis,
    /// When a session ended whose counts did not cover everything that it had delivered.
    left_inexact_at: Option<Millis>,
    /// What was received and not handed out yet: one entry at most, since the caller polls after each event.
    pending: VecDeque<Delivery>,
}

impl Follower {
    /// A subscription without a session. It is not current until a daemon says so.
    #[must_use]
    pub fn new(tenant: TenantId, topics: Vec<TopicFilter>, start: Start, time: Time) -> Self {
        Self {
            tenant,
            topics,
            position: start.position(time.unix_ms),
            watermark: start.watermark(time),
            start: Some(start),
            flows: Flows::new(MAX_FLOWS, time.unix_ms),
            doubt: DoubtState::new(time),
            stream: None,
            last_frame: time.now,
            left_inexact_at: None,
            pending: VecDeque::new(),
        }
    }

    /// The payload of the START for a daemon that has said this incarnation and version of records in HELLO. An earlier
    /// session counts as ended.
    pub fn request(&mut self, daemon: Option<Incarnation>, records: u16, time: Time) -> Bytes {
        self.handle_disconnected(time);
        if let Some(start @ (Start::Now | Start::Since(_))) = &self.start {
            self.watermark = start.watermark(time);
        }
        let since_ms = match self.start {
            Some(Start::Now) => None,
            Some(Start::Since(since_ms)) => Some(since_ms),
            Some(Start::After(_)) | None => Some(self.watermark.since_ms(time)),
        };
        let after = self.position.last.filter(|(last, _)| daemon == Some(*last)).map(|(_, message)| message);
        let topics = self.topics.clone();
        let counts = records >= COUNTS_SINCE;
        let reassembly = Reassembly::default();
        self.stream = Some(Stream { daemon, counts, reassembly, last_event: time.now, is_silent: false });
        if counts {
            json(&LaterOperation::Follow(Follow { topics, counts: self.position.counts.clone(), since_ms, after }))
        } else {
            json(&Operation::Subscribe { topics, since_ms, after })
        }
    }

    /// The daemon has accepted the request, with this payload.
    ///
    /// # Errors
    /// The payload is not valid. End the session.
    pub fn handle_answer(&mut self, payload: Bytes, time: Time) -> Result<(), InvalidEvent> {
        let stream = self.stream.as_mut().ok_or(InvalidEvent::Record)?;
        let progress = match (stream.counts, Record::decode(payload)) {
            (false, _) => Progress { doubt: Some((Cause::OlderPeer, 0)), reached: Reached::Uncounted },
            (true, Some(Record::Progress(progress))) => progress,
            (true, _) => return Err(InvalidEvent::Record),
        };
        (stream.last_event, self.last_frame, self.start) = (time.now, time.now, None);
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
        let delivery = stream.reassembly.handle_event(payload, self.tenant)?;
        if !matches!(delivery, Some(Delivery::Progress(_))) {
            stream.last_event = time.now;
        } else if stream.is_silent {
            return Err(InvalidEvent::Stale);
        }
        self.pending.extend(delivery);
        Ok(())
    }

    /// Hands out the next message or gap, and moves the position past it.
    pub fn poll_event(&mut self, time: Time) -> Option<Event> {
        loop {
            match self.pending.pop_front()? {
                Delivery::Progress(progress) => self.handle_progress(progress, time),
                Delivery::Gap { missed, topic } => {
                    self.flows.handle_gap(topic.as_ref(), time.unix_ms);
                    self.position.is_exact = false;
                    return Some(Event::Gap { missed, topic });
                }
                Delivery::Message(message) => {
                    if let Some(event) = self.handle_message(message, time) {
                        return Some(event);
                    }
                }
            }
        }
    }

    /// Some frame has come from the daemon at this time, such as a ping.
    pub fn handle_activity(&mut self, time: Time) {
        let Some(stream) = &mut self.stream else { return };
        self.last_frame = self.last_frame.max(time.now);
        if stream.is_silent && !stream.counts {
            stream.is_silent = false;
            self.doubt.set(Some((Cause::OlderPeer, 0)), time);
        }
    }

    /// The daemon has answered a ping that was sent at `sent`.
    pub fn handle_pong(&mut self, sent: Millis, time: Time) {
        self.handle_activity(time);
        if self.stream.as_ref().is_some_and(|stream| sent > stream.last_event) && self.may_advance_time() {
            self.watermark.handle_pong(sent);
        }
    }

    /// The session or the stream has ended. What was not handed out yet comes again in the next one.
    pub fn handle_disconnected(&mut self, time: Time) {
        self.pending.clear();
        if self.stream.take().is_some() {
            if self.start.is_none() && !self.position.is_exact {
                self.left_inexact_at = Some(time.now);
            }
            self.doubt.set(Some((Cause::Disconnected, time.now.since(self.last_frame))), time);
        }
    }

    /// When [`Self::handle_timeout`] has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.silent_at().into_iter().chain(self.doubt.poll_timeout()).min()
    }

    /// Reports a silent daemon, or a doubt that has not passed by itself.
    pub fn handle_timeout(&mut self, time: Time) {
        if self.silent_at().is_some_and(|at| at <= time.now)
            && let Some(stream) = &mut self.stream
        {
            stream.is_silent = true;
            self.doubt.set(Some((Cause::Disconnected, time.now.since(self.last_frame))), time);
            self.doubt.report();
        }
        self.doubt.handle_timeout(time.now);
    }

    /// Where another subscription would go on, right after the last event that was handed out.
    #[must_use]
    pub fn position(&self, time: Time) -> Position {
        Position { unix_ms: self.watermark.unix_ms(time), ..self.position.clone() }
    }

    /// Why the subscription is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.doubt.reported()
    }

    /// Whether another daemon may serve the subscription better than the one in this session.
    #[must_use]
    pub fn wants_another_daemon(&self) -> bool {
        let is_cut_off = self.doubt().is_some_and(|doubt| matches!(doubt.cause, Cause::Isolated | Cause::Starting));
        self.stream.as_ref().is_some_and(|stream| stream.is_silent || is_cut_off)
    }

    fn silent_at(&self) -> Option<Millis> {
        // A request that has no answer yet is in doubt already.
        let is_watched = self.stream.is_some() && self.doubt.actual() != Some(Cause::Disconnected);
        is_watched.then(|| self.last_frame.after(SILENCE_MS))
    }

    fn may_advance_time(&self) -> bool {
        self.doubt.actual().map_or(self.position.counts.is_some(), |cause| cause == Cause::OlderPeer)
    }

    fn handle_progress(&mut self, progress: Progress, time: Time) {
        match progress.reached {
            Reached::Unchanged => {}
            Reached::Uncounted => (self.position.counts, self.position.is_exact) = (None, false),
            Reached::Counts { counts, is_exact } => {
                // The daemon speaks of its own log. Once it is current, that has what an earlier one has delivered.
                self.left_inexact_at.take_if(|at| progress.doubt.is_none() && time.now.since(*at) >= CURRENT_MS);
                (self.position.counts, self.position.is_exact) =
                    (Some(counts), is_exact && self.left_inexact_at.is_none())
            }
        }
        if progress.doubt.is_none() {
            self.flows.handle_current();
        }
        self.doubt.set(progress.doubt.map(|(cause, for_ms)| (cause, for_ms.into())), time);
    }

    fn handle_message(&mut self, message: Message, time: Time) -> Option<Event> {
        let envelope = &message.envelope;
        let flow = (envelope.publisher, envelope.topic.clone());
        let is_counted = self.position.counts.is_some();
        let novelty = self.flows.insert(flow, (envelope.number, message.serial), is_counted, time.unix_ms);
        if let Novelty::Gap(missed) = novelty {
            let topic = Some(envelope.topic.clone());
            self.position.is_exact = false;
            self.pending.push_front(Delivery::Message(message));
            return Some(Event::Gap { missed, topic });
        }
        let daemon = self.stream.as_ref().and_then(|stream| stream.daemon);
        self.position.last = daemon.map(|daemon| (daemon, envelope.id(self.tenant)));
        self.position.pass(message.serial);
        if novelty == Novelty::Repeated {
            return None;
        }
        if self.may_advance_time() {
            self.watermark.handle_message(message.origin.time_ms, time);
        }
        Some(Event::Message(message))
    }
}
