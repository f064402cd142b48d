//! Turns the records of a subscription into whole messages, and verifies them.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use overlay_core::application::ApplicationName;
use overlay_core::identity::{TenantId, Topic};
use overlay_core::message::{Envelope, Origin};
use overlay_core::record::{Chunk, Record};

/// Why an event of a subscription is not valid. A daemon that sends one cannot be trusted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidEvent {
    /// The payload differs from what the envelope says. It was not delivered.
    #[error("the daemon sent message {0}, whose payload does not match its BLAKE3: not delivered")]
    Payload(String),
    /// The event is not a record, or is one that subscriptions do not have here.
    #[error("the daemon sent an event that is not a message")]
    Record,
}

/// What a subscription delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// A message.
    Message(ReceivedMessage),
    /// Messages were not delivered.
    Gap {
        /// How many, at least. 0 if that is not known, since they are older than what the daemon still has.
        missed: u32,
        /// Their topic, if it is only one.
        topic: Option<Topic>,
    },
}

/// A message with its payload, which matches the envelope's size and hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    /// Which daemon accepted it, and when.
    pub origin: Origin,
    /// Who published it, on which topic, and more.
    pub envelope: Arc<Envelope>,
    /// Its content.
    pub payload: Bytes,
}

impl ReceivedMessage {
    /// The application that published it, as the mesh has verified. None if the publisher has no name.
    #[must_use]
    pub fn application(&self) -> Option<ApplicationName> {
        ApplicationName::of(&self.envelope)
    }
}

/// A message whose chunks are still coming. No other event comes in between.
#[derive(Default)]
pub(super) struct Reassembly(Option<(ReceivedMessage, BytesMut, u32)>);

impl Reassembly {
    /// Handles the payload of an event. Returns what it completes.
    pub(super) fn handle_event(&mut self, event: Bytes, tenant: TenantId) -> Result<Option<Delivery>, InvalidEvent> {
        match (Record::decode(event).ok_or(InvalidEvent::Record)?, self.0.take()) {
            (Record::Message { origin, envelope, payload }, None) => {
                verify(ReceivedMessage { origin, envelope, payload }, tenant).map(Some)
            }
            (Record::Begin { origin, envelope }, None) => {
                let payload = BytesMut::with_capacity(envelope.size as usize);
                self.0 = Some((ReceivedMessage { origin, envelope, payload: Bytes::new() }, payload, 0));
                Ok(None)
            }
            (Record::Chunk(chunk), Some(incomplete)) => self.handle_chunk(&chunk, incomplete, tenant),
            (Record::Gap { missed, topic }, None) => Ok(Some(Delivery::Gap { missed, topic })),
            _ => Err(InvalidEvent::Record),
        }
    }

    fn handle_chunk(
        &mut self,
        chunk: &Chunk,
        (message, mut payload, next): (ReceivedMessage, BytesMut, u32),
        tenant: TenantId,
    ) -> Result<Option<Delivery>, InvalidEvent> {
        let size = message.envelope.size as usize;
        if chunk.hash != message.envelope.hash || chunk.index != next || payload.len() + chunk.bytes.len() > size {
            return Err(InvalidEvent::Payload(message.envelope.id(tenant).to_string()));
        }
        payload.extend_from_slice(&chunk.bytes);
        if next + 1 < message.envelope.chunk_count() {
            self.0 = Some((message, payload, next + 1));
            return Ok(None);
        }
        verify(ReceivedMessage { payload: payload.freeze(), ..message }, tenant).map(Some)
    }
}

fn verify(message: ReceivedMessage, tenant: TenantId) -> Result<Delivery, InvalidEvent> {
    let envelope = &message.envelope;
    if message.payload.len() == envelope.size as usize && blake3::hash(&message.payload) == envelope.hash {
        return Ok(Delivery::Message(message));
    }
    Err(InvalidEvent::Payload(envelope.id(tenant).to_string()))
}

#[cfg(test)]
mod tests {
    use overlay_core::frame::CHUNK_BYTES;
    use overlay_core::record::split_chunks;

    use super::super::testing::{ORIGIN, envelope, message};
    use super::*;

    /// A message in chunks: its payload and records.
    fn chunked(number: u64, fill: u8, size: usize) -> (Bytes, Vec<Record>) {
        let payload = Bytes::from(vec![fill; size]);
        let hash = blake3::hash(&payload).into();
        let begin = Record::Begin { origin: ORIGIN, envelope: envelope(number, size, hash) };
        let records = std::iter::once(begin).chain(split_chunks(&payload, hash).map(Record::Chunk)).collect();
        (payload, records)
    }

    fn deliveries(records: &[Record]) -> Result<Vec<Delivery>, InvalidEvent> {
        let mut reassembly = Reassembly::default();
        let handled: Result<Vec<_>, _> =
            records.iter().map(|record| reassembly.handle_event(record.encode(), TenantId(0))).collect();
        handled.map(|deliveries| deliveries.into_iter().flatten().collect())
    }

    #[test]
    fn chunks_become_messages() {
        let (payload, mut records) = chunked(1, 1, CHUNK_BYTES * 3 + 1);
        records.push(message(2, b"small"));
        records.push(Record::Gap { missed: 7, topic: None });
        let all = deliveries(&records).unwrap();
        assert!(matches!(&all[0], Delivery::Message(message) if message.payload == payload));
        assert!(matches!(&all[1], Delivery::Message(message) if message.payload == b"small"[..]));
        assert_eq!(all[2..], [Delivery::Gap { missed: 7, topic: None }]);
    }

    #[test]
    fn a_payload_that_does_not_match_its_hash_is_not_delivered() {
        let (_, records) = chunked(1, 1, CHUNK_BYTES * 2);
        for bytes in [vec![9; CHUNK_BYTES], vec![1; 7]] {
            let mut forged = records.clone();
            let Record::Chunk(last) = &mut forged[2] else { panic!() };
            last.bytes = Bytes::from(bytes);
            assert!(matches!(deliveries(&forged), Err(InvalidEvent::Payload(_))));
        }
        let Record::Message { origin, envelope, .. } = message(1, b"hello") else { panic!() };
        let forged = Record::Message { origin, envelope, payload: Bytes::from_static(b"hellO") };
        assert!(matches!(deliveries(&[forged]), Err(InvalidEvent::Payload(_))));
    }

    #[test]
    fn events_out_of_order_are_invalid() {
        let (_, records) = chunked(1, 1, CHUNK_BYTES * 3);
        let without = |index: usize| {
            let mut records = records.clone();
            records.remove(index);
            records
        };
        assert!(deliveries(&without(2)).is_err(), "a chunk is missing");
        assert_eq!(deliveries(&without(0)), Err(InvalidEvent::Record), "chunks without their Begin");
        let interrupted = [records[0].clone(), message(2, b"small")];
        assert_eq!(deliveries(&interrupted), Err(InvalidEvent::Record));
        assert_eq!(deliveries(&[Record::GraftAll]), Err(InvalidEvent::Record));
        assert_eq!(
            Reassembly::default().handle_event(Bytes::from_static(b"\xff"), TenantId(0)),
            Err(InvalidEvent::Record)
        );
    }
}
