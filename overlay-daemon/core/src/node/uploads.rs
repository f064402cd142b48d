//! Admits a message, and keeps track of one that a publisher sends in chunks.

use super::context::Context;
use super::events::SessionId;
use super::session_state::{Announcement, StreamKind, Upload};
use super::{admission, answers};
use crate::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};

const TOO_LARGE: Rejection =
    Rejection::new(Status::PayloadTooLarge, "a published message is at most 1 MiB; larger objects are for put");
const STALLED: Rejection = Rejection::new(
    Status::BadRequest,
    "the next chunk did not come within overlay.read_timeout_ms (spec.limits.timeouts.read), or that of Tor",
);

pub(super) fn admit_message(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    number: u64,
    size: u64,
    time: Time,
) -> Result<(), Rejection> {
    admission::admit_request(cx, id, size, time)?;
    admission::admit_write(cx, size)?;
    match cx.sessions.stream_kind_mut(id, corr_id) {
        Some(StreamKind::Publish { validity, publisher, .. }) => {
            validity.check(time.unix_ms)?;
            publisher.next_number(number).map(drop)
        }
        _ => Err(Rejection::new(Status::BadRequest, "not a publish stream")),
    }
}

pub(super) fn begin_upload(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    announcement: Announcement,
    time: Time,
) -> Result<(), Rejection> {
    let size = announcement.size;
    let hash = announcement.hash;
    let admitted = admit_upload(cx, id, corr_id, &announcement, time);
    let upload = match admitted {
        Ok(()) => Upload::Open {
            announcement,
            chunks: Vec::new(),
            received: 0,
            hasher: Box::default(),
            progress_at: time.now,
        },
        Err(_) => Upload::Rejected { hash },
    };
    if let Some(Upload::Open { announcement, .. }) = replace_upload(cx, id, corr_id, upload) {
        cx.sessions.finish_upload(id, announcement.size);
    }
    admitted?;
    cx.sessions.start_upload(id, size);
    Ok(())
}

/// Decides on an upload by its announced size, before any chunk (G-6).
fn admit_upload(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    announcement: &Announcement,
    time: Time,
) -> Result<(), Rejection> {
    let size = announcement.size;
    if size as usize > MAX_MESSAGE_BYTES {
        return Err(TOO_LARGE);
    }
    if size as usize <= CHUNK_BYTES {
        return Err(Rejection::new(Status::BadRequest, "up to 64 KiB a message is sent whole"));
    }
    cx.sessions.admit_upload(id)?;
    admit_message(cx, id, corr_id, announcement.number, size.into(), time)
}

pub(super) fn replace_upload(cx: &mut Context, id: SessionId, corr_id: u64, upload: Upload) -> Option<Upload> {
    let current = cx.sessions.get_mut(id)?.upload_mut(corr_id)?;
    Some(std::mem::replace(current, upload))
}

/// A frame of a stream could not be read: the upload there lacks a chunk.
pub(super) fn reject_upload(cx: &mut Context, id: SessionId, corr_id: u64) {
    let Some(upload) = cx.sessions.get_mut(id).and_then(|state| state.upload_mut(corr_id)) else { return };
    if let Upload::Open { announcement, .. } = upload {
        let size = announcement.size;
        let hash = announcement.hash;
        *upload = Upload::Rejected { hash };
        cx.sessions.finish_upload(id, size);
    }
}

/// Rejects uploads whose next chunk doesn't come: they take memory and a request in flight.
pub(super) fn reject_stalled_uploads(cx: &mut Context, now: Millis) {
    let mut stalled = Vec::new();
    for (id, state) in cx.sessions.iter().filter(|(_, state)| state.quota.inflight() > 0) {
        let timeout_ms = cx.config.read_timeout_ms(state.transport);
        for (corr_id, stream) in state.protocol.streams() {
            if let StreamKind::Publish { upload: Upload::Open { progress_at, .. }, .. } = &stream.kind
                && now.since(*progress_at) >= timeout_ms
            {
                stalled.push((id, corr_id));
            }
        }
    }
    for (id, corr_id) in stalled {
        reject_upload(cx, id, corr_id);
        answers::reject_message(cx, id, corr_id, STALLED);
    }
}
