//! Opens the stream of a request, again and at other daemons if need be.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use overlay_protocol::client::publisher::SplitPayload;
use overlay_protocol::control::{LaterOperation, json};
use overlay_protocol::frame::{AppProto, Flags};
use overlay_protocol::identity::Incarnation;
use overlay_protocol::object::ObjectRecord;
use overlay_transport::system::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::handle::Objects;
use super::types::{ObjectError, Room};
use crate::connection::session::{AnySession, StreamId};
use crate::error::{Rejection, SessionError, check_status};
use crate::retry::{Retryable, backoff, retry};
use crate::timeouts;

/// A daemon that asks for a wait of this length lacks capacity, and not just quota.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How many other daemons are tried if one lacks capacity.
const OTHER_DAEMONS: u8 = 2;
/// How many daemons are asked for their capacity.
const MAX_COMPARED: usize = 8;
/// How long their answers are waited for after the first one.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// The rejection, if a daemon has only asked for a short wait. That is about quota, so the daemon and the session are fine.
pub(super) fn throttling(error: &ObjectError) -> Option<&Rejection> {
    let ObjectError::Rejected(rejection) = error else { return None };
    rejection.retry_after.is_some_and(|wait| wait < LONG_WAIT).then_some(rejection)
}

/// The session in which an attempt opens its stream.
pub(super) enum SessionChoice {
    /// One from the pool, or else a new one.
    Any,
    /// A new one. After a failure, the pool may lead to the same daemon again.
    New,
    Given(Box<AnySession>),
}

/// A stream, and the session that carries no other. Dropping it closes both: see [`Objects::finish`].
pub(super) struct Request {
    session: AnySession,
    stream: StreamId,
    /// Whether the daemon has ended the stream.
    has_ended: bool,
}

impl Request {
    pub(super) fn send(&mut self, record: &ObjectRecord) -> Result<(), SessionError> {
        self.session.send(self.stream, Flags::REQ, record.encode())
    }

    /// Sends a piece of an object. An upload keeps its first pieces, so they are not copied.
    pub(super) fn send_data(&mut self, piece: Bytes) -> Result<(), SessionError> {
        let head = ObjectRecord::Data(Bytes::new()).encode();
        self.session.send_split(self.stream, Flags::REQ, SplitPayload { head, tail: piece })
    }

    /// The next record of the daemon. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<ObjectRecord, SessionError> {
        let frame = self.session.next().await?;
        self.stream.check(&frame)?;
        self.has_ended = frame.flags.has(Flags::END);
        check_status(&frame)?;
        ObjectRecord::decode(frame.payload)
            .ok_or(SessionError::Protocol("the daemon sent a record that cannot be read"))
    }

    /// Gives the request up, with all that is queued for it.
    pub(super) async fn abort(self) {
        self.session.close().await;
    }
}

/// Decides which failures of a request for an object are worth another attempt.
pub(super) struct RetryPolicy {
    timeout: Duration,
    /// The timeout counts from the first failure, since it takes a while to notice that a daemon has gone silent.
    deadline: Option<Instant>,
    backoff: Backoff,
    other_daemons_left: u8,
    /// The last attempt has failed for another reason than throttling.
    needs_new_session: bool,
}

impl RetryPolicy {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            deadline: None,
            backoff: backoff(),
            other_daemons_left: OTHER_DAEMONS,
            needs_new_session: false,
        }
    }

    pub(super) fn next_session(&self) -> SessionChoice {
        if self.needs_new_session { SessionChoice::New } else { SessionChoice::Any }
    }

    /// Returns the delay before the next attempt, or `error` if there is to be none.
    pub(super) fn handle_failure(&mut self, error: ObjectError) -> Result<Duration, ObjectError> {
        let failed_at = Instant::now();
        let deadline = *self.deadline.get_or_insert(Instant::now() + self.timeout);
        if failed_at >= deadline {
            return Err(error);
        }
        let short_wait = throttling(&error).and_then(|rejection| rejection.retry_after);
        self.needs_new_session = short_wait.is_none();
        if let Some(wait) = short_wait {
            return Ok(self.backoff.next_delay().max(wait));
        }
        match &error {
            ObjectError::Unavailable(_) => {}
            ObjectError::Rejected(Rejection { retry_after: Some(_), .. }) if self.other_daemons_left > 0 => {
                self.other_daemons_left -= 1;
            }
            _ => return Err(error),
        }
        Ok(self.backoff.next_delay())
    }
}

