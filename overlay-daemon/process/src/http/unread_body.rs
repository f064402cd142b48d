//! Answers that come before the body of their request was read (RFC 9112, 9.6).

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::CONNECTION;
use axum::response::Response;
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::metered::MeteredStream;
use super::pool::LARGE_BUFFER_SIZE;

/// A client that sends nothing for this long has sent everything.
const SILENCE: Duration = Duration::from_secs(5);

/// Whether the body of a request was read to its end.
pub(super) struct Reading(Arc<AtomicBool>);

pub(super) fn watch(request: Request<Incoming>) -> (Request<WatchedBody>, Reading) {
    let is_read = Arc::new(AtomicBool::new(request.body().is_end_stream()));
    (request.map(|body| WatchedBody { body, is_read: Arc::clone(&is_read) }), Reading(is_read))
}

impl Reading {
    /// Adds `Connection: close` to an answer that comes too early. hyper may close the connection after it, and doesn't say so.
    pub(super) fn announce_close(self, response: &mut Response) {
        if !self.0.load(Ordering::Relaxed) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

/// Discards what the client still sends. Closing a socket with unread bytes resets the connection, and the client would
/// see that instead of its answer.
pub(super) async fn linger(stream: &mut MeteredStream) {
    let _ = stream.shutdown().await;
    while let Ok(Ok(1..)) = timeout(SILENCE, poll_fn(|cx| poll_discard(stream, cx))).await {
        // Hundreds of refused uploads must not delay the answers to others.
        yield_now().await;
    }
}

/// The buffer is on the stack, and so no part of the connection's task.
fn poll_discard(stream: &mut MeteredStream, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
    let mut buffer = [MaybeUninit::uninit(); LARGE_BUFFER_SIZE / 2];
    let mut discarded = ReadBuf::uninit(&mut buffer);
    Pin::new(stream).poll_read(cx, &mut discarded).map_ok(|()| discarded.filled().len())
}

/// A body that notes when it was read to its end.
pub(super) struct WatchedBody {
    body: Incoming,
    is_read: Arc<AtomicBool>,
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.is_read.store(frame.is_none(), Ordering::Relaxed);
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
