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
    let permit = timeout_at(deadline, values.views.sessions.permits.acquire()).await;
    let _permit = permit.map_err(|_| timed_out(values, "earlier requests have not ended"))?;
    let request = RetriedRequest {
        values,
        exchange,
        deadline,
        backoff: backoff(),
        may_borrow: values.borrows_sessions,
        used_idle_session: false,
        unconfirmed: None,
    };
    retry(request).await
}

/// An exchange, and what its retries remember from one attempt to the next.
struct RetriedRequest<'a, E> {
    values: &'a Values,
    exchange: E,
    deadline: Instant,
    backoff: Backoff,
    /// Whether to try the session of a mirror. After a failure there, the request needs another daemon.
    may_borrow: bool,
    /// The last attempt took its session from the pool.
    used_idle_session: bool,
    /// The error of the last attempt that may have taken effect.
    unconfirmed: Option<ValueError>,
}

impl<E: Exchange> Retryable for RetriedRequest<'_, E> {
    type Output = E::Answer;
    type Error = ValueError;

    async fn attempt(&mut self) -> Result<E::Answer, ValueError> {
        let values = self.values;
        let pool = &values.connector.pool;
        let borrowed = if self.may_borrow { values.views.sessions.borrow() } else { None };
        let idle_session = borrowed.or_else(|| pool.take().map(RequestSession::from));
        self.used_idle_session = matches!(idle_session, Some(RequestSession::Own(_)));
        let mut session = match idle_session {
            Some(session) => session,
            None => connect(values, self.deadline).await?.into(),
        };

        let result = self.exchange.run(values, &mut session).await;
        let is_session_healthy =
            matches!(result, Ok(_) | Err(ValueError::Rejected(_) | ValueError::Outdated(_) | ValueError::Invalid(_)));
        // A daemon slows a session down for its rejected requests, and other tokens must not pay for those.
        let is_token_refused = matches!(result, Err(ValueError::Rejected(Rejection { code: 401 | 403, .. })));
        if !is_session_healthy {
            values.connector.handle_unavailable(session.daemon());
            self.may_borrow = false;
        } else if let RequestSession::Own(session) = session
            && !is_token_refused
        {
            pool.put_back(*session);
        }
        result
    }

    fn handle_failure(&mut self, error: ValueError) -> Result<Duration, ValueError> {
        if matches!(error, ValueError::Unconfirmed(_)) {
            self.unconfirmed = Some(error.clone());
        }
        let Some(delay) = self.next_delay(&error) else { return Err(self.unconfirmed.take().unwrap_or(error)) };
        if let ValueError::Rejected(rejection) = &error {
            self.values.connector.report_throttling(rejection);
        }
        Ok(delay)
    }
}

impl<E: Exchange> RetriedRequest<'_, E> {
    /// The delay before the next attempt. None if there is to be none.
    fn next_delay(&mut self, error: &ValueError) -> Option<Duration> {
        if !self.exchange.may_repeat() {
            return None;
        }
        let mut delay = error.retry_after()?;
        // A session from the pool may have broken while it was idle, which is no reason to back off.
        if !self.used_idle_session {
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
