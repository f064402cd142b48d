//! Turns the records of a subscription into whole messages, and verifies them.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::counts::Serial;
use crate::identity::{TenantId, Topic};
use crate::message::{Envelope, MessageId, Origin};
use crate::record::{Chunk, Progress, Record};

/// Why an event of a subscription cannot be trusted, and ends its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEvent {
    /// The payload differs from what the envelope says. It was not delivered.
    #[error("the daemon sent message {0}, whose payload does not match its BLAKE3: not delivered")]
    Payload(MessageId),
    /// The event is not a record, or is one that subscriptions do not have here.
    #[error("the daemon sent an event that is not a message")]
    Record,
    /// The daemon tells its progress after a long silence, so that may have been on its way for just as long.
    #[error("the daemon was silent for too long")]
    Stale,
}

/// A message with its payload, which matches the envelope's size and hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Which daemon accepted it, and when.
    pub origin: Origin,
    /// Who published it, on which topic, and more.
    pub envelope: Arc<Envelope>,
    /// Its content.
    pub payload: Bytes,
    /// The count that it raises. None if it has overtaken others, or if the daemon does not count.
    pub serial: Option<Serial>,
}

/// What one or more records say.
#[derive(Debug)]
pub(super) enum Delivery {
    Message(Message),
    Gap { missed: u32, topic: Option<Topic> },
    Progress(Progress),
}

/// A message whose chunks are still coming.
#[derive(Debug)]
struct Incomplete {
    message: Message,
    payload: BytesMut,
    next_chunk: u32,
}

/// Collects the chunks of one message at a time. No other message and no gap comes in between.
#[derive(Debug, Default)]
pub(super) struct Reassembly(Option<Incomplete>);

impl Reassembly {
    /// Handles the payload of an event. Returns what it completes.
    pub(super) fn handle_event(&mut self, event: Bytes, tenant: TenantId) -> Result<Option<Delivery>, InvalidEvent> {
        let (record, serial) = match Record::decode(event).ok_or(InvalidEvent::Record)? {
            Record::Numbered(label, record) => {
                (Record::decode(record).ok_or(InvalidEvent::Record)?, Some(label.serial))
            }
            record => (record, None),
        };
        match (record, serial, self.0.take()) {
            (Record::Message { origin, envelope, payload }, _, None) => {
                verify(Message { origin, envelope, payload, serial }, tenant).map(Some)
            }
            (Record::Begin { origin, envelope }, _, None) => {
                let payload = BytesMut::with_capacity(envelope.size as usize);
                let message = Message { origin, envelope, payload: Bytes::new(), serial };
                self.0 = Some(Incomplete { message, payload, next_chunk: 0 });
                Ok(None)
            }
            (Record::Chunk(chunk), None, Some(incomplete)) => self.handle_chunk(&chunk, incomplete, tenant),
            (Record::Gap { missed, topic }, None, None) => Ok(Some(Delivery::Gap { missed, topic })),
            (Record::Progress(progress), None, None) => Ok(Some(Delivery::Progress(progress))),
            _ => Err(InvalidEvent::Record),
        }
    }

    fn handle_chunk(
        &mut self,
        chunk: &Chunk,
        Incomplete { message, mut payload, next_chunk }: Incomplete,
        tenant: TenantId,
    ) -> Result<Option<Delivery>, InvalidEvent> {
        let envelope = &message.envelope;
        let is_too_long = payload.len() + chunk.bytes.len() > envelope.size as usize;
        if chunk.hash != envelope.hash || chunk.index != next_chunk || is_too_long {
            return Err(InvalidEvent::Payload(envelope.id(tenant)));
        }
        payload.extend_from_slice(&chunk.bytes);
        if next_chunk + 1 < envelope.chunk_count() {
            self.0 = Some(Incomplete { message, payload, next_chunk: next_chunk + 1 });
            return Ok(None);
        }
        verify(Message { payload: payload.freeze(), ..message }, tenant).map(Some)
    }
}

fn verify(message: Message, tenant: TenantId) -> Result<Delivery, InvalidEvent> {
    let envelope = &message.envelope;
    if message.payload.len() == envelope.size as usize && blake3::hash(&message.payload) == envelope.hash {
        return Ok(Delivery::Message(message));
    }
    Err(InvalidEvent::Payload(envelope.id(tenant)))
}
