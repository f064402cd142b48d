//! Translates between version 1 and 2 of the records: for clients of version 1, and so that daemons of both versions can
//! share a mesh during an upgrade.
//!
//! Between daemons, each message crosses from one version to the other once, straight from a daemon that has it. Every daemon then
//! forwards it only to daemons of its own version. `gossip/compat/` does the rest.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{BEGIN, CHUNK, IHAVE, MAX_IHAVE_IDS, MESSAGE, Record};
use crate::identity::{Incarnation, SpiffeId, TenantId};
use crate::message::{Digest, Envelope, MessageId, Origin, PublisherId, array, take};

/// Separates message ids of version 1 from every other use of BLAKE3.
const ID_DOMAIN: &[u8] = b"rustyonions.io overlay message id v1";
/// Set in [`Envelope::attributes`] once a message has crossed.
const CROSSED: u8 = 1 << 7;

/// A record of a daemon of version 1, translated.
#[derive(Debug)]
pub enum Received {
    /// A chunk, or an IHAVE with ids of version 1.
    Other(Record),
    /// A Message or a Begin.
    Message {
        /// Its id in version 1.
        id: MessageId,
        /// None if it comes from a daemon of version 2.
        record: Option<Record>,
    },
}

impl Received {
    /// The translated record, if there is one.
    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        match self {
            Self::Other(record) => Some(record),
            Self::Message { record, .. } => record.as_ref(),
        }
    }

    /// Translates a record on the stream of `tenant`. None if it is malformed or has no counterpart.
    #[must_use]
    pub fn decode(mut from: Bytes, tenant: TenantId) -> Option<Self> {
        match *from.first()? {
            CHUNK => Record::decode(from).map(Self::Other), // the same in both
            IHAVE => {
                from.advance(1);
                let ids = std::iter::from_fn(|| array(&mut from)).take(MAX_IHAVE_IDS);
                let messages = ids.map(|id| (MessageId(id), 0)).collect();
                from.is_empty().then_some(Self::Other(Record::IHave { complete: false, messages }))
            }
            MESSAGE | BEGIN => decode_message(from, tenant),
            _ => None,
        }
    }
}

/// Version 1 names no publisher. So each message becomes the only one of a publisher, whose id is its [`sequence`].
fn decode_message(mut from: Bytes, tenant: TenantId) -> Option<Received> {
    let [kind, _hops, attributes, topic_len] = array(&mut from)?;
    let topic = take(&mut from, topic_len.into())?;
    let node_len = usize::from(from.try_get_u16().ok()?);
    let node = take(&mut from, node_len)?;
    let daemon = from.try_get_u64().ok()?;
    let number = from.try_get_u64().ok()?;
    let time_ms = from.try_get_u64().ok()?;
    let size = from.try_get_u32().ok()?;
    let hash = array(&mut from)?;
    let id = id(tenant, attributes, [&topic, &node], [daemon, number, time_ms], &hash);
    if attributes & CROSSED != 0 {
        return Some(Received::Message { id, record: None });
    }
    let envelope = Envelope {
        attributes: attributes | CROSSED,
        topic: std::str::from_utf8(&topic).ok()?.parse().ok()?,
        publisher: PublisherId((u128::from(daemon) << 64 | u128::from(number)).to_be_bytes()),
        number: 1,
        previous: MessageId::NONE,
        headers: Bytes::new(),
        size,
        hash,
    };
    let origin = Origin { daemon: Incarnation(daemon), time_ms };
    let record = match kind {
        MESSAGE => Record::Message { origin, envelope: envelope.into(), payload: from },
        _ => Record::Begin { origin, envelope: envelope.into() },
    };
    // Decoding checks the sizes.
    Some(Received::Message { id, record: Some(Record::decode(record.encode())?) })
}

/// The daemon of version 1 that accepted a message, and its number among all of that daemon. None for other messages.
#[must_use]
pub fn sequence(envelope: &Envelope) -> Option<(Incarnation, u64)> {
    let number = envelope.publisher.0.last_chunk().copied().map(u64::from_be_bytes)?;
    (envelope.attributes & CROSSED != 0).then_some((incarnation(envelope), number))
}

/// The number that version 1 shows for a message, beside its [`incarnation`].
#[must_use]
pub fn number(envelope: &Envelope) -> u64 {
    sequence(envelope).map_or(envelope.number, |(_, number)| number)
}