/// The attempts to open a stream.
struct Open<'a> {
    objects: &'a Objects,
    start: Bytes,
    policy: RetryPolicy,
    may_use_pool: bool,
}

impl Retryable for Open<'_> {
    type Output = (Request, ObjectRecord);
    type Error = ObjectError;

    async fn attempt(&mut self) -> Result<Self::Output, ObjectError> {
        let session = if self.may_use_pool { self.policy.next_session() } else { SessionChoice::New };
        self.objects.open_once(session, self.start.clone()).await
    }

    fn handle_failure(&mut self, error: ObjectError) -> Result<Duration, ObjectError> {
        self.policy.handle_failure(error)
    }
}

impl Objects {
    /// Opens a stream, and returns it with its first record. If a kept session is slow, `start` is sent again in a new one,
    /// so it must do no harm twice or late.
    pub(super) async fn open(&self, start: Bytes) -> Result<(Request, ObjectRecord), ObjectError> {
        retry(Open { objects: self, start, policy: RetryPolicy::new(self.timeout), may_use_pool: true }).await
    }

    /// Like [`Self::open`], but only a daemon that has just answered a handshake gets `start`.
    pub(super) async fn open_in_new_session(&self, start: Bytes) -> Result<(Request, ObjectRecord), ObjectError> {
        retry(Open { objects: self, start, policy: RetryPolicy::new(self.timeout), may_use_pool: false }).await
    }

    /// Makes a single attempt to open a stream.
    pub(super) async fn open_once(
        &self,
        choice: SessionChoice,
        start: Bytes,
    ) -> Result<(Request, ObjectRecord), ObjectError> {
        let mut request = match choice {
            SessionChoice::Any => self.start_in_any_session(start).await?,
            SessionChoice::New => self.start_in_new_session(start).await?,
            SessionChoice::Given(session) => self.start(*session, start, timeouts::ANSWER).await?,
        };
        match request.next().await.map_err(ObjectError::from) {
            Ok(first) => Ok((request, first)),
            Err(error) => {
                self.note_failure(request.session.daemon(), &error);
                if matches!(error, ObjectError::NotFound) || throttling(&error).is_some() {
                    self.finish(request);
                }
                Err(error)
            }
        }
    }

    /// The daemon of an idle session may have gone meanwhile. That is no failure of the request, which has not begun.
    async fn start_in_any_session(&self, start: Bytes) -> Result<Request, ObjectError> {
        if let Some(session) = self.connector.pool.take() {
            let started = self.start(session, start.clone(), timeouts::KEPT_SESSION).await;
            if !matches!(started, Err(ObjectError::Unavailable(_))) {
                return started;
            }
        }
        self.start_in_new_session(start).await
    }

    async fn start_in_new_session(&self, start: Bytes) -> Result<Request, ObjectError> {
        let session = self.connector.connect().await.map_err(|error| ObjectError::Unavailable(error.to_string()))?;
        self.start(session, start, timeouts::ANSWER).await
    }

    /// Sends the START with this handle's token, and waits up to `limit` until the daemon accepts it.
    ///
    /// Any rejection but throttling closes the session. A daemon slows a session down for its rejected requests, and other
    /// tokens must not pay for those.
    async fn start(&self, mut session: AnySession, start: Bytes, limit: Duration) -> Result<Request, ObjectError> {
        let token = self.token.read().map_err(|error| ObjectError::Token(error.to_string()))?;
        let opened = timeout(limit, session.open_encoded(AppProto::OBJECTS, self.tenant, &token, start)).await;
        let opened = opened.unwrap_or(Err(SessionError::Timeout("START", limit)));
        match opened.map_err(ObjectError::from) {
            Ok((stream, _)) => Ok(Request { session, stream, has_ended: false }),
            Err(error) => {
                self.note_failure(session.daemon(), &error);
                if throttling(&error).is_some() {
                    self.keep(session);
                }
                Err(error)
            }
        }
    }

