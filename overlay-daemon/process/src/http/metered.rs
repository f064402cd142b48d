//! Keeps what the kernel holds for a connection within what its account has borrowed.
//!
//! The kernel doesn't say how much of a socket's data is unsent, only whether that is next to nothing: with a low
//! `TCP_NOTSENT_LOWAT`, the socket is then writable. So everything that was written counts until the socket is seen to be
//! writable. Looking takes a system call, and is due only when the socket has used up its *allowance*. If the socket is
//! not writable then, its connection has *stalled*, and writes nothing more until the client has read.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use overlay_transport::socket::check_writable;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use super::pool::{Account, HYPER_BUFFER_BYTES, LARGE_BUFFER_SIZE, SEND_BUFFER_SIZE, SMALL_BUFFER_SIZE};
use crate::budget::{Budget, Stall};

/// The largest packet. The kernel fills its last one even above `TCP_NOTSENT_LOWAT`.
const PACKET_BYTES: usize = 64 << 10;
/// `TCP_NOTSENT_LOWAT` with a limit. A writable socket has less than half as much that is unsent.
const LOW_WATER_BYTES: usize = 1 << 10;
/// The allowances of all sockets are this fraction of the limit, which bounds what is counted although it was sent.
const ALLOWANCE_DIVISOR: u64 = 32;
/// After so much of its bodies, a connection borrows large buffers. hyper reads less of a body that waits for its turn.
const LARGE_BODY_BYTES: usize = 3 * HYPER_BUFFER_BYTES;

/// Whether the kernel knows `TCP_NOTSENT_LOWAT`. gVisor accepts the option and ignores it, but refuses to tell its value.
#[cfg(target_os = "linux")]
pub(super) fn has_low_water(listener: &TcpListener) -> bool {
    SockRef::from(listener).tcp_notsent_lowat().is_ok()
}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_low_water(_: &TcpListener) -> bool {
    false
}

/// Gives further connections a small receive buffer, also while they wait to be accepted. Afterwards it would be too late,
/// since the handshake has offered a window.
pub(super) fn limit_new_sockets(listener: &TcpListener) {
    // The kernel doubles each size, for its own bookkeeping (socket(7)).
    let _ = SockRef::from(listener).set_recv_buffer_size(SMALL_BUFFER_SIZE / 2);
}

/// A socket that counts its memory in a budget.
pub(super) struct MeteredStream {
    stream: TcpStream,
    pub(super) account: Account,
    /// False if the kernel chooses the sizes of its buffers, because the process has never had a limit.
    is_limited: bool,
    /// What was read of bodies since the client's last pause.
    body_bytes: usize,
    /// What was written since the socket was last seen to be writable.
    unsent: usize,
    stall: Option<Stall>,
    is_evicted: bool,
}

impl MeteredStream {
    /// `is_limited` says whether its listener has had [`limit_new_sockets`].
    pub(super) fn new(stream: TcpStream, account: Account, is_limited: bool) -> Self {
        // The parts of a streamed response must not wait for each other.
        let _ = stream.set_nodelay(true);
        #[cfg(target_os = "linux")]
        {
            let mark = if is_limited { LOW_WATER_BYTES } else { PACKET_BYTES };
            let _ = SockRef::from(&stream).set_tcp_notsent_lowat(u32::try_from(mark).unwrap_or(u32::MAX));
        }
        let metered = Self { stream, account, is_limited, body_bytes: 0, unsent: 0, stall: None, is_evicted: false };
        if is_limited && metered.account.pool.fills_send_buffers {
            metered.resize_buffers();
        }
        metered
    }

    pub(super) fn get_ref(&self) -> &TcpStream {
        &self.stream
    }

