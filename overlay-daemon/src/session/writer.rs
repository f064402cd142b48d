//! The writer task of a session, and the only one that writes to its socket (I-2).

use std::pin::pin;
use std::task::Poll;

use bytes::{Buf, Bytes, BytesMut};
use overlay_core::daemon::SessionId;
use overlay_protocol::codec::{self, FrameError};
use overlay_protocol::frame::Frame;
use overlay_protocol::limits::WRITE_BYTES;
use overlay_protocol::status::Reason;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::context::SessionContext;
use super::gathering::{Gathering, PAUSE};
use super::task_end::{CONNECTION_LOST, INVALID_FRAME, TaskEnd, WRITE_TIMEOUT};
use crate::hub::Batch;

/// Payloads of at least this size are written from where they are, however many sessions share them.
/// Smaller ones are copied behind the other frames, which is faster than a separate write.
const MIN_SHARED_BYTES: usize = 8 * 1024;

/// Sends batches until the hub drops the sender of the next one, and then closes the connection. A client
/// must read [`WRITE_BYTES`], or the rest of the batch, within each write timeout (S1).
pub(super) async fn send_batches<W: AsyncWrite + Unpin>(
    id: SessionId,
    mut write: W,
    mut next: oneshot::Receiver<Batch>,
    context: SessionContext,
) -> TaskEnd {
    let mut gathering = Gathering::default();
    while let Ok(batch) = next.await {
        let lane_depth = context.config.get().lane_depth_frames;
        let pauses = gathering.handle_batch(&batch, lane_depth, Instant::now());
        if let Err(end) = send(batch, &mut write, &context).await {
            return end;
        }
        if pauses {
            sleep(PAUSE).await;
        }
        gathering.handle_ready(Instant::now());
        let (sender, batch) = oneshot::channel();
        next = batch;
        if context.idle_writers.send((id, sender)).await.is_err() {
            break;
        }
    }
    match timeout(context.config.get().write_timeout, write.shutdown()).await {
        Ok(Ok(())) => TaskEnd::ClosedByHub,
        Ok(Err(_)) | Err(_) => TaskEnd::Failed(CONNECTION_LOST),
    }
}

async fn send<W: AsyncWrite + Unpin>(batch: Batch, write: &mut W, context: &SessionContext) -> Result<(), TaskEnd> {
    let mut buffer = BytesMut::new(); // for the whole batch; an idle writer has none
    let mut frames = batch.into_iter();
    while !frames.as_slice().is_empty() {
        let payload = encode_write(&mut frames, &mut buffer).map_err(|_| TaskEnd::Failed(INVALID_FRAME))?;
        let mut bytes = Buf::chain(buffer.as_ref(), payload);
        let mut written = pin!(async {
            write.write_all_buf(&mut bytes).await?;
            write.flush().await
        });
        // Most writes don't wait, and need no timer.
        let result = match futures::poll!(&mut written) {
            Poll::Ready(result) => Ok(result),
            Poll::Pending => timeout(context.config.get().write_timeout, written).await,
        };
        match result {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(TaskEnd::WriteFailed),
            Err(_) => {
                context.metrics.rejected(Reason::Timeout).inc();
                return Err(TaskEnd::Failed(WRITE_TIMEOUT));
            }
        }
    }
    Ok(())
}

/// Encodes the frames of one write into `out`: at most [`WRITE_BYTES`], or a single larger frame. If the
/// last payload is large, it is returned instead of copied.
fn encode_write(frames: &mut std::vec::IntoIter<Frame>, out: &mut BytesMut) -> Result<Bytes, FrameError> {
    let mut count = 0;
    let mut bytes = 0;
    for frame in frames.as_slice() {
        if count > 0 && bytes + frame.wire_len() > WRITE_BYTES {
            break;
        }
        count += 1;
        bytes += frame.wire_len();
        if frame.payload.len() >= MIN_SHARED_BYTES {
            bytes -= frame.payload.len();
            break;
        }
    }
    out.clear();
    out.reserve(bytes);
    for frame in frames.take(count) {
        out.extend_from_slice(&codec::header(&frame)?);
        out.extend_from_slice(&frame.cap);
        if frame.payload.len() >= MIN_SHARED_BYTES {
            return Ok(frame.payload);
        }
        out.extend_from_slice(&frame.payload);
    }
    Ok(Bytes::new())
}

#[cfg(test)]
mod tests {
    use overlay_protocol::frame::{AppProto, Flags};
    use overlay_protocol::identity::TenantId;

    use super::*;

    #[test]
    fn only_large_payloads_are_shared_and_the_bytes_stay_the_same() {
        const SMALL: usize = MIN_SHARED_BYTES - 1;
        const LARGE: usize = MIN_SHARED_BYTES;
        let frame = |payload: Bytes| Frame::new(Flags::RESP, AppProto::OBJECTS, TenantId(0), 3, payload);
        let mut expected = BytesMut::new();
        let mut batch = Vec::new();
        for len in [9, SMALL, LARGE, SMALL, LARGE, 0] {
            let response = frame(vec![2; len].into());
            codec::encode(&response, &mut expected).unwrap();
            batch.push(response);
        }
        let start = Frame { flags: Flags::REQ | Flags::START, cap: "token".into(), ..frame("{}".into()) };
        codec::encode(&start, &mut expected).unwrap();
        batch.push(start);

        let mut frames = batch.into_iter();
        let mut buffer = BytesMut::new();
        let mut written = Vec::new();
        let mut shared_lens = Vec::new();
        while !frames.as_slice().is_empty() {
            let shared = encode_write(&mut frames, &mut buffer).unwrap();
            written.extend_from_slice(&buffer);
            written.extend_from_slice(&shared);
            shared_lens.push(shared.len());
        }
        assert!(written == expected);
        assert_eq!(shared_lens, [LARGE, LARGE, 0]);
    }
}
