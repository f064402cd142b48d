//! Opens the stream of a request, again and at other daemons if need be.

use std::time::Duration;

use backon::ExponentialBackoff;
use bytes::Bytes;
use futures::future::join_all;
use overlay_core::control::{LaterOperation, json};
use overlay_core::frame::{AppProto, Flags};
use overlay_core::object::ObjectRecord;
use overlay_core::record::LEASES_SINCE;
use tokio::time::{Instant, sleep, timeout};

use super::Objects;
use super::types::ObjectError;
use crate::endpoint::AnySession;
use crate::error::{Rejection, SessionError};
use crate::session::StreamId;
use crate::timeouts;

/// A daemon that asks to wait so long lacks capacity, and not just quota.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How often another daemon is tried then.
const OTHER_DAEMONS: u8 = 2;
/// How many daemons are asked for their capacity, and how long their answers are waited for.
const MAX_COMPARED: usize = 8;
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// The payload of a START.
#[derive(Clone)]
pub(super) struct Start {
    pub(super) payload: Bytes,
    /// What a daemon before version 0.4 is sent instead.
    pub(super) without_lease: Bytes,
}

impl From<Bytes> for Start {
    fn from(payload: Bytes) -> Self {
        Self { without_lease: payload.clone(), payload }
    }
}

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
        if frame.code >= 400 {
            return Err(SessionError::Rejected(Rejection::from_frame(&frame)));
        }
        ObjectRecord::decode(frame.payload)
            .ok_or(SessionError::Protocol("the daemon sent a record that cannot be read"))
    }

    pub(super) async fn close(self) {
        self.session.close().await;
    }
}

/// Decides whether to try again.
pub(super) struct Retries {
    timeout: Duration,
    /// It counts from the first failure, since a daemon that has gone silent takes that long to fail.
    deadline: Option<Instant>,
    backoff: ExponentialBackoff,
    other_daemons: u8,
}

impl Retries {
    /// Waits until the next attempt, or returns the error if there is none.
    pub(super) async fn wait(&mut self, error: ObjectError) -> Result<(), ObjectError> {
        match &error {
            _ if Instant::now() >= *self.deadline.get_or_insert(Instant::now() + self.timeout) => return Err(error),
            ObjectError::Unavailable(_) => {}
            ObjectError::Rejected(Rejection { retry_after: Some(wait), .. }) if *wait < LONG_WAIT => {}
            ObjectError::Rejected(Rejection { retry_after: Some(_), .. }) if self.other_daemons > 0 => {
                self.other_daemons -= 1
            }
            _ => return Err(error),
        }
        sleep(self.backoff.next().unwrap_or(timeouts::RECONNECT_MAX)).await;
        Ok(())
    }
}

impl Objects {
    pub(super) fn retries(&self) -> Retries {
        Retries {
            timeout: self.timeout,
            deadline: None,
            backoff: timeouts::reconnect_backoff(),
            other_daemons: OTHER_DAEMONS,
        }
    }

    /// Opens a stream, and returns it with its first record.
    pub(super) async fn open(
        &self,
        start: impl Into<Start>,
        retries: &mut Retries,
    ) -> Result<(Request, ObjectRecord), ObjectError> {
        let start = start.into();
        loop {
            match self.open_once(None, start.clone()).await {
                Ok(opened) => return Ok(opened),
                Err(error) => retries.wait(error).await?,
            }
        }
    }

    /// The same with a single attempt, in this session or a new one.
    pub(super) async fn open_once(
        &self,
        session: Option<AnySession>,
        start: Start,
    ) -> Result<(Request, ObjectRecord), ObjectError> {
        let mut session = match session {
            Some(session) => session,
            None => self.connector.connect().await.map_err(|error| ObjectError::Unavailable(error.to_string()))?,
        };
        let token = self.token.read().map_err(|error| ObjectError::Token(error.to_string()))?;
        let daemon = session.daemon();
        let operation = if session.records() >= LEASES_SINCE { start.payload } else { start.without_lease };
        let opened = async {
            let (stream, _) = session.open_encoded(AppProto::OBJECTS, self.tenant, &token, operation).await?;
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
        let start = Start::from(json(&LaterOperation::Capacity {}));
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
