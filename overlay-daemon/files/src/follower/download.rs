//! Streams a value's content to a blocking thread, which writes it to the disk.
//!
//! The client is async, and the `tar` crate needs a blocking [`Read`]. A bounded channel connects the two, so a large
//! value is never in memory as a whole.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures::TryStreamExt;
use overlay_client::{Value, ValueError, Values};
use tokio::sync::mpsc;

use super::failure::Failure;
use crate::blocking::blocking;

/// The capacity of the channel. Each piece has at most 64 KiB.
const QUEUED_PIECES: usize = 16;

/// A blocking reader of a value's content. A read fails if the download ends early.
pub(super) struct Content {
    pieces: mpsc::Receiver<Bytes>,
    /// The unread rest of the last piece.
    piece: Bytes,
    /// The number of bytes that have yet to come through the channel.
    remaining_bytes: u64,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() && self.remaining_bytes > 0 {
            self.piece = self.pieces.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            self.remaining_bytes = self.remaining_bytes.saturating_sub(self.piece.len() as u64);
        }
        let count = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Downloads a value into `write`, and returns the result of `write`: the bytes of the files that it has written.
///
/// The client verifies each piece before `write` sees it. If the download fails, the channel closes early.
pub(super) async fn download(
    values: &Values,
    value: &Value,
    write: impl FnOnce(Content) -> Result<u64, Failure> + Send + 'static,
) -> Result<u64, Failure> {
    let (sender, pieces) = mpsc::channel(QUEUED_PIECES);
    let content = Content { pieces, piece: Bytes::new(), remaining_bytes: value.size() };
    let (received, written) = tokio::join!(receive(values, value, sender), blocking(move || write(content)));
    // A failed download also fails the writer, so the download's error is the cause.
    received.map_err(download_failure)?;
    written
}

/// Describes a failed download. The version itself is not at fault, so the failure is `NotReady`: the follower retries.
fn download_failure(error: ValueError) -> Failure {
    let cause = match error {
        // The content of a large value is stored as an object. Permission to read a key covers only the object that
        // the key has at the daemon which serves the download. So that daemon answers 403 for any other version.
        ValueError::Rejected(rejection) if rejection.code == 403 => {
            "a daemon has another version of the key".to_owned()
        }
        error => error.to_string(),
    };
    Failure::NotReady(format!("cannot download it: {cause}"))
}

async fn receive(values: &Values, value: &Value, sender: mpsc::Sender<Bytes>) -> Result<(), ValueError> {
    let mut pieces = values.content(value).await?;
    while let Some(piece) = pieces.try_next().await? {
        if sender.send(piece).await.is_err() {
            break; // The writer has ended, and its result has the reason.
        }
    }
    Ok(())
}
