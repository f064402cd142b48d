//! The stream of one request, in a session of its own or in that of a feed.

use std::time::Duration;

use bytes::Bytes;
use overlay_core::frame::{AppProto, Flags, Frame};
use overlay_core::identity::{Incarnation, TenantId};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::shared_session::BorrowedSession;
use crate::endpoint::AnySession;
use crate::error::{SessionError, check_status};
use crate::session::StreamId;
use crate::timeouts;

/// The session that one attempt of a request uses.
pub(super) enum RequestSession {
    Own(Box<AnySession>),
    Borrowed(BorrowedSession),
}

impl From<AnySession> for RequestSession {
    fn from(session: AnySession) -> Self {
        Self::Own(Box::new(session))
    }
}

impl RequestSession {
    pub(super) fn daemon(&self) -> Option<Incarnation> {
        match self {
            Self::Own(session) => session.daemon(),
            Self::Borrowed(borrowed) => borrowed.session.daemon,
        }
    }

    /// The version of the daemon's records.
    pub(super) fn records(&self) -> u16 {
        match self {
            Self::Own(session) => session.records(),
            Self::Borrowed(borrowed) => borrowed.session.records,
        }
    }

    pub(super) async fn start(
        &mut self,
        tenant: TenantId,
        token: Bytes,
        request: Bytes,
    ) -> Result<RequestStream<'_>, SessionError> {
        match self {
            Self::Own(session) => {
                let id = session.start_encoded(AppProto::VALUES, tenant, &token, request)?;
                Ok(RequestStream::Own { session, id })
            }
            Self::Borrowed(session) => {
                let answers = within_silence(session.start(tenant, token, request)).await?;
                Ok(RequestStream::Borrowed { session, answers })
            }
        }
    }
}

pub(super) enum RequestStream<'a> {
    Own { session: &'a mut AnySession, id: StreamId },
    Borrowed { session: &'a BorrowedSession, answers: mpsc::Receiver<Frame> },
}

impl RequestStream<'_> {
    /// Queues a frame, once there is room for it.
    pub(super) async fn send(&mut self, payload: Bytes) -> Result<(), SessionError> {
        self.send_with(Flags::REQ, payload).await
    }

    async fn send_with(&mut self, flags: Flags, payload: Bytes) -> Result<(), SessionError> {
        match self {
            Self::Own { session, id } => {
                within_silence(session.make_room()).await?;
                session.send(*id, flags, payload)
            }
            Self::Borrowed { session, .. } => within_silence(session.send(flags, payload)).await,
        }
    }

    /// Waits up to `limit` for the next frame. The error for a timeout says that `what` got no answer.
    pub(super) async fn next_answer(&mut self, what: &'static str, limit: Duration) -> Result<Frame, SessionError> {
        let received = timeout(limit, self.next_frame()).await.map_err(|_| SessionError::Timeout(what, limit))?;
        let frame = received?;
        check_status(&frame)?;
        Ok(frame)
    }

    async fn next_frame(&mut self) -> Result<Frame, SessionError> {
        match self {
            Self::Own { session, id } => {
                let frame = session.next().await?;
                id.check(&frame)?;
                Ok(frame)
            }
            Self::Borrowed { answers, .. } => answers.recv().await.ok_or(SessionError::Closed),
        }
    }

    /// Ends a write that waits for a commit, so that its session can be used again.
    pub(super) async fn close(mut self) -> Result<(), SessionError> {
        self.send_with(Flags::REQ | Flags::END, Bytes::new()).await?;
        self.next_answer("a write", timeouts::SILENCE).await?;
        Ok(())
    }
}

async fn within_silence<T>(sending: impl Future<Output = Result<T, SessionError>>) -> Result<T, SessionError> {
    timeout(timeouts::SILENCE, sending).await.unwrap_or(Err(SessionError::Timeout("a write", timeouts::SILENCE)))
}
