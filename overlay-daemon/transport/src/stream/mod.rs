//! The byte stream of a session, over TCP or QUIC.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use overlay_protocol::quic_window::Borrower;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

mod windows;
mod quic;
mod receive_queue;
mod tcp;

pub use quic::QuicStream;
pub use receive_queue::ReceiveQueue;
pub(crate) use tcp::Remote;
pub use tcp::TcpTlsStream;
pub use windows::WindowMemory;

/// An authenticated byte stream.
#[derive(Debug)]
pub enum Stream {
    /// TLS over TCP.
    Tls(Box<TcpTlsStream>),
    /// The only stream of a QUIC connection.
    Quic(QuicStream),
}

impl Stream {
    /// Lets QUIC's windows grow only from `memory`. Call it before the first read or write.
    pub fn borrow_from(&mut self, memory: &WindowMemory, borrower: Borrower) {
        if let Self::Quic(stream) = self {
            stream.borrow_from(memory, borrower);
        }
    }

    /// What waits in the kernel, if the other side is a client over TCP. QUIC's windows bound what it holds.
    #[must_use]
    pub fn receive_queue(&self) -> Option<Arc<ReceiveQueue>> {
        match self {
            Self::Tls(stream) => stream.receive_queue(),
            Self::Quic(_) => None,
        }
    }

    /// Lets the kernel hold at most `bytes` that are not read yet, which limits the speed of a long link. QUIC's windows
    /// bound what it holds.
    pub fn limit_receive_buffer(&self, bytes: usize) {
        if let Self::Tls(stream) = self {
            stream.limit_receive_buffer(bytes);
        }
    }

    /// Registers a TCP socket with the calling task's runtime. Otherwise the runtime that accepted it
    /// would go on waking its tasks. QUIC sockets belong to their endpoint and stay where they are.
    ///
    /// # Errors
    /// The system cannot duplicate or register the socket.
    pub fn move_to_current_runtime(&mut self) -> io::Result<()> {
        match self {
            Self::Tls(stream) => stream.move_to_current_runtime(),
            Self::Quic(_) => Ok(()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Quic(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Quic(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Quic(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tls(stream) => stream.is_write_vectored(),
            Self::Quic(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Self::Quic(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Quic(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
