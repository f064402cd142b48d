//! A large message reaches a subscriber in several records, and the daemon that sends it is not trusted with its
//! content. So the records are put together here, and the payload is verified against its envelope before anybody sees
//! it.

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
    /// The event is not a record, or is a record that does not belong at this point of a subscription.
    #[error("the daemon sent an event that is not a message")]
    Record,
    /// The daemon has sent its progress after a long silence. The progress may be as old as that silence.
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
    /// The number by which it raises the count of its origin. None if it has overtaken others, or if the daemon does
    /// not count.
    pub serial: Option<Serial>,
}

/// What the daemon has sent, in one record or in several.
#[derive(Debug)]
pub(super) enum Received {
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
    pub(super) fn handle_event(&mut self, event: Bytes, tenant: TenantId) -> Result<Option<Received>, InvalidEvent> {
        let (record, serial) = decode(event).ok_or(InvalidEvent::Record)?;
        let is_numbered = serial.is_some();
        if let Some(incomplete) = self.0.take() {
            return match record {
                Record::Chunk(chunk) if !is_numbered => self.handle_chunk(&chunk, incomplete, tenant),
                _ => Err(InvalidEvent::Record),
            };
        }
        match record {
            Record::Message { origin, envelope, payload } => {
                verify(Message { origin, envelope, payload, serial }, tenant).map(Some)
            }
            Record::Begin { origin, envelope } => {
                let payload = BytesMut::with_capacity(envelope.size as usize);
                let message = Message { origin, envelope, payload: Bytes::new(), serial };
                self.0 = Some(Incomplete { message, payload, next_chunk: 0 });
                Ok(None)
            }
            Record::Gap { missed, topic } if !is_numbered => Ok(Some(Received::Gap { missed, topic })),
            Record::Progress(progress) if !is_numbered => Ok(Some(Received::Progress(progress))),
            _ => Err(InvalidEvent::Record),
        }
    }

    fn handle_chunk(
        &mut self,
        chunk: &Chunk,
        mut incomplete: Incomplete,
        tenant: TenantId,
    ) -> Result<Option<Received>, InvalidEvent> {
        let envelope = &incomplete.message.envelope;
        let is_too_long = incomplete.payload.len() + chunk.bytes.len() > envelope.size as usize;
        if chunk.hash != envelope.hash || chunk.index != incomplete.next_chunk || is_too_long {
            return Err(InvalidEvent::Payload(envelope.id(tenant)));
        }
        incomplete.payload.extend_from_slice(&chunk.bytes);
        incomplete.next_chunk += 1;
        if incomplete.next_chunk < envelope.chunk_count() {
            self.0 = Some(incomplete);
            return Ok(None);
        }
        let message = Message { payload: incomplete.payload.freeze(), ..incomplete.message };
        verify(message, tenant).map(Some)
    }
}

/// Decodes an event. Of a Numbered record, it returns the record inside and the number.
fn decode(event: Bytes) -> Option<(Record, Option<Serial>)> {
    match Record::decode(event)? {
        Record::Numbered(label, inner) => Some((Record::decode(inner)?, Some(label.serial))),
        record => Some((record, None)),
    }
}

fn verify(message: Message, tenant: TenantId) -> Result<Received, InvalidEvent> {
    let envelope = &message.envelope;
    if message.payload.len() == envelope.size as usize && blake3::hash(&message.payload) == envelope.hash {
        return Ok(Received::Message(message));
    }
    Err(InvalidEvent::Payload(envelope.id(tenant)))
}
