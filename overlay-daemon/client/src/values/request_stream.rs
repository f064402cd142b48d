//! The stream of one request, in a session of its own or in that of a mirror.

use std::time::Duration;

use bytes::Bytes;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, TenantId};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::shared_session::BorrowedSession;
use crate::connection::session::{AnySession, StreamId};
use crate::error::{SessionError, check_status};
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

    /// Waits for the next answer to a write, and fails if it is a rejection.
    pub(super) async fn next_write_answer(&mut self) -> Result<Frame, SessionError> {
        let frame = self.next_write_frame().await?;
        check_status(&frame)?;
        Ok(frame)
    }

    /// Waits for the next answer to a write, which may be a rejection.
    pub(super) async fn next_write_frame(&mut self) -> Result<Frame, SessionError> {
        self.next_frame_within("a write", timeouts::SILENCE, timeouts::SLOW_WRITE).await
    }

    /// As [`Self::next_frame_within`], but fails if the frame is a rejection.
    pub(super) async fn next_answer(
        &mut self,
        what: &'static str,
        limit: Duration,
        slow_limit: Duration,
    ) -> Result<Frame, SessionError> {
        let frame = self.next_frame_within(what, limit, slow_limit).await?;
        check_status(&frame)?;
        Ok(frame)
    }

    /// Waits up to `limit` for the next frame. While the request is still leaving or the answer is arriving, that time
    /// begins anew, up to `slow_limit` in all. The error for a timeout says that `what` got no answer.
    async fn next_frame_within(
        &mut self,
        what: &'static str,
        limit: Duration,
        slow_limit: Duration,
    ) -> Result<Frame, SessionError> {
        let began = Instant::now();
        let mut deadline = began + limit;
        loop {
            if let Ok(received) = timeout_at(deadline, self.next_frame()).await {
                return received;
            }
            let progress_at = match self {
                Self::Own { session, .. } => session.last_transfer(),
                Self::Borrowed { .. } => began,
            };
            let extended = (progress_at + limit).min(began + slow_limit);
            if extended <= deadline {
                return Err(SessionError::Timeout(what, limit));
            }
            deadline = extended;
        }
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
        self.next_write_answer().await?;
        Ok(())
    }
}

async fn within_silence<T>(sending: impl Future<Output = Result<T, SessionError>>) -> Result<T, SessionError> {
    timeout(timeouts::SILENCE, sending).await.unwrap_or(Err(SessionError::Timeout("a write", timeouts::SILENCE)))
}

#[cfg(test)]
mod tests {
    use overlay_protocol::codec;
    use tokio::time::sleep;

    use super::*;
    use crate::testing::{ScriptedDaemon, connection};

    const SECOND: Duration = Duration::from_secs(1);

    async fn connected() -> (RequestSession, ScriptedDaemon) {
        let (stream, mut daemon) = connection(4_096);
        let (session, ()) = tokio::join!(AnySession::establish(Box::new(stream)), daemon.answer_hello(1));
        (session.unwrap().into(), daemon)
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_while_its_batches_leave_but_not_for_ever() {
        for (pause, is_answered, seconds) in [(1, true, 20), (2, false, 30), (60, false, 5)] {
            let (mut session, mut daemon) = connected().await;
            let mut stream = session.start(TenantId(0), "a.b.c".into(), Bytes::new()).await.unwrap();
            for _ in 0..20 {
                stream.send(vec![0; 50_000].into()).await.unwrap();
            }
            let reading = async {
                let start = daemon.receive().await.unwrap();
                for _ in 0..20 {
                    sleep(pause * SECOND).await;
                    daemon.receive().await.unwrap();
                }
                daemon.end(&start).await;
                std::future::pending().await
            };
            let began = Instant::now();
            let answer = tokio::select! {
                answer = stream.next_write_answer() => answer,
                never = reading => never,
            };
            assert_eq!((answer.is_ok(), began.elapsed().as_secs()), (is_answered, seconds));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_waits_while_its_answer_arrives_but_not_for_ever() {
        for (bytes, is_answered) in [(500, true), (2_000, false)] {
            let (mut session, mut daemon) = connected().await;
            let mut stream = session.start(TenantId(0), "a.b.c".into(), Bytes::new()).await.unwrap();
            let answering = async {
                let start = daemon.receive().await.unwrap();
                let answer = codec::encoded(&Frame::response(&start, 200, true, vec![0; bytes].into())).unwrap();
                for part in answer.chunks(100) {
                    sleep(SECOND).await;
                    daemon.send_bytes(part).await;
                }
            };
            let (answer, ()) = tokio::join!(stream.next_answer("a read", timeouts::FIRST_READ, 10 * SECOND), answering);
            assert_eq!(answer.is_ok(), is_answered);
        }
    }
}
