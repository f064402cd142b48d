//! Control payloads, records and names: a decoded value encodes to the same bytes or value.

use std::fmt::Debug;

use bytes::Bytes;
use overlay_protocol::control::{Hello, HelloReply, MAX_CONTROL_BYTES, Operation, json, parse};
use overlay_protocol::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use overlay_protocol::identity::{SpiffeId, TenantId, Topic};
use overlay_protocol::record::{MAX_ACK_IDS, MAX_OVERDUE_SERIALS, MAX_RECORD_BYTES, Publish, Record};
use overlay_protocol::status::ErrorBody;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::split_selector;

/// The first byte selects the type of the rest.
pub fn payloads(data: &[u8]) {
    let (kind, payload) = split_selector(data);
    match kind % 7 {
        0 => control::<Hello>(payload),
        1 => control::<HelloReply>(payload),
        2 => control::<Operation>(payload),
        3 => control::<ErrorBody>(payload),
        4 => record(payload),
        5 => publish(payload),
        _ => names(payload),
    }
}

fn control<T: DeserializeOwned + Serialize + Debug + PartialEq>(payload: &[u8]) {
    if let Some(value) = parse::<T>(payload) {
        assert!(payload.len() <= MAX_CONTROL_BYTES);
        let text = json(&value);
        // The encoded text may be longer than the original, and then too long.
        let again = parse::<T>(&text);
        assert!(again.as_ref() == Some(&value) || text.len() > MAX_CONTROL_BYTES, "{value:?}");
    }
}

fn record(payload: &[u8]) {
    let Some(record) = Record::decode(Bytes::copy_from_slice(payload)) else { return };
    // Progress may name a cause of a later version, and origins in any order.
    let is_lenient = matches!(record, Record::Progress(_)) && Record::decode(record.encode()).as_ref() == Some(&record);
    assert!(is_lenient || record.encode() == payload, "a record has two encodings");
    match record {
        Record::Message { envelope, payload: body, .. } => {
            assert!(
                payload.len() <= MAX_RECORD_BYTES && body.len() == envelope.size as usize && body.len() <= CHUNK_BYTES
            );
            let id = |tenant| envelope.id(TenantId(tenant));
            assert!(id(0) == id(0) && id(0) != id(1), "the message id does not depend on the tenant");
        }
        Record::Begin { envelope, .. } => {
            let chunks = envelope.chunk_count() as usize;
            assert!(
                (2..=MAX_MESSAGE_BYTES / CHUNK_BYTES).contains(&chunks)
                    && chunks * CHUNK_BYTES >= envelope.size as usize
            );
        }
        Record::Chunk(chunk) => assert!((1..=CHUNK_BYTES).contains(&chunk.bytes.len())),
        Record::Ack(ids) => assert!((1..=MAX_ACK_IDS).contains(&ids.len())),
        Record::Gap { .. } | Record::Prune(_) | Record::GraftAll => {}
        Record::DialTransfers | Record::Receiving | Record::Dropped(_) => {}
        Record::Lag(reports) => assert!(reports.len() <= overlay_protocol::record::MAX_LAG_REPORTS),
        Record::Members(infos) => assert!(infos.iter().all(|info| info.name.len() < 64 && info.peers.len() <= 64)),
        Record::Numbered(label, _) => assert!(label.serial.number > 0),
        Record::Overdue(overdue) => assert!(overdue.serials.len() <= MAX_OVERDUE_SERIALS),
        Record::Sync(number) => assert!(number > 0),
        Record::Want(ranges) => assert!(ranges.len() <= overlay_protocol::record::MAX_RANGES),
        Record::Table(_) | Record::Page(_) | Record::Progress(_) => {}
    }
}

fn publish(payload: &[u8]) {
    if let Some(publish) = Publish::decode(Bytes::copy_from_slice(payload)) {
        assert_eq!(publish.encode(), payload, "a published frame has two encodings");
    }
}

fn names(payload: &[u8]) {
    let Ok(text) = std::str::from_utf8(payload) else { return };
    if let Ok(topic) = text.parse::<Topic>() {
        assert!(topic.as_str() == text && !text.contains('*'));
    }
    if let Ok(tenant) = text.parse::<TenantId>() {
        assert_eq!(tenant.to_string().parse(), Ok(tenant));
    }
    if let Ok(id) = text.parse::<SpiffeId>() {
        assert!(id.as_str() == text && id.covers(&id) && id.without_pod().covers(&id));
        assert_eq!(id.without_pod().as_str().parse(), Ok(id.without_pod()));
    }
}
