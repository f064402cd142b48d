//! Handles the frames of publish streams.
//!
//! An accepted message must survive the loss of this daemon. So the publisher gets the message's id only after a peer
//! has confirmed it. If no peer does so in time, the stream ends with 503.
//!
//! Each message is one request, which is admitted under the quotas and must be ended on every path.

use std::collections::BTreeSet;

use bytes::Bytes;
use overlay_protocol::application::NAMED;
use overlay_protocol::control::LastMessage;
use overlay_protocol::frame::{CHUNK_BYTES, Flags, Frame};
use overlay_protocol::limits::CONFIRM_MS;
use overlay_protocol::message::digest;
use overlay_protocol::message::{Envelope, MessageId};
use overlay_protocol::record::{Chunk, Publish};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::time::{Millis, Time};

use super::answers;
use super::bottlenecks;
use super::uploads;
use crate::admission::throttle::Throttle;
use crate::daemon::model::events::{Arrival, SessionId};
use crate::daemon::model::request::Request;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::{Announcement, OpenUpload, StreamKind, Upload};
use crate::daemon::streams::tables::Streams;
use crate::routine::STOPPING;

const NO_RECORD: Rejection =
    Rejection::new(Status::BadRequest, "not a publish record with at most 1,024 bytes of headers");
const NOT_IN_CHUNKS: Rejection = Rejection::new(Status::PayloadTooLarge, "over 64 KiB a message is sent in chunks");
const NO_BEGIN: Rejection = Rejection::new(Status::BadRequest, "a chunk without a Begin");
const WRONG_CHUNK: Rejection = Rejection::new(Status::BadRequest, "not the next chunk of the message");
const WRONG_HASH: Rejection = Rejection::new(Status::BadRequest, "the chunks don't have the hash that was announced");
const UNCONFIRMED: Rejection =
    Rejection::retry_after(Status::Unavailable, "no peer has confirmed the message in time", 500);

/// A message that the gossip engine has taken.
struct Published {
    /// The message's number and id, which the publisher's next message follows.
    message: LastMessage,
    /// No wait is needed: the daemon has no peers, or the message is a repetition of a confirmed one.
    is_confirmed: bool,
}

/// The messages that no peer has confirmed yet, each with the sessions that wait for the confirmation.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Publishing {
    unconfirmed: BTreeSet<(MessageId, SessionId)>,
    throttle: Throttle,
}

impl Publishing {
    /// Pings the clients whose messages take longer than [`CONFIRM_MS`], since they would leave a silent daemon. Call it at
    /// each tick.
    pub(in crate::daemon) fn ping_waiting_clients(&self, cx: &mut Context, now: Millis) {
        for &(message, id) in &self.unconfirmed {
            if cx.gossip.unconfirmed_since(message).is_some_and(|since| now.since(since) >= CONFIRM_MS)
                && let Some(state) = cx.sessions.open_mut(id)
                && let Some(ping) = state.protocol.ping_now(now)
            {
                cx.sessions.push(id, ping);
            }
        }
    }

