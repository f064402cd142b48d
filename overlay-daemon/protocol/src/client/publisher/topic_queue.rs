//! The messages that wait to be accepted on one topic, and what the daemon knows of their publisher.

use std::collections::VecDeque;
use std::time::Duration;

use super::content::SplitPayload;
use super::pending::Pending;
use super::probe::{Probe, WINDOW_CODE};
use super::waiter::{ErrorAnswer, Failure, Waiter};
use super::window::Load;
use crate::control::{LastMessage, Operation};
use crate::frame::{Flags, Frame};
use crate::identity::Topic;
use crate::message::{MessageId, PublisherNonce};

/// How long to wait before another stream is opened, if the daemon ended the last one and doesn't say how long.
const REOPEN_AFTER: Duration = Duration::from_millis(100);
/// Why a message is late although its session works, and the daemon has rejected nothing.
const NO_ANSWER: &str = "the daemon did not answer. If its links are full, allow more time or raise \
                         gossip.burst_frames (spec.gossip.burstFrames)";

/// How an answer violates the protocol. The session must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAnswer(pub &'static str);

/// The stream on which the messages of a topic are sent.
#[derive(Debug)]
struct Stream<W: Waiter> {
    id: W::StreamId,
    token: W::Token,
    is_open: bool,
    probe: Option<Probe>,
}

/// What the session can take now. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capacity {
    /// Only a START or an END.
    Control,
    /// The rest of a message that is in flight.
    Chunks,
    /// Another message.
    Message,
    /// A probe. A session has one at a time, since the daemon would offer its last capacity to all of them.
    Probe,
}

/// What a [`TopicQueue`] wants to send.
#[derive(Debug)]
pub enum Transmit<W: Waiter> {
    /// The START of a stream. Tell [`TopicQueue::handle_opened`] its number.
    Open(W::Token, Operation),
    /// A message, in one or more records.
    Message(W::StreamId, Vec<SplitPayload>),
    /// The first records of a message, each with ACK_REQ.
    Probe(W::StreamId, Vec<SplitPayload>),
    /// The other records of that message.
    Chunks(W::StreamId, Vec<SplitPayload>),
    /// The END of a stream.
    Close(W::StreamId),
}

/// The messages of one topic, from the call that publishes them to its result.
///
/// After each `handle_*` and [`Self::push`], call [`Self::poll_transmit`] until it has nothing, if there is a session.
#[derive(Debug)]
pub struct TopicQueue<W: Waiter> {
    /// `None` until a message is sent, and again if that is given up before any was accepted.
    nonce: Option<PublisherNonce>,
    /// What the next message follows. `None` until one is accepted.
    last: Option<LastMessage>,
    stream: Option<Stream<W>>,
    /// A stream that needs an END.
    abandoned: Option<W::StreamId>,
    queued: VecDeque<Pending<W>>,
    /// Messages that were sent on the stream and have no answer, oldest first.
    inflight: VecDeque<Pending<W>>,
    /// The daemon rejected a message, and rejects those in flight behind it too.
    is_interrupted: bool,
    /// Rejected messages. They are sent again once everything in flight has its answer.
    retries: Vec<Pending<W>>,
    /// Nothing is sent before this time.
    resume_at: Option<W::Time>,
    /// Why messages wait.
    last_rejection: Option<W::Rejection>,
}

impl<W: Waiter> Default for TopicQueue<W> {
    fn default() -> Self {
        Self {
            nonce: None,
            last: None,
            stream: None,
            abandoned: None,
            queued: VecDeque::new(),
            inflight: VecDeque::new(),
            is_interrupted: false,
            retries: Vec::new(),
            resume_at: None,
            last_rejection: None,
        }
    }
}

impl<W: Waiter> TopicQueue<W> {
    /// Adds a message behind the others.
    pub fn push(&mut self, message: Pending<W>) {
        self.queued.push_back(message);
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.inflight.is_empty() && self.retries.is_empty() && self.abandoned.is_none()
    }

    /// What the next message follows: the last one that was accepted or given up. `None` until one is accepted.
    pub fn last(&self) -> Option<LastMessage> {
        self.last
    }

    /// Messages in flight.
    pub fn inflight(&self) -> usize {
        self.inflight.len()
    }

    /// Whether the daemon owes it an answer.
    pub fn is_waiting(&self) -> bool {
        !self.inflight.is_empty() || self.stream.as_ref().is_some_and(|stream| !stream.is_open) || self.is_probing()
    }

    /// Whether a probe lacks its answer, or the chunks that are to follow it.
    pub fn is_probing(&self) -> bool {
        matches!(self.stream, Some(Stream { probe: Some(Probe::Sent { .. } | Probe::Admitted(_)), .. }))
    }