/// Translates a record for a daemon of version 1. None if it has no counterpart, or its message comes from a daemon
/// of version 1. `node` is the identity of both daemons' OverlayNode.
#[must_use]
pub fn to_version1(record: &Bytes, node: &SpiffeId) -> Option<Bytes> {
    let (kind, origin, envelope, payload) = match Record::decode(record.clone())? {
        Record::Chunk(_) | Record::Graft { .. } => return Some(record.clone()), // the same in both
        Record::Message { origin, envelope, payload } => (MESSAGE, origin, envelope, payload),
        Record::Begin { origin, envelope } => (BEGIN, origin, envelope, Bytes::new()),
        _ => return None,
    };
    if envelope.attributes & CROSSED != 0 {
        return None;
    }
    Some(encode(kind, envelope.attributes | CROSSED, &envelope, (origin.time_ms, node), &payload))
}

/// A Message or Begin of version 1. Every daemon that sends a message must give it the same id.
fn encode(kind: u8, attributes: u8, envelope: &Envelope, (time_ms, node): (u64, &SpiffeId), payload: &[u8]) -> Bytes {
    let topic = envelope.topic.as_str();
    let node = node.as_str();
    let mut out = BytesMut::with_capacity(128 + topic.len() + node.len() + payload.len());
    out.put_slice(&[kind, 0, attributes, u8::try_from(topic.len()).unwrap_or(u8::MAX)]);
    out.put_slice(topic.as_bytes());
    out.put_u16(u16::try_from(node.len()).unwrap_or(u16::MAX));
    out.put_slice(node.as_bytes());
    out.put_u64(incarnation(envelope).0);
    out.put_u64(number(envelope));
    out.put_u64(time_ms);
    out.put_u32(envelope.size);
    out.put_slice(&envelope.hash);
    out.put_slice(payload);
    out.freeze()
}

/// In version 1, the process of a daemon numbers its messages. Now a publisher does.
#[must_use]
pub fn incarnation(envelope: &Envelope) -> Incarnation {
    let [a, b, c, d, e, f, g, h, ..] = envelope.publisher.0;
    Incarnation(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

fn id(tenant: TenantId, attributes: u8, [topic, node]: [&[u8]; 2], numbers: [u64; 3], hash: &Digest) -> MessageId {
    let [daemon, number, time_ms] = numbers.map(u64::to_be_bytes);
    let mut hasher = blake3::Hasher::new();
    for field in [ID_DOMAIN, &tenant.0.to_be_bytes(), &[attributes], topic, node, &daemon, &number, &time_ms, hash] {
        hasher.update(&u32::try_from(field.len()).unwrap_or(u32::MAX).to_be_bytes()).update(field);
    }
    MessageId(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> SpiffeId {
        "spiffe://example.org/ns/a/overlaynode/mesh".parse().unwrap()
    }

    fn from_version1(record: &Bytes) -> Option<Bytes> {
        Received::decode(record.clone(), TenantId(0))?.record().map(Record::encode)
    }

    /// A Message of version 1.
    fn version1(hops: u8) -> Bytes {
        let mut record = BytesMut::from(&[MESSAGE, hops, 1, 4][..]);
        record.put_slice(b"news");
        record.put_u16(u16::try_from(node().as_str().len()).unwrap());
        record.put_slice(node().as_str().as_bytes());
        [7, 9, 1_700_000_000_000].into_iter().for_each(|number| record.put_u64(number));
        record.put_u32(5);
        record.put_slice(blake3::hash(b"hello").as_bytes());
        record.put_slice(b"hello");
        record.freeze()
    }

    #[test]
    fn a_message_crosses_once() {
        let Some(new) = from_version1(&version1(0)) else { panic!("not translated") };
        assert_eq!(from_version1(&version1(3)), Some(new.clone()), "whoever forwarded it");
        let Some(Record::Message { envelope, payload, .. }) = Record::decode(new.clone()) else { panic!("{new:?}") };
        assert_eq!((envelope.topic.as_str(), &payload[..], envelope.attributes & 1), ("news", &b"hello"[..], 1));
        assert_eq!(to_version1(&new, &node()), None, "daemons of version 1 have it");

        let origin = Origin { daemon: Incarnation(1), time_ms: 1_700_000_000_000 };
        let own = Envelope { attributes: 0, ..(*envelope).clone() };
        let old = to_version1(&Record::Message { origin, envelope: own.into(), payload }.encode(), &node()).unwrap();
        assert_eq!(old[old.len() - 5..], b"hello"[..]);
        assert_eq!(from_version1(&old), None, "daemons of version 2 have it");
    }

    #[test]
    fn truncated_and_other_records_are_dropped() {
        let record = version1(0);
        for len in 0..record.len() - 5 {
            assert_eq!(from_version1(&record.slice(..len)), None, "{len}");
        }
        for kind in 3..=9 {
            assert_eq!(from_version1(&Bytes::from(vec![kind; 40])), None);
        }
        assert_eq!(to_version1(&Record::GraftAll.encode(), &node()), None);
    }
}
