//! Answers that come before the body of their request was read (RFC 9112, 9.6).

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
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::metered::MeteredStream;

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
    stream.handle_lingering();
    let _ = stream.shutdown().await;
    let mut discarded = vec![0; 16 * 1_024];
    while let Ok(Ok(length @ 1..)) = timeout(SILENCE, stream.read(&mut discarded)).await {
        // After a full read, more waits in the kernel.
        if length == discarded.len() {
            stream.handle_refused_upload();
        } else {
            stream.handle_drained_upload();
        }
    }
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
