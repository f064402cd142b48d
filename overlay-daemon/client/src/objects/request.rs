//! Opens the stream of a request, again and at other daemons if need be.

use std::time::Duration;

use backon::ExponentialBackoff;
use overlay_core::control::Operation;
use overlay_core::frame::{AppProto, Flags};
use overlay_core::object::ObjectRecord;
use tokio::time::{Instant, sleep};

use super::Objects;
use super::types::ObjectError;
use crate::endpoint::AnySession;
use crate::error::{Rejection, SessionError};
use crate::session::StreamId;
use crate::timeouts;

/// A daemon that asks to wait so long lacks room, and not just quota.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How often another daemon is tried then.
const OTHER_DAEMONS: u8 = 2;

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
    deadline: Instant,
    backoff: ExponentialBackoff,
    other_daemons: u8,
}

impl Retries {
    /// Waits until the next attempt, or returns the error if there is none.
    pub(super) async fn wait(&mut self, error: ObjectError) -> Result<(), ObjectError> {
        match &error {
            _ if Instant::now() >= self.deadline => return Err(error),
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
            deadline: Instant::now() + self.timeout,
            backoff: timeouts::reconnect_backoff(),
            other_daemons: OTHER_DAEMONS,
        }
    }

    /// Opens a stream, and returns it with its first record.
    pub(super) async fn open(
        &self,
        operation: &Operation,
        retries: &mut Retries,
    ) -> Result<(Request, ObjectRecord), ObjectError> {
        loop {
            match self.open_once(operation).await {
                Ok(opened) => return Ok(opened),
                Err(error) => retries.wait(error).await?,
            }
        }
    }

    async fn open_once(&self, operation: &Operation) -> Result<(Request, ObjectRecord), ObjectError> {
        let mut session =
            self.connector.connect().await.map_err(|error| ObjectError::Unavailable(error.to_string()))?;
        let token = self.token.read().map_err(|error| ObjectError::Token(error.to_string()))?;
        let daemon = session.daemon();
        let opened = async {
            let (stream, _) = session.open(AppProto::OBJECTS, self.tenant, &token, operation).await?;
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

    /// A stream has failed: other daemons are tried first from now on.
    pub(super) fn avoid(&self, request: &Request) {
        self.connector.handle_unavailable(request.session.daemon());
    }
}
