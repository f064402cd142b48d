//! The bidirectional stream of a QUIC connection as one byte stream.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use overlay_protocol::quic_window::Borrower;
use quinn::{RecvStream, SendStream, StoppedError, VarInt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::windows::{WindowMemory, Windows};

/// The only stream of a QUIC connection. Dropping it closes the connection.
pub struct QuicStream {
    send: SendStream,
    recv: RecvStream,
    windows: Box<Windows>,
    /// Set by the first shutdown. Resolves when the other side has acknowledged all data.
    acknowledged: Option<Acknowledged>,
}

type Acknowledged = Pin<Box<dyn Future<Output = Result<Option<VarInt>, StoppedError>> + Send + Sync>>;

impl QuicStream {
    pub(crate) fn new(connection: &quinn::Connection, (send, recv): (SendStream, RecvStream)) -> Self {
        Self { send, recv, windows: Box::new(Windows::new(connection.clone())), acknowledged: None }
    }

    pub(super) fn borrow_from(&mut self, memory: &WindowMemory, borrower: Borrower) {
        self.windows.borrow_from(memory, borrower);
    }
}

impl fmt::Debug for QuicStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicStream").field("id", &self.send.id()).finish_non_exhaustive()
    }
}

impl AsyncRead for QuicStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buf.filled().len();
        ready!(Pin::new(&mut this.recv).poll_read(cx, buf))?;
        this.windows.handle_read(buf.filled().len() - filled_before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for QuicStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = AsyncWrite::poll_write(Pin::new(&mut this.send), cx, buf);
        match written {
            Poll::Pending => this.windows.handle_blocked(),
            Poll::Ready(Ok(_)) => this.windows.handle_written(),
            Poll::Ready(Err(_)) => {}
        }
        written
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.get_mut().send), cx)
    }

    /// Completes when all data is acknowledged. Closing the connection before that would discard data
    /// that is still on its way.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let send = &mut this.send;
        let acknowledged = this.acknowledged.get_or_insert_with(|| {
            let _already_finished = send.finish();
            Box::pin(send.stopped())
        });
        let result = ready!(acknowledged.as_mut().poll(cx));
        Poll::Ready(result.map(drop).map_err(io::Error::other))
    }
}