    /// Its stream, to close it while no message waits.
    pub fn take_stream(&mut self) -> Option<W::StreamId> {
        self.stream.take().map(|stream| stream.id)
    }

    /// What to send next.
    pub fn poll_transmit(&mut self, topic: &Topic, capacity: Capacity, now: W::Time) -> Option<Transmit<W>> {
        if let Some(id) = self.abandoned.take() {
            return Some(Transmit::Close(id));
        }
        while let Some(next) = self.queued.front().filter(|next| !next.may_be_accepted)
            && let Some(refusal) = self.refusal(next, now)
            && let Some(mut next) = self.queued.pop_front()
        {
            next.finish(Err(refusal));
        }
        if let Some(stream) = &mut self.stream
            && let Some(Probe::Admitted(rest)) = &mut stream.probe
            && capacity >= Capacity::Chunks
        {
            let records = std::mem::take(rest);
            stream.probe = None;
            return Some(Transmit::Chunks(stream.id, records));
        }
        let next = self.queued.front()?;
        let needed = if next.needs_probe { Capacity::Probe } else { Capacity::Message };
        if self.is_interrupted || self.resume_at.is_some_and(|at| now < at) {
            return None;
        }
        match &mut self.stream {
            None => {
                let nonce = Some(*self.nonce.get_or_insert(next.nonce));
                let operation = Operation::Publish { topic: topic.clone(), nonce, after: self.last };
                Some(Transmit::Open(next.token.clone(), operation))
            }
            Some(stream) if !stream.is_open || stream.probe.is_some() => None,
            Some(stream) if stream.token != next.token => {
                let id = stream.id;
                self.inflight.is_empty().then(|| {
                    self.stream = None;
                    Transmit::Close(id)
                })
            }
            Some(_) if capacity < needed => None,
            Some(stream) => {
                let id = stream.id;
                let mut message = self.queued.pop_front()?;
                message.waiter.handle_sent(now);
                let number = self.last.map_or(0, |last| last.number) + self.inflight.len() as u64 + 1;
                let mut records = message.content.records(number);
                let transmit = if message.needs_probe {
                    stream.probe = Some(Probe::split_off(&mut records, self.inflight.len()));
                    Transmit::Probe(id, records)
                } else {
                    Transmit::Message(id, records)
                };
                self.inflight.push_back(message);
                Some(transmit)
            }
        }
    }

    /// The answer to a message that is too late, or will be when the application has paid its debt.
    fn refusal(&self, message: &Pending<W>, now: W::Time) -> Option<Failure<W::Rejection>> {
        if let Some(debt) = self.last_rejection.as_ref().filter(|rejection| rejection.is_debt())
            && let Some(paid_at) = self.resume_at.filter(|at| now < *at && message.waiter.is_due_before(*at))
        {
            return Some(Failure::Rejected(debt.with_retry_after(paid_at - now)));
        }
        message.waiter.refuse_late(self.last_rejection.as_ref(), now).map(Failure::Rejected)
    }

    /// The START from [`Self::poll_transmit`] was sent with this number.
    pub fn handle_opened(&mut self, id: W::StreamId, token: W::Token) {
        self.stream = Some(Stream { id, token, is_open: false, probe: None });
    }

    /// The token for the next message can't be read.
    pub fn handle_token_error(&mut self, error: &str) {
        if let Some(message) = self.queued.pop_front() {
            self.give_up(message, Failure::Token(error.to_owned()), error);
        }
    }

    /// Handles an answer on the stream.
    ///
    /// # Errors
    /// The frame is no valid answer.
    pub fn handle_frame(&mut self, frame: &Frame, now: W::Time) -> Result<Load, InvalidAnswer> {
        if !frame.flags.has(Flags::RESP) {
            return Err(InvalidAnswer("the daemon sent a publisher a frame that is not an answer"));
        }
        let rejection = (frame.code >= 400).then(|| <W::Rejection as ErrorAnswer>::read(frame));
        let Some(stream) = &mut self.stream else { return Ok(Load::Unknown) };
        if frame.flags.has(Flags::END) {
            let was_open = stream.is_open;
            let token = stream.token.clone();
            self.stream = None;
            return Ok(if was_open {
                self.handle_end(rejection, now)
            } else {
                self.handle_refusal(&token, rejection, now)
            });
        }
        if !std::mem::replace(&mut stream.is_open, true) {
            return Ok(Load::Unknown);
        }
        if let Some(probe) = &mut stream.probe
            && frame.code == WINDOW_CODE
        {
            probe.handle_window(&frame.payload);
            self.end_rejected_probe();
            return Ok(Load::Unknown);
        }
        let message = self.inflight.pop_front();
        self.end_rejected_probe();
        let mut message = message.ok_or(InvalidAnswer("the daemon answered a message that was not published"))?;
        match rejection {
            Some(rejection) => Ok(self.handle_rejection(message, rejection, now)),
            None => {
                let id = <[u8; 32]>::try_from(&frame.payload[..])
                    .map_err(|_| InvalidAnswer("the daemon answered with a message id that is not 32 bytes"))?;
                let id = MessageId(id);
                self.last_rejection = None;
                self.last = Some(LastMessage { number: self.last.map_or(0, |last| last.number) + 1, id });
                message.waiter.handle_accepted(id, now);
                message.finish(Ok(id));
                Ok(Load::Accepted)
            }
        }
    }

