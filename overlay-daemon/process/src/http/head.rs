//! Stands between hyper and a connection while hyper reads the head of a request, for which it has no hooks.
//!
//! A long head borrows its memory here. And the answers that hyper writes itself, when it can't read a head, are held back
//! until they have a reason.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use axum::http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::metered::MeteredStream;

/// How far hyper has come since the client's last pause.
#[derive(Default)]
pub(super) struct Progress {
    /// The heads that it has read.
    pub(super) requests: AtomicUsize,
    /// Whether a route has a request, and may read its body.
    pub(super) is_answering: AtomicBool,
}

/// A connection that holds back a last answer with an error status and no body. Only its owner shuts it down.
pub(super) struct Socket<'a> {
    stream: &'a mut MeteredStream,
    progress: &'a Progress,
    /// What has been read from `stream` before, and is read again first.
    unread: Bytes,
    /// The requests before the head that is being read, and the bytes of that head.
    requests: usize,
    head_bytes: usize,
    held: Option<StatusCode>,
}

impl<'a> Socket<'a> {
    pub(super) fn new(stream: &'a mut MeteredStream, unread: Bytes, progress: &'a Progress) -> Self {
        Self { stream, progress, head_bytes: unread.len(), unread, requests: 0, held: None }
    }

    /// The status of the last answer, which is not sent yet. It is 503 if there is no memory for the head.
    pub(super) fn held(&self) -> Option<StatusCode> {
        self.held
    }

    fn poll_read_head(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // With spare buffers, each request waits for its turn. hyper's timer takes this for a pause.
        if self.requests > 0 && self.stream.account.has_spare_buffers() {
            return Poll::Pending;
        }
        if self.head_bytes > 0 {
            self.stream.account.handle_partial_head();
        }
        let room = into.remaining();
        ready!(self.stream.poll_read_head(cx, into))?;
        self.head_bytes += room - into.remaining();
        // Any read may complete the head, and hyper would then not ask again.
        if !self.stream.account.borrow_head(self.head_bytes) {
            self.held = Some(StatusCode::SERVICE_UNAVAILABLE);
            return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
        }
        // A request that fits the budget may wait for long without another read, and must not keep a spare meanwhile.
        self.stream.account.return_spares();
        Poll::Ready(Ok(()))
    }
}

/// Sends the last answer of a connection, with problem details (RFC 9457).
pub(super) async fn refuse(stream: &mut MeteredStream, status: StatusCode, detail: &str) {
    let title = status.canonical_reason();
    let body = serde_json::json!({ "status": status.as_u16(), "title": title, "detail": detail }).to_string();
    let retry = if status == StatusCode::SERVICE_UNAVAILABLE { "retry-after: 1\r\n" } else { "" };
    let headers = format!("{retry}connection: close\r\ncontent-type: application/problem+json");
    let answer = format!("HTTP/1.1 {status}\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let _ = stream.write_all(answer.as_bytes()).await;
}

/// The status, if `written` is a whole answer of hyper's own.
fn bare_status(written: &[u8]) -> Option<StatusCode> {
    let head = str::from_utf8(written.strip_prefix(b"HTTP/1.1 ")?.strip_suffix(b"\r\n\r\n")?).ok()?;
    let status = head.get(..3).filter(|code| matches!(*code, "400" | "414" | "431"))?;
    let headers = head.lines().skip(1).filter(|line| !line.starts_with("date: "));
    if headers.eq(["connection: close", "content-length: 0"]) { status.parse().ok() } else { None }
}

impl AsyncRead for Socket<'_> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let length = self.unread.len().min(into.remaining());
            into.put_slice(&self.unread.split_to(length));
            return Poll::Ready(Ok(()));
        }
        let requests = self.progress.requests.load(Ordering::Relaxed);
        if requests != self.requests {
            self.requests = requests;
            self.head_bytes = 0;
            self.stream.account.handle_request();
        }
        if self.progress.is_answering.load(Ordering::Relaxed) {
            Pin::new(&mut self.stream).poll_read(cx, into)
        } else {
            self.poll_read_head(cx, into)
        }
    }
}

impl AsyncWrite for Socket<'_> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [written] = parts
            && let Some(status) = bare_status(written)
        {
            self.held = Some(status);
            return Poll::Ready(Ok(written.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay_shared_state::ByteCounter;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::budget::Budget;
    use crate::http::pool::{HYPER_BUFFER_BYTES, Pool};

    async fn connect() -> (Arc<Pool>, MeteredStream, TcpStream) {
        let pool = Pool::new(Arc::new(Budget::fixed(ByteCounter::default(), 4 << 20, ())), false);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let stream = MeteredStream::new(stream, pool.open_account().unwrap(), true);
        (pool, stream, client)
    }

    /// hyper reads nothing more while a route leaves the body waiting.
    #[tokio::test]
    async fn a_request_that_fits_has_returned_its_spare_when_its_head_is_read() {
        let (pool, mut stream, mut client) = connect().await;
        let others = pool.budget.count(8 << 20);
        stream.account.borrow_buffers().await;
        assert!(stream.account.has_spare_buffers());
        drop(others);

        client.write_all(b"G").await.unwrap();
        Socket::new(&mut stream, Bytes::new(), &Progress::default()).read_u8().await.unwrap();
        assert!(!stream.account.has_spare_buffers());
    }

    #[tokio::test]
    async fn a_head_in_parts_counts_the_doubled_buffer() {
        let (pool, mut stream, mut client) = connect().await;
        stream.account.borrow_buffers().await;
        let before = pool.budget.counter().total();

        let progress = Progress::default();
        let mut socket = Socket::new(&mut stream, Bytes::new(), &progress);
        for growth in [0, HYPER_BUFFER_BYTES as u64] {
            client.write_all(b"G").await.unwrap();
            socket.read_u8().await.unwrap();
            assert_eq!(pool.budget.counter().total(), before + growth);
        }
    }
}
