//! Gives a reason to the answers that hyper writes itself, when it can't read the head of a request. hyper has no hook
//! for them, so they are held back at the socket.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Bytes;
use axum::http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::metered::MeteredStream;

/// A connection that holds back a last answer with an error status and no body. Only its owner shuts it down.
pub(super) struct Socket<'a> {
    stream: &'a mut MeteredStream,
    /// What has been read from `stream` before, and is read again first.
    unread: Bytes,
    held: Option<StatusCode>,
}

impl<'a> Socket<'a> {
    pub(super) fn new(stream: &'a mut MeteredStream, unread: Bytes) -> Self {
        Self { stream, unread, held: None }
    }

    /// Sends the answer that was held back, if any, with problem details (RFC 9457).
    pub(super) async fn explain(self, detail: &str) {
        let Some(status) = self.held else { return };
        let title = status.canonical_reason();
        let body = serde_json::json!({ "status": status.as_u16(), "title": title, "detail": detail }).to_string();
        let headers = "connection: close\r\ncontent-type: application/problem+json";
        let answer = format!("HTTP/1.1 {status}\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let _ = self.stream.write_all(answer.as_bytes()).await;
    }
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
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, into);
        }
        let length = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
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