    /// Ends a probe that has both its rejection and its windows. They come in either order.
    fn end_rejected_probe(&mut self) {
        if self.inflight.is_empty()
            && let Some(stream) = &mut self.stream
        {
            stream.probe.take_if(|probe| !probe.awaits_window());
        }
    }

    /// The daemon rejected the START.
    fn handle_refusal(&mut self, token: &W::Token, rejection: Option<W::Rejection>, now: W::Time) -> Load {
        match rejection {
            Some(rejection) if rejection.retry_after().is_none() => {
                while self.queued.front().is_some_and(|message| message.token == *token) {
                    let Some(message) = self.queued.pop_front() else { break };
                    self.give_up_rejected(message, rejection.clone());
                }
                Load::Unknown
            }
            rejection => self.pause(rejection, now),
        }
    }

    /// The daemon ended the stream, because the token has expired or no peer confirms messages.
    fn handle_end(&mut self, rejection: Option<W::Rejection>, now: W::Time) -> Load {
        self.requeue_unanswered();
        self.pause(rejection, now)
    }

    fn handle_rejection(&mut self, mut message: Pending<W>, rejection: W::Rejection, now: W::Time) -> Load {
        let is_first = !std::mem::replace(&mut self.is_interrupted, true);
        if rejection.code() == 401 {
            // The token has expired. The next stream begins with the one that has replaced it, if any.
            self.inflight.push_front(message);
            self.abandon_stream();
            return Load::Unknown;
        }
        let load = if rejection.code() == 400 && message.needs_probe {
            // On a slow link, other topics may have delayed its chunks beyond the daemon's timeout.
            message.needs_probe = false;
            self.retries.push(message);
            Load::Unknown
        } else if rejection.retry_after().is_none() {
            self.give_up_rejected(message, rejection);
            Load::Unknown
        } else {
            self.retries.push(message);
            if is_first {
                self.require_probes();
                self.pause(Some(rejection), now)
            } else {
                Load::Unknown
            }
        };
        if self.inflight.is_empty() {
            self.requeue();
        }
        load
    }

    /// Later messages need no probe, so a client that is no longer throttled loses no round trip.
    fn require_probes(&mut self) {
        for message in self.retries.iter_mut().chain(&mut self.inflight).chain(&mut self.queued) {
            message.needs_probe = message.content.is_large();
        }
    }

    fn pause(&mut self, rejection: Option<W::Rejection>, now: W::Time) -> Load {
        let wait = rejection.as_ref().and_then(|rejection| rejection.retry_after());
        self.resume_at = Some(now + wait.unwrap_or(REOPEN_AFTER));
        self.last_rejection = rejection;
        if wait.is_some() { Load::Busy } else { Load::Unknown }
    }

    fn give_up_rejected(&mut self, message: Pending<W>, rejection: W::Rejection) {
        let reason = another_attempt(&rejection);
        self.give_up(message, Failure::Rejected(rejection), &reason);
    }

    /// A message can't be published. If an earlier daemon may have accepted it, its number is taken, and its waiter is
    /// told `reason` in place of `error`.
    fn give_up(&mut self, mut message: Pending<W>, error: Failure<W::Rejection>, reason: &str) {
        if message.may_be_accepted {
            message.finish_unknown(reason);
            self.skip_number();
            self.give_up_unanswered(reason);
        }
        message.finish(Err(error));
    }

    /// The session has ended. Messages in flight will be repeated, in another one.
    pub fn handle_disconnect(&mut self) {
        self.stream = None;
        self.abandoned = None;
        self.resume_at = None;
        self.requeue_unanswered();
    }

