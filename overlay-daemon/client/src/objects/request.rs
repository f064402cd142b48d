//! Opens the stream of a request, again and at other daemons if need be.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use overlay_protocol::control::{LaterOperation, json};
use overlay_protocol::frame::{AppProto, Flags};
use overlay_protocol::object::ObjectRecord;
use overlay_transport::backoff::Backoff;
use tokio::time::{Instant, timeout};

use super::handle::Objects;
use super::types::ObjectError;
use crate::connection::endpoint::AnySession;
use crate::connection::session::StreamId;
use crate::error::{Rejection, SessionError, check_status};
use crate::retry::{Retryable, backoff, retry};

/// A daemon that asks for a wait of this length lacks capacity, and not just quota.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How many other daemons are tried if one lacks capacity.
const OTHER_DAEMONS: u8 = 2;
/// How many daemons are asked for their capacity, and how long their answers are waited for.
const MAX_COMPARED: usize = 8;
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// A stream in a session of its own.
pub(super) struct Request {
    session: AnySession,
    stream: StreamId,
}

impl Request {
    pub(super) fn send(&mut self, record: &ObjectRecord) -> Result<(), SessionError> {
        self.session.send(self.stream, Flags::REQ, record.encode())
    }

    /// The next record of the daemon. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<ObjectRecord, SessionError> {
        let frame = self.session.next().await?;
        self.stream.check(&frame)?;
        check_status(&frame)?;
        ObjectRecord::decode(frame.payload)
            .ok_or(SessionError::Protocol("the daemon sent a record that cannot be read"))
    }

    pub(super) async fn close(self) {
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
}

impl RetryPolicy {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, deadline: None, backoff: backoff(), other_daemons_left: OTHER_DAEMONS }
    }

    /// Returns the delay before the next attempt, or `error` if there is to be none.
    pub(super) fn handle_failure(&mut self, error: ObjectError) -> Result<Duration, ObjectError> {
        let failed_at = Instant::now();
        let deadline = *self.deadline.get_or_insert(Instant::now() + self.timeout);
        if failed_at >= deadline {
            return Err(error);
        }
        match &error {
            ObjectError::Unavailable(_) => {}
            ObjectError::Rejected(Rejection { retry_after: Some(wait), .. }) if *wait < LONG_WAIT => {}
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
}

impl Retryable for Open<'_> {
    type Output = (Request, ObjectRecord);
    type Error = ObjectError;

    async fn attempt(&mut self) -> Result<Self::Output, ObjectError> {
        self.objects.open_once(None, self.start.clone()).await
    }

    fn handle_failure(&mut self, error: ObjectError) -> Result<Duration, ObjectError> {
        self.policy.handle_failure(error)
    }
}

impl Objects {
    /// Opens a stream, and returns it with its first record.
    pub(super) async fn open(&self, start: Bytes) -> Result<(Request, ObjectRecord), ObjectError> {
        retry(Open { objects: self, start, policy: RetryPolicy::new(self.timeout) }).await
    }

    /// The same with a single attempt, in this session or a new one.
    pub(super) async fn open_once(
        &self,
        session: Option<AnySession>,
        start: Bytes,
    ) -> Result<(Request, ObjectRecord), ObjectError> {
        let mut session = match session {
            Some(session) => session,
            None => self.connector.connect().await.map_err(|error| ObjectError::Unavailable(error.to_string()))?,
        };
        let token = self.token.read().map_err(|error| ObjectError::Token(error.to_string()))?;
        let daemon = session.daemon();
        let opened = async {
            let (stream, _) = session.open_encoded(AppProto::OBJECTS, self.tenant, &token, start).await?;
            let mut request = Request { session, stream };
            let first = request.next().await?;
            Ok((request, first))
        };
        opened.await.inspect_err(|error| {
            if matches!(error, ObjectError::Unavailable(_) | ObjectError::Rejected(Rejection { code: 429, .. })) {
                self.connector.handle_unavailable(daemon);
            }
        })
    }

    /// Sessions with the daemons that say how much capacity they have. The last one has the most.
    pub(super) async fn by_capacity(&self) -> Vec<AnySession> {
        let start = json(&LaterOperation::Capacity {});
        let ask = async |connecting| match self.open_once(Some(connecting?), start.clone()).await {
            Ok((request, ObjectRecord::Capacity(bytes))) => Some((bytes, request.session)),
            _ => None,
        };
        let daemons = self.connector.connect_to_each(MAX_COMPARED).await.into_iter();
        let answers = join_all(daemons.map(|daemon| timeout(COMPARE_TIMEOUT, async { ask(daemon.await).await }))).await;
        let mut answers: Vec<_> = answers.into_iter().filter_map(|answer| answer.ok()?).collect();
        answers.sort_by_key(|(bytes, _)| *bytes);
        answers.into_iter().map(|(_, session)| session).collect()
    }

    /// A stream has failed, so other daemons are tried first from now on.
    pub(super) fn avoid(&self, request: &Request) {
        self.connector.handle_unavailable(request.session.daemon());
    }
}