    /// Prefers other daemons from now on, if this one has no time or no capacity.
    fn note_failure(&self, daemon: Option<Incarnation>, error: &ObjectError) {
        let is_unavailable =
            matches!(error, ObjectError::Unavailable(_) | ObjectError::Rejected(Rejection { code: 429, .. }));
        if is_unavailable && throttling(error).is_none() {
            self.connector.handle_unavailable(daemon);
        }
    }

    /// Ends a request that expects no further record, and gives its session to the pool.
    pub(super) fn finish(&self, request: Request) {
        let Request { mut session, stream, has_ended } = request;
        let closed = if has_ended { Ok(()) } else { session.close_stream(stream) };
        if closed.is_ok() {
            self.keep(session);
        }
    }

    fn keep(&self, session: AnySession) {
        if self.keeps_sessions {
            self.connector.pool.put_back(session);
        }
    }

    /// Sessions with the daemons that say how much capacity they have. The last one has the most.
    pub(super) async fn by_capacity(&self) -> Vec<AnySession> {
        let start = json(&LaterOperation::Capacity {});
        let ask = async |connecting: Option<AnySession>| match self
            .open_once(SessionChoice::Given(Box::new(connecting?)), start.clone())
            .await
        {
            Ok((request, ObjectRecord::Capacity(bytes))) => Some((bytes, request.session)),
            _ => None,
        };
        let daemons = self.connector.connect_to_each(MAX_COMPARED).await.into_iter();
        let questions = daemons.map(|daemon| async { ask(daemon.await).await }).collect();
        let mut answers = timely_answers(questions, self.timeout.max(COMPARE_TIMEOUT)).await;
        // Among daemons with the same capacity, chance decides.
        fastrand::shuffle(&mut answers);
        answers.sort_by_key(|(bytes, _)| *bytes);
        answers.into_iter().map(|(_, session)| session).collect()
    }

    /// Asks a daemon what it has room for, in a new session. The next one prefers another daemon.
    pub(super) async fn ask_for_room(&self) -> Option<(Incarnation, Room)> {
        let first = self.open_once(SessionChoice::New, json(&LaterOperation::Capacity {})).await;
        let Ok((request, ObjectRecord::Capacity(largest))) = first else { return None };
        let daemon = request.session.daemon()?;
        self.avoid(&request);
        let same_session = SessionChoice::Given(Box::new(request.session));
        let total = match self.open_once(same_session, json(&LaterOperation::Space {})).await {
            Ok((_, ObjectRecord::Capacity(total))) => total,
            // A daemon of 0.12 does not say.
            _ => u64::MAX,
        };
        Some((daemon, Room { largest, total }))
    }

    /// A stream has failed, so other daemons are tried first from now on.
    pub(super) fn avoid(&self, request: &Request) {
        self.connector.handle_unavailable(request.session.daemon());
    }
}

/// Waits up to `patience` for the first answer, and collects those that follow it within [`COMPARE_TIMEOUT`]. A silent
/// daemon then delays a put only briefly, and a client to which all daemons are slow still compares them.
async fn timely_answers<T>(questions: FuturesUnordered<impl Future<Output = Option<T>>>, patience: Duration) -> Vec<T> {
    let mut answers = questions.filter_map(std::future::ready);
    let Ok(Some(first)) = timeout(patience, answers.next()).await else { return Vec::new() };
    let mut timely: Vec<T> = answers.take_until(sleep(COMPARE_TIMEOUT)).collect().await;
    timely.push(first);
    timely
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_daemons_are_compared_but_a_straggler_is_not_awaited() {
        // A daemon answers with its delay in seconds. One without a delay fails at once.
        let ask = async |delay: Option<u64>| {
            sleep(Duration::from_secs(delay?)).await;
            delay
        };
        let cases: [(&[Option<u64>], &[u64]); 5] = [
            (&[Some(0), Some(1), Some(9)], &[0, 1]),
            (&[Some(5), Some(4), Some(9)], &[4, 5]),
            (&[None, Some(4)], &[4]),
            (&[None, None], &[]),
            (&[None, Some(9)], &[]),
        ];
        for (delays, expected) in cases {
            let mut answers = timely_answers(delays.iter().copied().map(ask).collect(), Duration::from_secs(8)).await;
            answers.sort_unstable();
            assert_eq!(answers, expected, "{delays:?}");
        }
    }
}