    /// Whether the connection has to close at once, to free its memory.
    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted
    }

    /// Makes the connection end with a reset. After an ordinary close, the kernel would keep what is unsent, and a client
    /// of HTTP/1.0 would take its response for complete.
    pub(super) fn reset(&mut self) {
        let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        self.is_evicted = true;
    }

    /// Notes that the buffers for its requests and responses have been freed.
    pub(super) fn handle_pause(&mut self) {
        self.stall = None;
        self.body_bytes = 0;
        if self.unsent > 0 && check_writable(&self.stream).is_ok() {
            self.set_unsent(0);
        }
        self.account.return_buffers();
        if self.account.return_large_buffers() {
            self.resize_buffers();
        }
    }

    /// Reads without borrowing large buffers.
    pub(super) fn poll_read_head(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.is_limited || self.account.has_large_buffers() {
            return Pin::new(&mut self.stream).poll_read(cx, into);
        }
        // hyper doubles its buffer after a read that fills it.
        Pin::new(&mut (&mut self.stream).take(HYPER_BUFFER_BYTES as u64 - 1)).poll_read(cx, into)
    }

    fn borrow_large_buffers(&mut self) {
        if self.is_limited && self.account.borrow_large_buffers() {
            self.resize_buffers();
        }
    }

    fn resize_buffers(&self) {
        let size = |small| if self.account.has_large_buffers() { LARGE_BUFFER_SIZE } else { small };
        let socket = SockRef::from(&self.stream);
        let _ = socket.set_recv_buffer_size(size(SMALL_BUFFER_SIZE) / 2);
        // Under Linux, a small send buffer would make the connection a hundred times slower.
        if self.account.pool.fills_send_buffers {
            let _ = socket.set_send_buffer_size(size(SEND_BUFFER_SIZE) / 2);
        }
    }

    fn budget(&self) -> &Budget {
        &self.account.pool.budget
    }

    fn set_unsent(&mut self, bytes: usize) {
        self.unsent = bytes;
        self.account.set_unsent(bytes.min(PACKET_BYTES + LOW_WATER_BYTES));
    }

    /// How much the socket may write before it has to look whether the kernel has sent it. None without a limit.
    fn allowance(&self) -> Option<usize> {
        let total = usize::try_from(self.budget().limit()? / ALLOWANCE_DIVISOR).unwrap_or(usize::MAX);
        Some((total / self.account.pool.sockets().max(1)).clamp(LOW_WATER_BYTES, PACKET_BYTES))
    }

    /// Waits until less than the `allowance` may be unsent.
    fn poll_allowance(&mut self, cx: &mut Context<'_>, allowance: usize) -> Poll<io::Result<()>> {
        self.budget().evict_excess();
        self.check_eviction(cx)?;
        while self.unsent >= allowance || self.stall.is_some() {
            if self.stream.poll_write_ready(cx)?.is_pending() {
                return self.poll_stalled(cx);
            }
            // If this fails, tokio forgets that the socket was writable, and waits for the next event.
            if self.stream.try_io(Interest::WRITABLE, || check_writable(&self.stream)).is_ok() {
                self.stall = None;
                self.set_unsent(0);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for the client, unless the connection is evicted.
    fn poll_stalled<T>(&mut self, cx: &Context<'_>) -> Poll<io::Result<T>> {
        if self.account.pool.fills_send_buffers {
            self.borrow_large_buffers();
        }
        self.stall.get_or_insert_with(|| self.account.pool.budget.begin_stall());
        self.check_eviction(cx)?;
        Poll::Pending
    }

    fn check_eviction(&mut self, cx: &Context<'_>) -> io::Result<()> {
        if self.stall.as_ref().is_some_and(|stall| stall.is_evicted(cx.waker())) {
            self.reset();
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }
}

/// The first `max_bytes` of `parts`.
fn truncate<'a>(parts: &'a [IoSlice<'_>], max_bytes: usize) -> Vec<IoSlice<'a>> {
    let mut truncated = Vec::with_capacity(parts.len());
    let mut rest = max_bytes;
    for part in parts {
        let length = part.len().min(rest);
        truncated.push(IoSlice::new(&part[..length]));
        rest -= length;
    }
    truncated
}

impl AsyncRead for MeteredStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = into.remaining();
        ready!(self.poll_read_head(cx, into))?;
        self.body_bytes = self.body_bytes.saturating_add(room - into.remaining());
        if self.body_bytes >= LARGE_BODY_BYTES && into.remaining() < room {
            self.borrow_large_buffers();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.account.return_spares();
        let Some(allowance) = self.allowance() else {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        };
        ready!(self.poll_allowance(cx, allowance))?;
        let written = if self.budget().is_congested() {
            Pin::new(&mut self.stream).poll_write_vectored(cx, &truncate(parts, allowance))?
        } else {
            Pin::new(&mut self.stream).poll_write_vectored(cx, parts)?
        };
        let Poll::Ready(written) = written else { return self.poll_stalled(cx) };
        let unsent = self.unsent + written;
        self.set_unsent(unsent);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Waits for the kernel, so that a large write is counted no longer than it is held.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.allowance() {
            Some(allowance) => self.poll_allowance(cx, allowance),
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
