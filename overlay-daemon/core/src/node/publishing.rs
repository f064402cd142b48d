//! A publisher's frames: whole messages, and uploads in chunks. A complete message goes to the gossip
//! engine. The publisher gets its id once a peer has it too.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use super::context::Context;
use super::events::{Arrival, SessionId};
use super::request::Request;
use super::session_state::{Announcement, StreamKind, Upload};
use super::streams::Streams;
use super::{answers, uploads};
use crate::application::NAMED;
use crate::control::LastMessage;
use crate::frame::{CHUNK_BYTES, Flags, Frame};
use crate::gossip::digest;
use crate::message::{Envelope, MessageId};
use crate::record::{Chunk, Publish, version1};
use crate::routine::STOPPING;
use crate::status::{Rejection, Status};
use crate::time::Time;

const NO_RECORD: Rejection =
    Rejection::new(Status::BadRequest, "not a publish record with at most 1,024 bytes of headers");
const NOT_IN_CHUNKS: Rejection = Rejection::new(Status::PayloadTooLarge, "over 64 KiB a message is sent in chunks");
const UNCONFIRMED: Rejection =
    Rejection::retry_after(Status::Unavailable, "no peer has confirmed the message in time", 500);

/// A message that the gossip engine has taken.
struct Published {
    message: LastMessage,
    /// What the client gets as its id.
    answer: MessageId,
    is_confirmed: bool,
}

/// The messages that no peer has confirmed yet, and the sessions that wait for that.
#[derive(Debug, Default)]
pub(super) struct Publishing {
    unconfirmed: BTreeSet<(MessageId, SessionId)>,
}

impl Publishing {
    /// A peer confirmed a message, or none did in time.
    pub(super) fn handle_confirmation(
        &mut self,
        cx: &mut Context,
        streams: &mut Streams,
        message: MessageId,
        confirmed: bool,
    ) {
        let first = (message, SessionId(0));
        let sessions: Vec<SessionId> =
            self.unconfirmed.range(first..).take_while(|(id, _)| *id == message).map(|(_, session)| *session).collect();
        for id in sessions {
            self.unconfirmed.remove(&(message, id));
            let Some(state) = cx.sessions.get(id) else { continue };
            let awaits =
                |kind: &StreamKind| matches!(kind, StreamKind::Publish { publisher, .. } if publisher.awaits(message));
            let awaiting = state.protocol.streams().filter(|(_, stream)| awaits(&stream.kind));
            let awaiting: Vec<u64> = awaiting.map(|(corr_id, _)| corr_id).collect();
            for corr_id in awaiting {
                if !confirmed {
                    // Later messages of the stream follow this one. The publisher repeats them on another stream.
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

    pub(super) fn accept_publish(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        frame: Frame,
        arrival: Arrival,
    ) -> Result<(), Rejection> {
        let attributes = u8::from(frame.flags.has(Flags::APP_E2E));
        let is_version1 = cx.sessions.get(id).is_some_and(|state| state.version1().is_some());
        let decode = if is_version1 { version1::decode_publish } else { Publish::decode };
        let Some(record) = decode(frame.payload.clone()) else {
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
                let published = publish(cx, id, &frame, announcement, payload, arrival.time);
                self.await_confirmation(cx, id, frame.corr_id, request, published)
            }
            Publish::Begin { number, headers, size, hash } => {
                let announcement = Announcement { attributes, number, headers, size, hash };
                uploads::begin_upload(cx, id, frame.corr_id, announcement, arrival)
            }
            Publish::Chunk(chunk) => self.handle_chunk(cx, id, &frame, chunk, arrival),
        }
    }

    fn handle_chunk(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        frame: &Frame,
        chunk: Chunk,
        arrival: Arrival,
    ) -> Result<(), Rejection> {
        let invalid = |message| Err(Rejection::new(Status::BadRequest, message));
        match uploads::replace_upload(cx, id, frame.corr_id, Upload::None) {
            Some(Upload::Rejected { hash }) if hash == chunk.hash => {
                uploads::replace_upload(cx, id, frame.corr_id, Upload::Rejected { hash });
                cx.sessions.count_useless(id, 1);
                Ok(())
            }
            Some(Upload::Open { mut request, announcement, mut chunks, received, mut hasher, .. }) => {
                request.received_at = arrival.received_at;
                let size = announcement.size;
                let hash = announcement.hash;
                let expected = (size as usize - received).min(CHUNK_BYTES);
                if hash != chunk.hash || chunk.index as usize != chunks.len() || chunk.bytes.len() != expected {
                    cx.sessions.finish_upload(id, size);
                    cx.sessions.end_request(id, request);
                    uploads::replace_upload(cx, id, frame.corr_id, Upload::Rejected { hash });
                    return invalid("not the next chunk of the message");
                }
                hasher.update(&chunk.bytes);
                let received = received + chunk.bytes.len();
                chunks.push(chunk.bytes);
                if received < size as usize {
                    let progress_at = arrival.time.now;
                    let upload = Upload::Open { request, announcement, chunks, received, hasher, progress_at };
                    uploads::replace_upload(cx, id, frame.corr_id, upload);
                    return Ok(());
                }
                cx.sessions.finish_upload(id, size);
                if hasher.finalize() != hash {
                    cx.sessions.end_request(id, request);
                    return invalid("the chunks don't have the hash that was announced");
                }
                let mut payload = BytesMut::with_capacity(received);
                chunks.iter().for_each(|chunk| payload.extend_from_slice(chunk));
                let published = publish(cx, id, frame, announcement, payload.freeze(), arrival.time);
                self.await_confirmation(cx, id, frame.corr_id, request, published)
            }
            Some(Upload::Rejected { .. } | Upload::None) | None => invalid("a chunk without a Begin"),
        }
    }

    /// Lets the request of a message wait for a peer. Ends it instead if the message is rejected, or confirmed already.
    fn await_confirmation(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        corr_id: u64,
        mut request: Request,
        published: Result<Published, Rejection>,
    ) -> Result<(), Rejection> {
        let waiting = if let Ok(Published { message, is_confirmed: false, .. }) = published {
            cx.sessions.take_slot(id, &mut request);
            self.unconfirmed.insert((message.id, id));
            Some(request)
        } else {
            cx.sessions.end_request(id, request);
            None
        };
        let Published { message, answer, .. } = published?;
        if let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, corr_id) {
            publisher.handle_published(message, answer, waiting);
        }
        Ok(())
    }
}

/// Gives a complete message to the gossip engine.
fn publish(
    cx: &mut Context,
    id: SessionId,
    frame: &Frame,
    Announcement { attributes, number, headers, size, hash }: Announcement,
    payload: Bytes,
    time: Time,
) -> Result<Published, Rejection> {
    if cx.is_draining {
        return Err(STOPPING); // an upload that began before the drain: subscriptions have ended
    }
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
    let previous = publisher.last().id;
    let publisher = publisher.id();
    let envelope = Envelope { attributes, topic, publisher, number, previous, headers, size, hash };
    let answer = state.version1().map(|node| version1::message_id(&envelope, time.unix_ms, frame.tenant, node));
    let (message, is_confirmed) = cx.engine.publish(frame.tenant, envelope, payload, time, &mut cx.sessions)?;
    Ok(Published { message: LastMessage { number, id: message }, answer: answer.unwrap_or(message), is_confirmed })
}