    fn requeue_unanswered(&mut self) {
        // Behind a rejected message, the daemon accepts none.
        let may_be_accepted = !self.is_interrupted;
        self.inflight.iter_mut().for_each(|message| message.may_be_accepted |= may_be_accepted);
        self.retries.extend(self.inflight.drain(..));
        self.requeue();
    }

    /// Every message that was in flight has its answer: the rejected ones come next, in their order.
    fn requeue(&mut self) {
        self.is_interrupted = false;
        // Nobody waits for those that were given up, and the daemon has rejected them.
        self.retries.retain(|message| message.is_awaited() || message.may_be_accepted);
        self.retries.drain(..).rev().for_each(|message| self.queued.push_front(message));
    }

    /// When to call [`Self::poll_transmit`] or [`Self::handle_timeout`] again.
    pub fn poll_timeout(&self) -> Option<W::Time> {
        let waiting = self.inflight.iter().chain(&self.retries).chain(&self.queued);
        let deadlines = waiting.filter_map(|message| message.deadline);
        let resume_at = if self.queued.is_empty() { None } else { self.resume_at };
        deadlines.chain(resume_at).min()
    }

    /// Answers the callers whose time is over. `reason` says why there is no session.
    pub fn handle_timeout(&mut self, reason: Option<&str>, now: W::Time) {
        self.resume_at = self.resume_at.filter(|at| now < *at);
        if self.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        let (unsent_reason, unanswered_reason) = match (reason, &self.last_rejection) {
            (None, Some(rejection)) => (rejection.to_string(), another_attempt(rejection)),
            _ => {
                let reason = reason.unwrap_or(NO_ANSWER);
                (reason.to_owned(), reason.to_owned())
            }
        };
        // Messages that a daemon may have keep their number while callers wait for messages behind them.
        let last = self.last_rejection.clone();
        self.fail_unsent(|message| {
            if !message.is_due(now) {
                return None;
            }
            let refusal = message.waiter.refuse_late(last.as_ref(), now);
            Some(refusal.map_or_else(|| Failure::Unavailable(unsent_reason.clone()), Failure::Rejected))
        });
        for message in self.inflight.iter_mut().chain(&mut self.retries).chain(&mut self.queued) {
            if message.is_due(now) {
                message.finish_unknown(&unanswered_reason);
            }
        }
        let possibly_accepted = self.queued.iter().chain(&self.retries).filter(|message| message.may_be_accepted);
        let mut sent = self.inflight.iter().chain(possibly_accepted).peekable();
        if sent.peek().is_some() && sent.all(|message| !message.is_awaited()) {
            self.give_up_unanswered(&unanswered_reason);
        }
    }

    /// Answers the callers whose messages the quota won't admit in time.
    pub fn handle_throttled(&mut self, now: W::Time) {
        self.fail_unsent(|message| message.waiter.refuse_early(now).map(Failure::Rejected));
    }

    /// Answers all callers, because the client is closed.
    pub fn handle_close(&mut self) {
        self.handle_disconnect();
        self.fail_unsent(|_| Some(Failure::Closed));
        self.queued.drain(..).for_each(|mut message| message.finish_unknown("publishing was stopped"));
    }

    /// Removes the messages that no daemon has, and for which there is an error.
    fn fail_unsent(&mut self, error: impl Fn(&Pending<W>) -> Option<Failure<W::Rejection>>) {
        let is_kept = |message: &mut Pending<W>| {
            message.may_be_accepted || error(message).map(|error| message.finish(Err(error))).is_none()
        };
        self.queued.retain_mut(is_kept);
        self.retries.retain_mut(is_kept);
    }

    fn abandon_stream(&mut self) {
        self.abandoned = self.take_stream().or(self.abandoned);
        self.requeue_unanswered();
    }

    /// Gives up all messages that may have been accepted.
    fn give_up_unanswered(&mut self, reason: &str) {
        self.abandon_stream();
        while self.queued.front().is_some_and(|message| message.may_be_accepted)
            && let Some(mut message) = self.queued.pop_front()
        {
            message.finish_unknown(reason);
            self.skip_number();
        }
    }

    /// Sees to it that no other message gets the next number. If none was accepted yet, there is no order to keep, and a
    /// new publisher spares subscribers a gap.
    fn skip_number(&mut self) {
        match self.last {
            Some(last) => self.last = Some(last.skip(1)),
            None => self.nonce = None,
        }
    }
}

/// Quotes a rejection for a message that may have been accepted. The rejection's own text would say that it was not.
fn another_attempt(rejection: &impl ErrorAnswer) -> String {
    format!("another attempt on this topic got {} ({})", rejection.code(), rejection.message())
}
