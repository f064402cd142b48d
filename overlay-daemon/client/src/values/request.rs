//! Retries a read or write until a daemon answers it, or its timeout has passed.
//!
//! A request that gives up doesn't always report its last error. Suppose that the first attempt of a write gets no answer,
//! and the second is rejected. The first may still take effect, so the application is told that the write is unconfirmed.

use std::time::Duration;

use overlay_transport::system::backoff::Backoff;
use tokio::time::{Instant, timeout_at};

use super::error::ValueError;
use super::handle::Values;
use super::request_stream::RequestSession;
use crate::connection::session::AnySession;
use crate::error::Rejection;
use crate::retry::{Retryable, backoff, retry};

/// What one kind of request sends and receives.
pub(super) trait Exchange {
    type Answer;

    /// Makes one attempt in `session`. If the attempt moves to another daemon, it puts the new session there.
    async fn run(&mut self, values: &Values, session: &mut RequestSession) -> Result<Self::Answer, ValueError>;

    /// Whether it is safe to send the request again after a failure.
    fn may_repeat(&self) -> bool {
        true
    }
}

/// Runs `exchange` until it succeeds or fails for good. The timeout of `values` counts from `began`.
pub(super) async fn send<E: Exchange>(values: &Values, exchange: E, began: Instant) -> Result<E::Answer, ValueError> {
    let deadline = began + values.timeout;
    let permit = timeout_at(deadline, values.sessions.permits.acquire()).await;
    let _permit = permit.map_err(|_| timed_out(values, "earlier requests have not ended"))?;
    let first_choice = if values.borrows_sessions { Source::Mirror } else { Source::Pool };
    let request = RetriedRequest {
        values,
        exchange,
        deadline,
        backoff: backoff(),
        first_choice,
        last_source: Source::NewConnection,
        unconfirmed: None,
    };
    retry(request).await
}

/// Where an attempt gets its session. It tries the sources in this order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The task of a mirror lends its session. See [`Values::in_sessions_of_watches`].
    Mirror,
    /// The client's pool has an idle session.
    Pool,
    NewConnection,
}

/// An exchange, and what its retries remember from one attempt to the next.
struct RetriedRequest<'a, E> {
    values: &'a Values,
    exchange: E,
    deadline: Instant,
    backoff: Backoff,
    /// The source that the next attempt tries first.
    first_choice: Source,
    /// The source that the last attempt has used.
    last_source: Source,
    /// The error of the last attempt that may have taken effect.
    unconfirmed: Option<ValueError>,
}

impl<E: Exchange> Retryable for RetriedRequest<'_, E> {
    type Output = E::Answer;
    type Error = ValueError;

    async fn attempt(&mut self) -> Result<E::Answer, ValueError> {
        let mut session = self.take_session().await?;
        let result = self.exchange.run(self.values, &mut session).await;
        self.release_session(session, result.as_ref().err());
        result
    }

    fn handle_failure(&mut self, error: ValueError) -> Result<Duration, ValueError> {
        if matches!(error, ValueError::Unconfirmed(_)) {
            self.unconfirmed = Some(error.clone());
        }
        self.next_delay(&error).ok_or_else(|| self.unconfirmed.take().unwrap_or(error))
    }
}

impl<E: Exchange> RetriedRequest<'_, E> {
    async fn take_session(&mut self) -> Result<RequestSession, ValueError> {
        if self.first_choice == Source::Mirror
            && let Some(session) = self.values.sessions.borrow()
        {
            self.last_source = Source::Mirror;
            return Ok(session);
        }
        if let Some(session) = self.values.connector.pool.take() {
            self.last_source = Source::Pool;
            return Ok(session.into());
        }
        self.last_source = Source::NewConnection;
        let session = connect(self.values, self.deadline).await?;
        Ok(session.into())
    }

    /// Returns the session to the pool, unless it was borrowed or the attempt's `error` makes it unfit for other requests.
    fn release_session(&mut self, session: RequestSession, error: Option<&ValueError>) {
        let connector = &self.values.connector;
        match error {
            // A daemon slows a session down for its rejected requests, and other tokens must not pay for those.
            Some(ValueError::Rejected(Rejection { code: 401 | 403, .. })) => {}
            None | Some(ValueError::Rejected(_) | ValueError::Outdated(_) | ValueError::Invalid(_)) => {
                if let RequestSession::Own(session) = session {
                    connector.pool.put_back(*session);
                }
            }
            // The next attempt needs another daemon, but a mirror may still be connected to this one.
            Some(_) => {
                connector.handle_unavailable(session.daemon());
                self.first_choice = Source::Pool;
            }
        }
    }

    /// The delay before the next attempt. None if there is to be none.
    fn next_delay(&mut self, error: &ValueError) -> Option<Duration> {
        if !self.exchange.may_repeat() {
            return None;
        }
        let mut delay = error.retry_after()?;
        // A session from the pool may have broken while it was idle, which is no reason to back off.
        if self.last_source != Source::Pool {
            delay = delay.max(self.backoff.next_delay());
        }
        let is_in_time = Instant::now() + delay < self.deadline;
        is_in_time.then_some(delay)
    }
}

async fn connect(values: &Values, deadline: Instant) -> Result<AnySession, ValueError> {
    match timeout_at(deadline, values.connector.connect()).await {
        Ok(Ok(session)) => Ok(session),
        Ok(Err(error)) => Err(ValueError::Unavailable(error.to_string())),
        Err(_) => Err(timed_out(values, "no daemon has answered")),
    }
}

fn timed_out(values: &Values, what: &str) -> ValueError {
    ValueError::Unavailable(format!("{what} within {} s", values.timeout.as_secs_f32()))
}
