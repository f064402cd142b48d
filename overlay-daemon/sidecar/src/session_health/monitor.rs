//! Observes sessions as they pass. Followers serve no metrics themselves, and tell their sidecar nothing.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use overlay_protocol::counts::Cause;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::health::{Health, SessionId, UPDATE_HEAD_BYTES};
use super::scanner::Scanner;

/// The longest token, and the largest payload of a START.
const START_BYTES: usize = 2_048 + 16_384;

/// A handle to the health of all sessions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Monitor(Arc<Mutex<Health>>);

impl Monitor {
    /// Wraps a new connection to a daemon.
    pub(crate) fn observe<S>(&self, connection: S) -> Observed<S> {
        Observed {
            connection,
            monitor: self.clone(),
            id: self.lock().handle_open(),
            from_client: Scanner::new(START_BYTES),
            from_daemon: Scanner::new(UPDATE_HEAD_BYTES),
        }
    }

    /// A client got no session.
    pub(crate) fn handle_failure(&self) {
        self.lock().handle_failure(Instant::now());
    }

    pub(crate) fn open(&self) -> usize {
        self.lock().open()
    }

    /// The number of sessions that are not current, for each cause.
    pub(crate) fn not_current(&self) -> [(Cause, usize); Cause::ALL.len()] {
        let health = self.lock();
        let now = Instant::now();
        Cause::ALL.map(|cause| (cause, health.not_current(cause, now)))
    }

    fn lock(&self) -> MutexGuard<'_, Health> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection to a daemon. All bytes pass unchanged, even those that are no frames: the receiver rejects them.
pub(crate) struct Observed<S> {
    connection: S,
    monitor: Monitor,
    id: SessionId,
    from_client: Scanner,
    from_daemon: Scanner,
}

impl<S> Observed<S> {
    /// The first side that closes ends the session. A silent daemon or an idle client may keep its side open for long.
    fn handle_close(&self) {
        self.monitor.lock().handle_close(self.id, Instant::now());
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.connection).poll_read(cx, buffer))?;
        let mut received = &buffer.filled()[filled_before..];
        if received.is_empty() && buffer.remaining() > 0 {
            self.handle_close();
        }
        let now = Instant::now();
        while let Ok(Some(frame)) = self.from_daemon.next(&mut received) {
            self.monitor.lock().handle_daemon_frame(self.id, &frame, now);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.connection).poll_write(cx, bytes))?;
        let mut sent = &bytes[..written];
        let now = Instant::now();
        while let Ok(Some(frame)) = self.from_client.next(&mut sent) {
            self.monitor.lock().handle_client_frame(self.id, &frame, now);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.handle_close();
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

impl<S> Drop for Observed<S> {
    fn drop(&mut self) {
        self.handle_close();
    }
}
