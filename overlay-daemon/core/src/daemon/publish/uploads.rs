//! Admits published messages, and begins and aborts uploads.
//!
//! An upload is admitted by its announced size, and that memory is reserved at once. If it is rejected, its chunks may
//! be on their way already. The stream then remembers the message's hash and drops those chunks, so that the client
//! gets only one answer.
//!
//! `publishing.rs` decodes the records, calls this file, collects the chunks and publishes the message. A stream has
//! at most one upload at a time.

use overlay_protocol::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::time::{Millis, Time};

use super::answers;
use crate::admission::request_kind::{RequestKind, Sequence};
use crate::daemon::limits::admission;
use crate::daemon::model::events::{Arrival, SessionId};
use crate::daemon::model::request::{NO_PAYLOAD, Request};
use crate::daemon::state::context::Context;
use crate::daemon::state::publisher::Publisher;
use crate::daemon::state::session_state::{Announcement, OpenUpload, StreamKind, Upload};

pub(super) const NO_PUBLISH_STREAM: Rejection = Rejection::new(Status::BadRequest, "not a publish stream");
const TOO_LARGE: Rejection =
    Rejection::new(Status::PayloadTooLarge, "a published message is at most 1 MiB; larger objects are for put");
const TOO_SMALL: Rejection = Rejection::new(Status::BadRequest, "up to 64 KiB a message is sent whole");
const STALLED: Rejection = Rejection::new(
    Status::BadRequest,
    "the next chunk did not come within overlay.read_timeout_ms (spec.limits.timeouts.read), or that of Tor",
);

/// Admits a message, and begins its request. `number` is the message's position in its publisher's sequence.
///
/// This serves both whole messages and uploads. An upload is a kind of its own, with a stricter limit on requests in
/// flight.
pub(super) fn begin_message(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    number: u64,
    size: u32,
    arrival: Arrival,
) -> Result<Request, Rejection> {
    let sequence = match cx.sessions.stream_kind_mut(id, corr_id) {
        Some(StreamKind::Publish { publisher, .. }) => publisher.handle_offered(),
        _ => Sequence::Later,
    };
    let kind = if size as usize > CHUNK_BYTES {
        RequestKind::ChunkedPublish(sequence)
    } else {
        RequestKind::Publish(sequence)
    };
    let request = admission::begin_request(cx, id, kind, size.into(), arrival)?;
    if let Err(rejection) = check_stream(cx, id, corr_id, number, arrival.time) {
        cx.sessions.end_request(id, request);
        return Err(rejection);
    }
    Ok(request)
}

/// The publisher of a stream. None if there is no such publish stream.
pub(in crate::daemon) fn publisher(cx: &Context, id: SessionId, corr_id: u64) -> Option<&Publisher> {
    match &cx.sessions.stream(id, corr_id)?.kind {
        StreamKind::Publish { publisher, .. } => Some(publisher),
        _ => None,
    }
}

/// Checks that the stream's token is valid, and that `number` is the next in the publisher's sequence.
///
/// 0 stands for the next number. The sequence does not advance here, but only when the message is published.
fn check_stream(cx: &mut Context, id: SessionId, corr_id: u64, number: u64, time: Time) -> Result<(), Rejection> {
    match cx.sessions.stream_kind_mut(id, corr_id) {
        Some(StreamKind::Publish { validity, publisher, .. }) => {
            validity.check(time.unix_ms)?;
            publisher.next_number(number).map(drop)
        }
        _ => Err(NO_PUBLISH_STREAM),
    }
}

/// Begins and ends the request of a malformed message, so that it shows in the metrics. Always returns an error.
pub(super) fn refuse_malformed<T>(
    cx: &mut Context,
    id: SessionId,
    rejection: Rejection,
    arrival: Arrival,
) -> Result<T, Rejection> {
    let request = admission::begin_request(cx, id, RequestKind::MalformedMessage, NO_PAYLOAD, arrival)?;
    cx.sessions.end_request(id, request);
    Err(rejection)
}

/// Admits or rejects an upload by its announced size, before any chunk arrives (G-6).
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

    // Admitted or not, a `Begin` ends the stream's unfinished upload, which frees its memory and ends its request.
    // The new upload is `Rejected` at first, so that its chunks are dropped if `admitted?` returns.
    if let Some(unfinished) = replace_upload(cx, id, corr_id, Upload::Rejected { hash: announcement.hash }) {
        cx.sessions.abandon_upload(id, unfinished);
    }
    let mut request = admitted?;
    cx.sessions.take_slot(id, &mut request);
    cx.sessions.start_upload(id, size);
    let upload = OpenUpload::new(request, announcement, arrival.time.now);
    replace_upload(cx, id, corr_id, Upload::Open(upload));
    Ok(())
}

/// Sets a stream's upload, and returns the previous upload. Returns None if there is no such publish stream.
pub(super) fn replace_upload(cx: &mut Context, id: SessionId, corr_id: u64, upload: Upload) -> Option<Upload> {
    let current = cx.sessions.get_mut(id)?.upload_mut(corr_id)?;
    Some(std::mem::replace(current, upload))
}

/// Aborts a stream's open upload, because it is throttled or a chunk is corrupt or late. The caller sends the rejection.
pub(in crate::daemon) fn reject_upload(cx: &mut Context, id: SessionId, corr_id: u64) {
    let Some(upload) = cx.sessions.get_mut(id).and_then(|state| state.upload_mut(corr_id)) else { return };
    if let Upload::Open(open) = upload {
        let hash = open.announcement.hash;
        let unfinished = std::mem::replace(upload, Upload::Rejected { hash });
        cx.sessions.abandon_upload(id, unfinished);
    }
}

/// Rejects uploads whose next chunk is overdue, because each holds memory and counts as a request in flight.
///
/// The `Daemon` calls this when it checks its timeouts.
pub(in crate::daemon) fn reject_stalled_uploads(cx: &mut Context, now: Millis) {
    let mut stalled = Vec::new();
    // A session without requests in flight has no open upload, so its streams need no scan.
    for (id, state) in cx.sessions.iter().filter(|(_, state)| state.quota.inflight() > 0) {
        let timeout_ms = cx.config.read_timeout_ms(state.transport);
        for (corr_id, stream) in state.protocol.streams() {
            if let StreamKind::Publish { upload: Upload::Open(upload), .. } = &stream.kind
                && now.since(upload.progress_at) >= timeout_ms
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