    /// Answers the streams that wait for a message. `confirmed` is false if no peer has confirmed it in time.
    /// The `Daemon` calls this when the gossip engine reports the end of a message's wait.
    pub(in crate::daemon) fn handle_confirmation(
        &mut self,
        cx: &mut Context,
        streams: &mut Streams,
        message: MessageId,
        confirmed: bool,
    ) {
        // Several sessions can wait for one message, if its publisher has reconnected and repeated it.
        let first = (message, SessionId(0));
        let sessions: Vec<SessionId> =
            self.unconfirmed.range(first..).take_while(|(id, _)| *id == message).map(|(_, session)| *session).collect();
        for id in sessions {
            self.unconfirmed.remove(&(message, id));
            // The session may have closed during the wait.
            let Some(state) = cx.sessions.get(id) else { continue };
            let awaits =
                |kind: &StreamKind| matches!(kind, StreamKind::Publish { publisher, .. } if publisher.awaits(message));
            let awaiting = state.protocol.streams().filter(|(_, stream)| awaits(&stream.kind));
            let awaiting: Vec<u64> = awaiting.map(|(corr_id, _)| corr_id).collect();
            for corr_id in awaiting {
                if !confirmed {
                    // Later messages depend on this message, so the whole stream ends. The publisher repeats them on a
                    // new stream.
                    streams.reset_stream(cx, id, corr_id, UNCONFIRMED);
                } else if let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id) {
                    if let Some(request) = publisher.handle_confirmed(message) {
                        cx.sessions.end_request(id, request);
                    }
                    answers::send_answers(cx, id, corr_id);
                }
            }
        }
    }

    /// Handles one frame of a publish stream. The caller sends the answers, or the returned rejection.
    pub(in crate::daemon) fn accept_publish(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        frame: Frame,
        arrival: Arrival,
    ) -> Result<(), Rejection> {
        // The lowest bit of a message's attributes says that the application has encrypted the payload end to end.
        let attributes = u8::from(frame.flags.has(Flags::APP_E2E));
        let Some(record) = Publish::decode(frame.payload.clone()) else {
            // `refuse_malformed` counts the frame as a request, for the metrics.
            return uploads::refuse_malformed(cx, id, NO_RECORD, arrival);
        };
        match record {
            Publish::Message { payload, .. } if payload.len() > CHUNK_BYTES => {
                uploads::refuse_malformed(cx, id, NOT_IN_CHUNKS, arrival)
            }
            Publish::Message { number, headers, payload } => {
                let size = u32::try_from(payload.len()).unwrap_or(u32::MAX);
                let request = uploads::begin_message(cx, id, frame.corr_id, number, size, arrival)?;
                let announcement = Announcement { attributes, number, headers, size, hash: digest(&payload) };
                let published = publish(cx, &mut self.throttle, id, &frame, announcement, payload, arrival.time);
                self.await_confirmation(cx, id, frame.corr_id, request, published)
            }
            Publish::Begin { number, headers, size, hash } => {
                let announcement = Announcement { attributes, number, headers, size, hash };
                uploads::begin_upload(cx, id, frame.corr_id, announcement.clone(), arrival)?;
                // With ACK_REQ, the client holds its chunks back until it knows whether the message would pass (P-2).
                if frame.flags.has(Flags::ACK_REQ)
                    && let Err(rejection) = self.check_announced(cx, id, &frame, announcement, arrival.time.now)
                {
                    uploads::reject_upload(cx, id, frame.corr_id);
                    return Err(rejection);
                }
                Ok(())
            }
            Publish::Chunk(chunk) => self.handle_chunk(cx, id, &frame, chunk, arrival),
        }
    }

    /// Checks a message by its Begin. The throttle charges nothing yet, and decides again after the last chunk.
    fn check_announced(
        &self,
        cx: &mut Context,
        id: SessionId,
        frame: &Frame,
        announcement: Announcement,
        now: Millis,
    ) -> Result<(), Rejection> {
        let envelope = envelope_for(cx, id, frame, announcement)?;
        bottlenecks::check(cx, &self.throttle, id, frame, &envelope, now).map(drop)
    }

    /// Adds a chunk to the stream's upload, and publishes the message after its last chunk.
    fn handle_chunk(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        frame: &Frame,
        chunk: Chunk,
        arrival: Arrival,
    ) -> Result<(), Rejection> {
        // Take the upload out of its stream. It is put back if more chunks are expected.
        let mut upload = match uploads::replace_upload(cx, id, frame.corr_id, Upload::None) {
            Some(Upload::Open(upload)) => upload,
            // The upload has had its rejection, so its remaining chunks get no answer.
            Some(Upload::Rejected { hash }) if hash == chunk.hash => {
                uploads::replace_upload(cx, id, frame.corr_id, Upload::Rejected { hash });
                cx.sessions.count_useless(id, 1);
                return Ok(());
            }
            Some(Upload::Rejected { .. } | Upload::None) | None => return Err(NO_BEGIN),
        };
        // The request's latency counts from its last frame, so that it excludes the time of the upload.
        upload.request.received_at = arrival.received_at;

        if !upload.is_next_chunk(&chunk) {
            // Release the upload's memory and request. Keep its hash, so that its remaining chunks are dropped above.
            let hash = upload.announcement.hash;
            cx.sessions.abandon_upload(id, Upload::Open(upload));
            uploads::replace_upload(cx, id, frame.corr_id, Upload::Rejected { hash });
            return Err(WRONG_CHUNK);
        }
        upload.push_chunk(&chunk.bytes, arrival.time.now);
        if upload.is_complete() {
            return self.publish_upload(cx, id, frame, upload, arrival.time);
        }
        uploads::replace_upload(cx, id, frame.corr_id, Upload::Open(upload));
        Ok(())
    }

    /// Verifies and publishes an upload that has all its chunks.
    fn publish_upload(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        frame: &Frame,
        mut upload: OpenUpload,
        time: Time,
    ) -> Result<(), Rejection> {
        cx.sessions.finish_upload(id, upload.announcement.size);
        let Some(payload) = upload.take_verified_payload() else {
            cx.sessions.end_request(id, upload.request);
            return Err(WRONG_HASH);
        };
        // Each pod of an application may have begun an upload while there was no debt.
        let admitted = cx.sessions.check_new_debt(id, time.now);
        let published =
            admitted.and_then(|()| publish(cx, &mut self.throttle, id, frame, upload.announcement, payload, time));
        self.await_confirmation(cx, id, frame.corr_id, upload.request, published)
    }

    /// Keeps a message's request in flight until a peer confirms the message. Ends the request at once if the message
    /// was rejected, or is confirmed already. Unless the message was rejected, its answer is queued on the stream.
    fn await_confirmation(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        corr_id: u64,
        mut request: Request,
        published: Result<Published, Rejection>,
    ) -> Result<(), Rejection> {
        let waiting = if let Ok(Published { message, is_confirmed: false }) = published {
            cx.sessions.take_slot(id, &mut request);
            self.unconfirmed.insert((message.id, id));
            Some(request)
        } else {
            cx.sessions.end_request(id, request);
            None
        };
        let Published { message, .. } = published?;
        if let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id) {
            publisher.handle_published(message, waiting);
        }
        Ok(())
    }
}

