//! A publisher's frames: whole messages, and uploads in chunks. A complete message goes to the gossip
//! engine. The publisher gets its id once a peer has it too.

use bytes::{Bytes, BytesMut};

use super::admission::STOPPING;
use super::session_state::{Announcement, Upload};
use super::{Node, SessionId, StreamKind};
use crate::application::NAMED;
use crate::control::LastMessage;
use crate::frame::{CHUNK_BYTES, Flags, Frame, MAX_MESSAGE_BYTES};
use crate::gossip::digest;
use crate::message::Envelope;
use crate::record::{Chunk, Publish, version1};
use crate::status::{Reason, Rejection, Status};
use crate::time::{Millis, Time};

const TOO_LARGE: Rejection =
    Rejection::new(Status::PayloadTooLarge, "a published message is at most 1 MiB; larger objects are for put");
const NO_RECORD: Rejection =
    Rejection::new(Status::BadRequest, "not a publish record with at most 1,024 bytes of headers");
const STALLED: Rejection = Rejection::new(
    Status::BadRequest,
    "the next chunk did not come within overlay.read_timeout_ms (spec.limits.timeouts.read), or that of Tor",
);

impl Node {
    pub(super) fn handle_publish(&mut self, id: SessionId, frame: Frame, time: Time) {
        let corr_id = frame.corr_id;
        match self.accept_publish(id, frame, time) {
            Ok(()) => self.send_answers(id, corr_id),
            Err(rejection) => self.reject_message(id, corr_id, rejection),
        }
    }

    /// Rejects a message of a publish stream, after the answers to earlier ones.
    pub(super) fn reject_message(&mut self, id: SessionId, corr_id: u64, rejection: Rejection) {
        if let Some(StreamKind::Publish { publisher, .. }) = self.sessions.stream_kind_mut(id, corr_id)
            && !publisher.handle_rejected(rejection)
        {
            self.sessions.close(id, Some(Reason::Overflow));
        }
        self.send_answers(id, corr_id);
    }

    fn accept_publish(&mut self, id: SessionId, frame: Frame, time: Time) -> Result<(), Rejection> {
        let attributes = u8::from(frame.flags.has(Flags::APP_E2E));
        let is_version1 = self.sessions.get(id).is_some_and(|state| state.version1().is_some());
        let decode = if is_version1 { version1::decode_publish } else { Publish::decode };
        let record = decode(frame.payload.clone());
        match record.ok_or(NO_RECORD)? {
            Publish::Message { number, headers, payload } => {
                self.admit_message(id, frame.corr_id, number, payload.len() as u64, time)?;
                if payload.len() > CHUNK_BYTES {
                    return Err(Rejection::new(Status::PayloadTooLarge, "over 64 KiB a message is sent in chunks"));
                }
                let (size, hash) = (u32::try_from(payload.len()).unwrap_or(u32::MAX), digest(&payload));
                self.publish(id, &frame, Announcement { attributes, number, headers, size, hash }, payload, time)
            }
            Publish::Begin { number, headers, size, hash } => {
                let announcement = Announcement { attributes, number, headers, size, hash };
                self.begin_upload(id, frame.corr_id, announcement, time)
            }
            Publish::Chunk(chunk) => self.handle_chunk(id, &frame, chunk, time),
        }
    }

    fn admit_message(
        &mut self,
        id: SessionId,
        corr_id: u64,
        number: u64,
        size: u64,
        time: Time,
    ) -> Result<(), Rejection> {
        self.admit_request(id, size, time)?;
        self.admit_write(size)?;
        match self.sessions.stream_kind_mut(id, corr_id) {
            Some(StreamKind::Publish { validity, publisher, .. }) => {
                validity.check(time.unix_ms)?;
                publisher.next_number(number).map(drop)
            }
            _ => Err(Rejection::new(Status::BadRequest, "not a publish stream")),
        }
    }

    fn begin_upload(
        &mut self,
        id: SessionId,
        corr_id: u64,
        announcement: Announcement,
        time: Time,
    ) -> Result<(), Rejection> {
        let (size, hash) = (announcement.size, announcement.hash);
        let admitted = self.admit_upload(id, corr_id, &announcement, time);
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
        if let Some(Upload::Open { announcement, .. }) = self.replace_upload(id, corr_id, upload) {
            self.sessions.finish_upload(id, announcement.size);
        }
        admitted?;
        self.sessions.start_upload(id, size);
        Ok(())
    }

    /// Decides on an upload by its announced size, before any chunk (G-6).
    fn admit_upload(
        &mut self,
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
        self.sessions.admit_upload(id)?;
        self.admit_message(id, corr_id, announcement.number, size.into(), time)
    }

    fn replace_upload(&mut self, id: SessionId, corr_id: u64, upload: Upload) -> Option<Upload> {
        let current = self.sessions.get_mut(id)?.upload_mut(corr_id)?;
        Some(std::mem::replace(current, upload))
    }

