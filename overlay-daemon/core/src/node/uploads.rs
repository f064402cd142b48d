//! Admits a message, and keeps track of one that a publisher sends in chunks.

use super::context::Context;
use super::events::{Arrival, SessionId};
use super::request::Request;
use super::request_kind::RequestKind;
use super::session_state::{Announcement, StreamKind, Upload};
use super::{admission, answers};
use crate::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};

pub(super) const NO_PUBLISH_STREAM: Rejection = Rejection::new(Status::BadRequest, "not a publish stream");
const TOO_LARGE: Rejection =
    Rejection::new(Status::PayloadTooLarge, "a published message is at most 1 MiB; larger objects are for put");
const TOO_SMALL: Rejection = Rejection::new(Status::BadRequest, "up to 64 KiB a message is sent whole");
const STALLED: Rejection = Rejection::new(
    Status::BadRequest,
    "the next chunk did not come within overlay.read_timeout_ms (spec.limits.timeouts.read), or that of Tor",
);

/// Begins the request of a message with this number and size.
pub(super) fn begin_message(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    number: u64,
    size: u32,
    arrival: Arrival,
) -> Result<Request, Rejection> {
    let kind = if size as usize > CHUNK_BYTES { RequestKind::ChunkedPublish } else { RequestKind::Publish };
    let request = admission::begin_request(cx, id, kind, size.into(), arrival)?;
    if let Err(rejection) = check_stream(cx, id, corr_id, number, arrival.time) {
        cx.sessions.end_request(id, request);
        return Err(rejection);
    }
    Ok(request)
}

/// Checks that the stream's token is valid, and that it is this number's turn.
fn check_stream(cx: &mut Context, id: SessionId, corr_id: u64, number: u64, time: Time) -> Result<(), Rejection> {
    match cx.sessions.stream_kind_mut(id, corr_id) {
        Some(StreamKind::Publish { validity, publisher, .. }) => {
            validity.check(time.unix_ms)?;
            publisher.next_number(number).map(drop)
        }
        _ => Err(NO_PUBLISH_STREAM),
    }
}

/// Begins and ends the request of a malformed message. The result is always an error.
pub(super) fn refuse_malformed<T>(
    cx: &mut Context,
    id: SessionId,
    rejection: Rejection,
    arrival: Arrival,
) -> Result<T, Rejection> {
    let request = admission::begin_request(cx, id, RequestKind::MalformedMessage, 0, arrival)?;
    cx.sessions.end_request(id, request);
    Err(rejection)
}

/// Decides on an upload by its announced size, before any chunk (G-6). It replaces the stream's unfinished upload.
pub(super) fn begin_upload(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    announcement: Announcement,
    arrival: Arrival,
) -> Result<(), Rejection> {
    let size = announcement.size;
    let admitted = if size as usize > MAX_MESSAGE_BYTES {
        refuse_malformed(cx, id, TOO_LARGE, arrival)
    } else if size as usize <= CHUNK_BYTES {
        refuse_malformed(cx, id, TOO_SMALL, arrival)
    } else {
        begin_message(cx, id, corr_id, announcement.number, size, arrival)
    };
    if let Some(unfinished) = replace_upload(cx, id, corr_id, Upload::Rejected { hash: announcement.hash }) {
        cx.sessions.abandon_upload(id, unfinished);
    }
    let mut request = admitted?;
    cx.sessions.take_slot(id, &mut request);
    cx.sessions.start_upload(id, size);
    let progress_at = arrival.time.now;
    let upload =
        Upload::Open { request, announcement, chunks: Vec::new(), received: 0, hasher: Box::default(), progress_at };
    replace_upload(cx, id, corr_id, upload);
    Ok(())
}

pub(super) fn replace_upload(cx: &mut Context, id: SessionId, corr_id: u64, upload: Upload) -> Option<Upload> {
    let current = cx.sessions.get_mut(id)?.upload_mut(corr_id)?;
    Some(std::mem::replace(current, upload))
}

/// A frame of a stream could not be read: the upload there lacks a chunk.
pub(super) fn reject_upload(cx: &mut Context, id: SessionId, corr_id: u64) {
    let Some(upload) = cx.sessions.get_mut(id).and_then(|state| state.upload_mut(corr_id)) else { return };
    if let Upload::Open { announcement, .. } = upload {
        let hash = announcement.hash;
        let unfinished = std::mem::replace(upload, Upload::Rejected { hash });
        cx.sessions.abandon_upload(id, unfinished);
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
