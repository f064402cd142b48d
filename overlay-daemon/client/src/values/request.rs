//! Reads and writes, in sessions that are used again. Each is repeated, at other daemons if need be.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use overlay_core::control::json;
use overlay_core::counts::Cause;
use overlay_core::frame::{AppProto, Flags, Frame};
use overlay_core::identity::{Topic, TopicFilter};
use overlay_core::values::{Batch, Entry, Request, UNCONFIRMED, Update, stamps};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Values;
use super::types::ValueError;
use crate::endpoint::AnySession;
use crate::error::{Rejection, SessionError};
use crate::session::StreamId;
use crate::timeouts;

/// How many requests are under way at a time, each in a session of its own. Further ones wait.
const MAX_SESSIONS: usize = 16;
/// A session that was not used for this long is closed, since its daemon is about to do that.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// How long the first attempt to read waits for its answer. Each further one waits twice as long.
const FIRST_READ: Duration = Duration::from_millis(1_500);
/// A daemon that asks to wait longer lacks room, and not just quota.
const MAX_WAIT: Duration = Duration::from_secs(1);

pub(super) const MALFORMED: SessionError = SessionError::Protocol("the daemon sent values that cannot be read");

/// The sessions that have no request, each with the end of its last one.
pub(super) struct Pool {
    idle: Mutex<Vec<(AnySession, Instant)>>,
    turns: Semaphore,
}

impl Default for Pool {
    fn default() -> Self {
        Self { idle: Mutex::default(), turns: Semaphore::new(MAX_SESSIONS) }
    }
}

impl Pool {
    fn take(&self) -> Option<AnySession> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(_, since)| since.elapsed() < MAX_IDLE);
        idle.pop().map(|(session, _)| session)
    }

    fn put_back(&self, session: AnySession) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push((session, Instant::now()));
    }

    /// One session has failed, and the others are probably with the same daemon.
    fn clear(&self) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// Passes a frame of the stream, unless it is a rejection.
pub(super) fn check(stream: StreamId, frame: Frame) -> Result<Frame, SessionError> {
    stream.check(&frame)?;
    if frame.code >= 400 { Err(SessionError::Rejected(Rejection::from_frame(&frame))) } else { Ok(frame) }
}

impl ValueError {
    /// Whether another attempt may succeed, and the least time to wait before it.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Unavailable(_) | Self::Unconfirmed(_) => Some(Duration::ZERO),
            Self::Rejected(rejection) => rejection.retry_after.filter(|wait| *wait <= MAX_WAIT),
            _ => None,
        }
    }
}

