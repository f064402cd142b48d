//! Lets a write use the session of a mirror. With that, one session is enough for a watch and for rare writes.
//!
//! The mirror's task stays the only one that reads and writes the connection. It passes the frames of one write at a time.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, TenantId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::connection::session::{AnySession, StreamId};
use crate::error::SessionError;

/// The capacity of both channels of a write. If that for commands is full, the write waits. If that for answers is
/// full, the write is abandoned.
const QUEUED_FRAMES: usize = 8;

/// What a write asks of the mirror's task.
pub(super) enum Command {
    Start { tenant: TenantId, token: Bytes, request: Bytes, answers: mpsc::Sender<Frame> },
    Send(Flags, Bytes),
}

/// The session of a mirror, as the pool has it.
#[derive(Clone)]
pub(super) struct SharedSession {
    pub(super) daemon: Option<Incarnation>,
    commands: mpsc::Sender<Command>,
    /// It has one permit.
    turn: Arc<Semaphore>,
}

impl SharedSession {
    pub(super) fn has_ended(&self) -> bool {
        self.commands.is_closed()
    }

    /// None if another write uses the session.
    pub(super) fn try_borrow(&self) -> Option<BorrowedSession> {
        let permit = Arc::clone(&self.turn).try_acquire_owned().ok()?;
        Some(BorrowedSession { session: self.clone(), _permit: permit })
    }
}

/// The right to one stream in the session of a mirror.
pub(super) struct BorrowedSession {
    pub(super) session: SharedSession,
    _permit: OwnedSemaphorePermit,
}

impl BorrowedSession {
    /// Opens the stream, and returns its frames. They end with the session.
    pub(super) async fn start(
        &self,
        tenant: TenantId,
        token: Bytes,
        request: Bytes,
    ) -> Result<mpsc::Receiver<Frame>, SessionError> {
        let (answers, received) = mpsc::channel(QUEUED_FRAMES);
        self.command(Command::Start { tenant, token, request, answers }).await?;
        Ok(received)
    }

    pub(super) async fn send(&self, flags: Flags, payload: Bytes) -> Result<(), SessionError> {
        self.command(Command::Send(flags, payload)).await
    }

    async fn command(&self, command: Command) -> Result<(), SessionError> {
        self.session.commands.send(command).await.map_err(|_| SessionError::Closed)
    }
}

/// The stream of a write that the daemon has not ended.
struct OpenWrite {
    stream: StreamId,
    answers: mpsc::Sender<Frame>,
}

/// The mirror's side. Dropping it ends the write that is under way.
pub(super) struct WriteRelay {
    shared: SharedSession,
    commands: mpsc::Receiver<Command>,
    write: Option<OpenWrite>,
}

impl WriteRelay {
    pub(super) fn new(session: &AnySession) -> Self {
        let (sender, commands) = mpsc::channel(QUEUED_FRAMES);
        let turn = Arc::new(Semaphore::new(1));
        let shared = SharedSession { daemon: session.daemon(), commands: sender, turn };
        Self { shared, commands, write: None }
    }

    pub(super) fn shared_session(&self) -> SharedSession {
        self.shared.clone()
    }

    /// Cancel safe.
    pub(super) async fn next_command(&mut self) -> Option<Command> {
        self.commands.recv().await
    }

    pub(super) fn handle_command(&mut self, command: Command, session: &mut AnySession) -> Result<(), SessionError> {
        match (command, &self.write) {
            (Command::Start { tenant, token, request, answers }, _) => {
                self.abandon_write(session)?;
                let stream = session.start_encoded(AppProto::VALUES, tenant, &token, request)?;
                self.write = Some(OpenWrite { stream, answers });
                Ok(())
            }
            (Command::Send(flags, payload), Some(write)) => session.send(write.stream, flags, payload),
            (Command::Send(..), None) => Ok(()),
        }
    }

    /// Passes an answer to its write. Late answers to earlier writes are dropped.
    pub(super) fn handle_answer(&mut self, frame: Frame, session: &mut AnySession) -> Result<(), SessionError> {
        let Some(write) = self.write.as_ref().filter(|write| write.stream.number() == frame.corr_id) else {
            return Ok(());
        };
        write.stream.check(&frame)?;
        let is_last = frame.flags.has(Flags::END);
        let is_taken = write.answers.try_send(frame).is_ok();
        if is_last {
            self.write = None;
        }
        if is_taken { Ok(()) } else { self.abandon_write(session) }
    }

    /// Ends the stream of a write that has given up.
    fn abandon_write(&mut self, session: &mut AnySession) -> Result<(), SessionError> {
        let Some(write) = self.write.take() else { return Ok(()) };
        session.send(write.stream, Flags::REQ | Flags::END, Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::connection;

    async fn start(relay: &mut WriteRelay, session: &mut AnySession) -> mpsc::Receiver<Frame> {
        let borrowed = relay.shared_session().try_borrow().unwrap();
        assert!(relay.shared_session().try_borrow().is_none());
        let answers = borrowed.start(TenantId(0), "a.b.c".into(), Bytes::new()).await.unwrap();
        let command = relay.next_command().await.unwrap();
        relay.handle_command(command, session).unwrap();
        answers
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_gives_up_is_ended_and_its_answer_reaches_no_other() {
        let (stream, mut daemon) = connection(4_096);
        let (session, ()) = tokio::join!(AnySession::establish(Box::new(stream)), daemon.answer_hello(1));
        let mut session = session.unwrap();
        let mut relay = WriteRelay::new(&session);
        drop(start(&mut relay, &mut session).await);
        let mut answers = start(&mut relay, &mut session).await;

        let answering = async {
            let first = daemon.receive().await.unwrap();
            let end = daemon.receive().await.unwrap();
            assert_eq!((end.corr_id, end.flags), (first.corr_id, Flags::REQ | Flags::END));
            let second = daemon.receive().await.unwrap();
            daemon.end(&first).await;
            daemon.ok(&second, "second").await;
        };
        let relaying = async {
            for _ in 0..2 {
                let frame = session.next().await.unwrap();
                relay.handle_answer(frame, &mut session).unwrap();
            }
        };
        tokio::join!(answering, relaying);
        assert_eq!(answers.try_recv().unwrap().payload, "second");

        let shared = relay.shared_session();
        drop(relay);
        assert!(answers.recv().await.is_none() && shared.has_ended());
    }
}
