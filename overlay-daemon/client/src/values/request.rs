//! Requests, in sessions that are used again. Each is repeated, at other daemons if need be.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use overlay_core::control::json;
use overlay_core::frame::{AppProto, Frame};
use overlay_core::values::Request;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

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
        while let Some((mut session, _)) = idle.pop() {
            // Its daemon may have ended it meanwhile. A write would then be unconfirmed, although it has reached nobody.
            if session.next().now_or_never().is_none() {
                return Some(session);
            }
        }
        None
    }

    fn put_back(&self, session: AnySession) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push((session, Instant::now()));
    }

    /// One session has failed, and the others are probably with the same daemon.
    pub(super) fn clear(&self) {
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

/// One kind of request, with what it remembers from one attempt to the next.
pub(super) trait Exchange {
    type Answer;

    /// It may go on in another session, which then takes the place of this one.
    async fn attempt(&mut self, values: &Values, session: &mut AnySession) -> Result<Self::Answer, ValueError>;

    /// Whether another attempt may follow, as far as the request itself decides that.
    fn may_repeat(&self) -> bool {
        true
    }
}

impl Values {
    pub(super) fn start(&self, session: &mut AnySession, request: &Request) -> Result<StreamId, ValueError> {
        let token = self.token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        Ok(session.start_encoded(AppProto::VALUES, self.tenant, &token, json(request))?)
    }

    async fn connect(&self) -> Result<AnySession, ValueError> {
        self.connector.connect().await.map_err(|error| ValueError::Unavailable(error.to_string()))
    }

    pub(super) async fn request<E: Exchange>(&self, mut exchange: E, began: Instant) -> Result<E::Answer, ValueError> {
        let pool = &self.cache.pool;
        let deadline = began + self.timeout;
        let late = |what: &str| ValueError::Unavailable(format!("{what} within {} s", self.timeout.as_secs_f32()));
        let _turn =
            timeout_at(deadline, pool.turns.acquire()).await.map_err(|_| late("earlier requests have not ended"))?;
        let mut backoff = timeouts::reconnect_backoff();
        let mut unconfirmed = None;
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
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if matches!(error, ValueError::Unconfirmed(_)) {
                unconfirmed = Some(error.clone());
            }
            let Some(wait) = error.retry_after().filter(|_| exchange.may_repeat()) else {
                return Err(unconfirmed.unwrap_or(error));
            };
            let wait = if is_reused { wait } else { wait.max(backoff.next().unwrap_or(timeouts::RECONNECT_MAX)) };
            if Instant::now() + wait >= deadline {
                return Err(unconfirmed.unwrap_or(error));
            }
            sleep(wait).await;
        }
    }

    async fn attempt<E: Exchange>(&self, mut session: AnySession, exchange: &mut E) -> Result<E::Answer, ValueError> {
        let answer = exchange.attempt(self, &mut session).await;
        match &answer {
            Ok(_) | Err(ValueError::Rejected(_) | ValueError::Outdated(_) | ValueError::Invalid(_)) => {
                self.cache.pool.put_back(session);
            }
            Err(_) => {
                self.connector.handle_unavailable(session.daemon());
                self.cache.pool.clear();
            }
        }
        answer
    }
}