/// What a session is asked.
enum Exchange<'a> {
    Read { key: &'a Topic, patience: Duration, has_moved: bool },
    Write { request: Request, drafts: &'a [Entry] },
}

impl Values {
    pub(super) fn start(&self, session: &mut AnySession, request: &Request) -> Result<StreamId, ValueError> {
        let token = self.token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        Ok(session.start_encoded(AppProto::VALUES, self.tenant, &token, json(request))?)
    }

    pub(super) async fn connect(&self) -> Result<AnySession, ValueError> {
        self.connector.connect().await.map_err(|error| ValueError::Unavailable(error.to_string()))
    }

    /// Returns the payload of the answers.
    async fn request(&self, mut exchange: Exchange<'_>) -> Result<Vec<u8>, ValueError> {
        let (pool, deadline) = (&self.cache.pool, Instant::now() + self.timeout);
        let late = |what: &str| ValueError::Unavailable(format!("{what} within {} s", self.timeout.as_secs_f32()));
        let _turn =
            timeout_at(deadline, pool.turns.acquire()).await.map_err(|_| late("earlier requests have not ended"))?;
        let (mut backoff, mut unconfirmed) = (timeouts::reconnect_backoff(), None);
        loop {
            let (is_reused, session) = match pool.take() {
                Some(session) => (true, Ok(session)),
                None => (
                    false,
                    timeout_at(deadline, self.connect()).await.unwrap_or_else(|_| Err(late("no daemon has answered"))),
                ),
            };
            let error = match session {
                Ok(session) => match self.attempt(session, &mut exchange).await {
                    Ok(payload) => return Ok(payload),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if matches!(error, ValueError::Unconfirmed(_)) {
                // The mesh may have forgotten a key that was set after the source read these, so it must read them again.
                if matches!(exchange, Exchange::Write { request: Request::Write { complete: Some(_), .. }, .. }) {
                    return Err(error);
                }
                unconfirmed = Some(error.clone());
            }
            let Some(wait) = error.retry_after() else { return Err(unconfirmed.unwrap_or(error)) };
            let wait = if is_reused { wait } else { wait.max(backoff.next().unwrap_or(timeouts::RECONNECT_MAX)) };
            if Instant::now() + wait >= deadline {
                return Err(unconfirmed.unwrap_or(error));
            }
            sleep(wait).await;
        }
    }

    async fn attempt(&self, mut session: AnySession, exchange: &mut Exchange<'_>) -> Result<Vec<u8>, ValueError> {
        let answer = match exchange {
            Exchange::Read { key, patience, has_moved } => {
                let waited = std::mem::replace(patience, *patience * 2);
                let mut answer = self.read_in(&mut session, key, waited).await;
                if answer.as_ref().is_ok_and(|payload| is_isolated(payload)) && !std::mem::replace(has_moved, true) {
                    self.cache.pool.clear();
                    if let Ok(Some(mut other)) =
                        timeout(waited, self.connector.connect_to_another(session.daemon())).await
                        && let Ok(payload) = self.read_in(&mut other, key, waited).await
                    {
                        (session, answer) = (other, Ok(payload));
                    }
                }
                answer
            }
            Exchange::Write { request, drafts } => self.write_in(&mut session, request, drafts).await,
        };
        match &answer {
            Ok(_) | Err(ValueError::Rejected(_) | ValueError::Invalid(_)) => self.cache.pool.put_back(session),
            Err(_) => {
                self.connector.handle_unavailable(session.daemon());
                self.cache.pool.clear();
            }
        }
        answer
    }

    async fn read_in(&self, session: &mut AnySession, key: &Topic, patience: Duration) -> Result<Vec<u8>, ValueError> {
        let stream = self.start(session, &Request::Read { key: key.clone() })?;
        let frame =
            timeout(patience, session.next()).await.unwrap_or(Err(SessionError::Timeout("a read", patience)))?;
        Ok(check(stream, frame)?.payload.into())
    }

    async fn write_in(
        &self,
        session: &mut AnySession,
        request: &Request,
        drafts: &[Entry],
    ) -> Result<Vec<u8>, ValueError> {
        let stream = self.start(session, request)?;
        let silent = || Err(SessionError::Timeout("a write", timeouts::SILENCE));
        let written = async {
            let (mut drafts, mut answers) = (drafts.iter().peekable(), Vec::new());
            while drafts.peek().is_some() {
                let mut batch = Batch::default();
                while drafts.next_if(|draft| batch.push(draft)).is_some() {}
                timeout(timeouts::SILENCE, session.make_room()).await.unwrap_or_else(|_| silent())?;
                session.send(stream, Flags::REQ, batch.encode(&[]))?;
            }
            session.send(stream, Flags::REQ, Bytes::new())?;
            loop {
                let frame = match timeout(timeouts::SILENCE, session.next()).await {
                    Ok(frame) => check(stream, frame?)?,
                    Err(_) => return silent().map(|()| answers),
                };
                answers.extend_from_slice(&frame.payload);
                if frame.flags.has(Flags::END) {
                    return Ok(answers);
                }
            }
        };
        written.await.map_err(|error: SessionError| match error {
            SessionError::Rejected(ref rejection) if rejection.message != UNCONFIRMED.message => error.into(),
            error => ValueError::Unconfirmed(error.to_string()),
        })
    }

    pub(super) async fn read(&self, key: &Topic) -> Result<Update, ValueError> {
        let payload = self.request(Exchange::Read { key, patience: FIRST_READ, has_moved: false }).await?;
        Ok(Update::decode(&payload).ok_or(MALFORMED)?)
    }

    /// Returns the entries as the mesh has them, once two daemons do.
    pub(super) async fn write(
        &self,
        drafts: &[Entry],
        id: Option<u64>,
        complete: Option<TopicFilter>,
    ) -> Result<Vec<Entry>, ValueError> {
        let request = Request::Write { id: id.unwrap_or_else(|| fastrand::u64(..)), complete };
        let payload = self.request(Exchange::Write { request, drafts }).await?;
        let entries: Vec<Entry> =
            drafts.iter().zip(stamps(&payload)).map(|(draft, stamp)| draft.stamped(stamp)).collect();
        if entries.len() < drafts.len() {
            return Err(MALFORMED.into());
        }
        self.cache.change(self.tenant, |view| ((), entries.iter().flat_map(|entry| view.learn(entry)).collect()));
        Ok(entries)
    }
}

fn is_isolated(payload: &[u8]) -> bool {
    Update::decode(payload)
        .and_then(|update| update.standing?.doubt)
        .is_some_and(|doubt| doubt.cause == Cause::Isolated)
}