/// The envelope that a message gets as the next one of its stream.
fn envelope_for(
    cx: &mut Context,
    id: SessionId,
    frame: &Frame,
    Announcement { attributes, number, headers, size, hash }: Announcement,
) -> Result<Envelope, Rejection> {
    if cx.is_draining {
        return Err(STOPPING); // an upload that began before the drain: subscriptions have ended
    }

    // The daemon adds the application's name itself, so that subscribers can trust it. The name is a header, and the
    // attribute `NAMED`, which no client can set, says that this header comes from a daemon.
    let (attributes, headers) = match cx.sessions.application(id) {
        Some(name) => (attributes | NAMED, name.add_to(&headers)?),
        None => (attributes, headers),
    };
    let state = cx.sessions.get_mut(id).ok_or(uploads::NO_PUBLISH_STREAM)?;
    let stream = state.protocol.stream_mut(frame.corr_id);
    let Some(StreamKind::Publish { topic, publisher, .. }) = stream.map(|stream| &mut stream.kind) else {
        return Err(uploads::NO_PUBLISH_STREAM);
    };
    let number = publisher.next_number(number)?; // another message may have overtaken an upload
    let topic = topic.clone();
    // Each message names its predecessor. This chain puts a publisher's messages in order.
    let previous = publisher.last().id;
    Ok(Envelope { attributes, topic, publisher: publisher.id(), number, previous, headers, size, hash })
}

/// Gives a complete message to the gossip engine.
fn publish(
    cx: &mut Context,
    throttle: &mut Throttle,
    id: SessionId,
    frame: &Frame,
    announcement: Announcement,
    payload: Bytes,
    time: Time,
) -> Result<Published, Rejection> {
    let envelope = envelope_for(cx, id, frame, announcement)?;
    let Envelope { number, size, .. } = envelope;
    let path = bottlenecks::check(cx, throttle, id, frame, &envelope, time.now)?;
    let (message, is_confirmed) = cx.gossip.publish(frame.tenant, envelope, payload, time, &mut cx.sessions)?;
    if let Some(path) = path {
        bottlenecks::charge(cx, throttle, id, frame, size, path, time.now);
    }
    cx.sessions.charge_size(id, size, time.now);
    cx.sessions.count_published(id, size, time.now);
    Ok(Published { message: LastMessage { number, id: message }, is_confirmed })
}
