//! Ends an upload whose content is not the JSON that its type promises.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::content_type::is_json;
use super::json_check::{InvalidJson, JsonCheck};

/// Passes content on. If that should be JSON and is not, a read fails, at the latest in place of the end.
pub(crate) struct CheckedReader<R> {
    source: R,
    check: Option<JsonCheck>,
    fault: Option<InvalidJson>,
}

impl<R> CheckedReader<R> {
    pub(crate) fn new(source: R, content_type: &str) -> Self {
        Self { source, check: is_json(content_type).then(JsonCheck::default), fault: None }
    }

    /// Why a read has failed, unless the source itself has.
    pub(crate) fn fault(&self) -> Option<InvalidJson> {
        self.fault
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for CheckedReader<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        ready!(Pin::new(&mut self.source).poll_read(cx, buffer))?;
        let Some(check) = &mut self.check else { return Poll::Ready(Ok(())) };
        let piece = &buffer.filled()[filled..];
        let checked = if piece.is_empty() { check.finish() } else { check.push(piece) };
        let Err(fault) = checked else { return Poll::Ready(Ok(())) };
        self.fault = Some(fault);
        buffer.set_filled(filled);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, fault)))
    }
}