    fn handle_chunk(&mut self, id: SessionId, frame: &Frame, chunk: Chunk, time: Time) -> Result<(), Rejection> {
        let invalid = |message| Err(Rejection::new(Status::BadRequest, message));
        match self.replace_upload(id, frame.corr_id, Upload::None) {
            Some(Upload::Rejected { hash }) if hash == chunk.hash => {
                self.replace_upload(id, frame.corr_id, Upload::Rejected { hash });
                self.sessions.count_useless(id, 1);
                Ok(())
            }
            Some(Upload::Open { announcement, mut chunks, received, mut hasher, .. }) => {
                let (size, hash) = (announcement.size, announcement.hash);
                let expected = (size as usize - received).min(CHUNK_BYTES);
                if hash != chunk.hash || chunk.index as usize != chunks.len() || chunk.bytes.len() != expected {
                    self.sessions.finish_upload(id, size);
                    self.replace_upload(id, frame.corr_id, Upload::Rejected { hash });
                    return invalid("not the next chunk of the message");
                }
                hasher.update(&chunk.bytes);
                let received = received + chunk.bytes.len();
                chunks.push(chunk.bytes);
                if received < size as usize {
                    let progress_at = time.now;
                    let upload = Upload::Open { announcement, chunks, received, hasher, progress_at };
                    self.replace_upload(id, frame.corr_id, upload);
                    return Ok(());
                }
                self.sessions.finish_upload(id, size);
                if hasher.finalize() != hash {
                    return invalid("the chunks don't have the hash that was announced");
                }
                let mut payload = BytesMut::with_capacity(received);
                chunks.iter().for_each(|chunk| payload.extend_from_slice(chunk));
                self.publish(id, frame, announcement, payload.freeze(), time)
            }
            Some(Upload::Rejected { .. } | Upload::None) | None => invalid("a chunk without a Begin"),
        }
    }

    /// A frame of a stream could not be read: the upload there lacks a chunk.
    pub(super) fn reject_upload(&mut self, id: SessionId, corr_id: u64) {
        let Some(upload) = self.sessions.get_mut(id).and_then(|state| state.upload_mut(corr_id)) else { return };
        if let Upload::Open { announcement, .. } = upload {
            let (size, hash) = (announcement.size, announcement.hash);
            *upload = Upload::Rejected { hash };
            self.sessions.finish_upload(id, size);
        }
    }

    /// Rejects uploads whose next chunk doesn't come: they take memory and a request in flight.
    pub(super) fn reject_stalled_uploads(&mut self, now: Millis) {
        let mut stalled = Vec::new();
        for (id, state) in self.sessions.iter().filter(|(_, state)| state.quota.inflight() > 0) {
            let timeout_ms = self.config.read_timeout_ms(state.transport);
            for (corr_id, stream) in state.protocol.streams() {
                if let StreamKind::Publish { upload: Upload::Open { progress_at, .. }, .. } = &stream.kind
                    && now.since(*progress_at) >= timeout_ms
                {
                    stalled.push((id, corr_id));
                }
            }
        }
        for (id, corr_id) in stalled {
            self.reject_upload(id, corr_id);
            self.reject_message(id, corr_id, STALLED);
        }
    }

    /// Publishes a complete message.
    fn publish(
        &mut self,
        id: SessionId,
        frame: &Frame,
        Announcement { attributes, number, headers, size, hash }: Announcement,
        payload: Bytes,
        time: Time,
    ) -> Result<(), Rejection> {
        if self.load.draining {
            return Err(STOPPING); // an upload that began before the drain: subscriptions have ended
        }
        let (attributes, headers) = match self.sessions.application(id) {
            Some(name) => (attributes | NAMED, name.add_to(&headers)?),
            None => (attributes, headers),
        };
        let Some(state) = self.sessions.get_mut(id) else { return Ok(()) };
        let stream = state.protocol.stream_mut(frame.corr_id);
        let Some(StreamKind::Publish { topic, publisher, .. }) = stream.map(|stream| &mut stream.kind) else {
            return Err(Rejection::new(Status::BadRequest, "not a publish stream"));
        };
        let number = publisher.next_number(number)?; // another message may have overtaken an upload
        let (topic, previous, publisher) = (topic.clone(), publisher.last().id, publisher.id());
        let envelope = Envelope { attributes, topic, publisher, number, previous, headers, size, hash };
        let answer = state.version1().map(|node| version1::message_id(&envelope, time.unix_ms, frame.tenant, node));
        let published = self.engine.publish(frame.tenant, envelope, payload, time, &mut self.sessions);
        let (message, confirmed) = published.inspect_err(|_| self.handle_gossip_output(time.now))?;
        if let Some(StreamKind::Publish { publisher, .. }) = self.sessions.stream_kind_mut(id, frame.corr_id) {
            publisher.handle_published(LastMessage { number, id: message }, answer.unwrap_or(message), confirmed);
        }
        if !confirmed {
            self.sessions.start_request(id);
            self.unconfirmed.insert((message, id));
        }
        self.handle_gossip_output(time.now);
        Ok(())
    }
}
