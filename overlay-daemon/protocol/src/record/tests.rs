//! Records survive encoding. Truncated, extended and oversized ones do not decode to the same record.

use super::*;
use crate::counts::{Cause, MAX_COUNT, Serial};
use crate::identity::{MAX_TOPIC_BYTES, TenantId};
use crate::message::{PublisherId, chunk_count};

fn envelope(size: u32) -> Arc<Envelope> {
    Arc::new(Envelope {
        attributes: 1,
        topic: "news".parse().unwrap(),
        publisher: PublisherId([6; 16]),
        number: 9,
        previous: MessageId([5; 32]),
        headers: Bytes::from_static(b"text/plain"),
        size,
        hash: [3; 32],
    })
}

const SERIAL: Serial = Serial { origin: Incarnation(7), number: 5 };

fn items() -> Vec<Item> {
    let origin = Incarnation(8);
    let last = Serial { origin: Incarnation(9), number: 0 };
    let contacts = [Contact::None, Contact::Open(origin), Contact::Live(origin)];
    let peers = contacts.map(|contact| (Name(3), contact)).into();
    vec![
        Item::Retirement(Retirement { entry: SERIAL, last, version: 2, generation: 3, is_settled: true }),
        Item::Count(Count { origin, base: 127, have: 128, heard: MAX_COUNT, written: 300, sum: 4, is_retired: true }),
        Item::Row(Row { excluded_zone: Some("zone-a".into()), ..Row::new(origin, "mesh-1".into()) }),
        Item::Row(Row {
            origin,
            version: 6,
            excluded_node: Some("node-a".into()),
            stage: Stage::Done,
            peers,
            ..Row::new(origin, "mesh-0".into())
        }),
    ]
}

fn entries() -> Vec<PageEntry> {
    let trace = |topic: &str| Trace { topic: topic.parse().ok(), number: 4, age_ms: 6 };
    let label = Label { serial: SERIAL, continues: false };
    vec![
        PageEntry::Message { label, age_ms: 3, record: Bytes::from_static(b"record") },
        PageEntry::Lost(SERIAL.origin, trace("news")),
        PageEntry::Evicted(SERIAL, vec![trace(""), trace("news")]),
    ]
}

/// Senders fill their records by these sizes.
#[test]
fn items_and_entries_know_their_sizes() {
    let table = Record::Table(Table { items: items(), ..Table::default() }).encode();
    assert_eq!(table.len(), 13 + items().iter().map(Item::bytes).sum::<usize>());
    let page = Record::Page(Page { is_last: false, entries: entries() }).encode();
    assert_eq!(page.len(), MAX_RECORD_BYTES - Page::CAPACITY + entries().iter().map(PageEntry::bytes).sum::<usize>());
    let range = Range { origin: SERIAL.origin, after: 0, last: MAX_COUNT };
    assert!(Record::decode(Record::Want(vec![range; MAX_RANGES]).encode()).is_some());
    for ranges in [vec![range; MAX_RANGES + 1], vec![Range { last: MAX_COUNT + 1, ..range }]] {
        assert_eq!(Record::decode(Record::Want(ranges).encode()), None);
    }
}

#[test]
fn a_count_has_one_encoding_and_a_limit() {
    let table = |base| {
        let items = vec![Item::Count(Count { base, ..Count::default() })];
        Record::Table(Table { items, ..Table::default() }).encode()
    };
    assert_eq!(Record::decode(table(MAX_COUNT + 1)), None);
    let zero = table(0);
    let overflowing = [&[0x80; 9][..], &[2]].concat();
    for (base, is_valid) in [(&[0x80, 1][..], true), (&[0x80, 0], false), (&overflowing, false)] {
        assert_eq!(Record::decode([&zero[..22], base, &zero[23..]].concat().into()).is_some(), is_valid, "{base:?}");
    }
}

fn all() -> Vec<Record> {
    let label = Label { serial: SERIAL, continues: true };
    let counts = [SERIAL].into_iter().collect();
    let chunk = Chunk { hash: [4; 32], index: 2, bytes: Bytes::from_static(b"chunk") };
    let origin = Origin { daemon: Incarnation(7), time_ms: 1_700_000_000_000 };
    vec![
        Record::Message { origin, envelope: envelope(5), payload: Bytes::from_static(b"hello") },
        Record::Message { origin, envelope: envelope(0), payload: Bytes::new() },
        Record::Begin { origin, envelope: envelope(1_048_576) },
        Record::Chunk(chunk),
        Record::Gap { missed: 12, topic: None },
        Record::Gap { missed: 1, topic: Some("news".parse().unwrap()) },
        Record::Prune(Incarnation(7)),
        Record::GraftAll,
        Record::Ack(vec![MessageId([1; 32]), MessageId([2; 32])]),
        Record::DialTransfers,
        Record::Numbered(label, Record::Begin { origin, envelope: envelope(65_537) }.encode()),
        Record::Sync(3),
        Record::Receiving,
        Record::Dropped(Serial { origin: Incarnation(1), number: 2 }),
        Record::Members(vec![MemberInfo {
            author: Incarnation(7),
            version: 2,
            name: "mesh-0".to_owned(),
            zone: Some("zone-a".to_owned()),
            is_throttling: true,
            peers: vec![PeerInfo { name: "mesh-1".to_owned(), problems: 0x85 }],
        }]),
        Record::Lag(
            [Lag::None, Lag::One(origin.daemon), Lag::Several]
                .map(|lag| LagReport { author: origin.daemon, version: 2, lag, speed: 9, outrun: vec![origin.daemon] })
                .into(),
        ),
        Record::Overdue(Overdue { series: Series::Writes, serials: vec![Serial { origin: origin.daemon, number: 9 }] }),
        Record::Want(vec![Range { origin: origin.daemon, after: 2, last: 9 }]),
        Record::Table(Table { mesh_age_ms: 8, synced: 3, items: items() }),
        Record::Page(Page { is_last: true, entries: entries() }),
        Record::Progress(Progress { doubt: None, reached: Reached::Counts { counts, is_exact: true } }),
        Record::Progress(Progress { doubt: Some((Cause::Partition, 7)), reached: Reached::Unchanged }),
        Record::Progress(Progress { doubt: Some((Cause::Starting, 0)), reached: Reached::Uncounted }),
    ]
}

#[test]
fn records_survive_encoding() {
    for record in all() {
        assert_eq!(Record::decode(record.encode()).as_ref(), Some(&record));
    }
}

#[test]
fn a_truncated_or_extended_record_does_not_decode_to_the_original() {
    for record in all() {
        let whole = record.encode();
        for cut in 0..whole.len() {
            let part = Record::decode(whole.slice(..cut));
            // Some truncated records are valid, with a shorter chunk or list of ids, but never equal.
            assert_ne!(part.as_ref(), Some(&record), "{record:?} cut at {cut}");
        }
        let mut long = BytesMut::from(&whole[..]);
        long.put_u8(0);
        assert_ne!(Record::decode(long.freeze()), Some(record));
    }
}

/// I-3: limits are checked before anything is kept.
#[test]
fn sizes_above_their_limits_are_rejected() {
    let origin = Origin { daemon: Incarnation(7), time_ms: 0 };
    let mut message = BytesMut::from(&Record::Begin { origin, envelope: envelope(65_537) }.encode()[..]);
    assert!(Record::decode(message.clone().freeze()).is_some());
    let size = message.len() - 36;
    message[size..size + 4].copy_from_slice(&1_048_577_u32.to_be_bytes());
    assert_eq!(Record::decode(message.clone().freeze()), None, "over 1 MiB");
    message[size..size + 4].copy_from_slice(&65_536_u32.to_be_bytes());
    assert_eq!(Record::decode(message.freeze()), None, "a Begin that should be a Message");
}

/// F8: ids are counted from the number of bytes before any is decoded. Decoded, they take hardly more
/// memory than the frame did.
#[test]
fn f8_acknowledged_ids_are_counted_before_they_are_decoded() {
    let acknowledge = |ids: usize| {
        let mut bytes = BytesMut::from(&[ACK][..]);
        bytes.put_bytes(7, 32 * ids);
        bytes.freeze()
    };
    let Some(Record::Ack(ids)) = Record::decode(acknowledge(MAX_ACK_IDS)) else { panic!("too many") };
    assert_eq!(ids.len(), MAX_ACK_IDS);
    assert!(ids.capacity() * size_of::<MessageId>() <= 2 * acknowledge(MAX_ACK_IDS).len());
    for ids in [MAX_ACK_IDS + 1, 29_000] {
        assert_eq!(Record::decode(acknowledge(ids)), None, "{ids} ids");
    }
}

/// F8: a page can carry a Message that has the longest topic, headers and payload.
#[test]
fn f8_the_longest_record_is_a_page_with_a_message() {
    let topic = "t".repeat(MAX_TOPIC_BYTES).parse().unwrap();
    let headers = Bytes::from(vec![0; MAX_HEADERS_BYTES]);
    let envelope = Envelope { topic, headers: headers.clone(), ..(*envelope(CHUNK_BYTES as u32)).clone() };
    let origin = Origin { daemon: Incarnation(7), time_ms: 0 };
    let payload = Bytes::from(vec![0; CHUNK_BYTES]);
    let record = Record::Message { origin, envelope: envelope.into(), payload: payload.clone() };
    assert_eq!(record.encode().len(), MAX_MESSAGE_RECORD_BYTES);
    let entry =
        PageEntry::Message { label: Label { serial: SERIAL, continues: true }, age_ms: 0, record: record.encode() };
    assert!(Record::Page(Page { is_last: true, entries: vec![entry] }).encode().len() <= MAX_RECORD_BYTES);
    assert_eq!(Publish::Message { number: 1, headers, payload }.encode().len(), MAX_PUBLISH_BYTES);
}

#[test]
fn publish_records_survive_encoding() {
    let headers = Bytes::from_static(b"text/plain");
    for record in [
        Publish::Message { number: 1, headers: headers.clone(), payload: Bytes::from_static(b"hello") },
        Publish::Message { number: u64::MAX, headers: Bytes::new(), payload: Bytes::new() },
        Publish::Begin { number: 2, headers, size: 70_000, hash: [1; 32] },
        Publish::Chunk(Chunk { hash: [4; 32], index: 2, bytes: Bytes::from_static(b"chunk") }),
    ] {
        assert_eq!(Publish::decode(record.encode()), Some(record));
    }
}

#[test]
fn chunks_join_to_the_payload() {
    for (size, expected) in [(65_536, 0), (65_537, 2), (131_072, 2), (1_048_576, 16)] {
        let payload = Bytes::from(vec![7; size as usize]);
        assert_eq!(chunk_count(size), expected);
        let joined: Vec<u8> = split_chunks(&payload, [0; 32]).flat_map(|p| p.bytes.to_vec()).collect();
        assert_eq!(joined, payload);
    }
}

#[test]
fn every_field_changes_the_id() {
    let base = (*envelope(5)).clone();
    let id = |e: &Envelope, t| e.id(TenantId(t));
    let changed = [
        Envelope { attributes: 0, ..base.clone() },
        Envelope { topic: "new".parse().unwrap(), ..base.clone() },
        Envelope { publisher: PublisherId([7; 16]), ..base.clone() },
        Envelope { number: 10, ..base.clone() },
        Envelope { previous: MessageId([7; 32]), ..base.clone() },
        Envelope { headers: Bytes::new(), ..base.clone() },
        Envelope { size: 6, ..base.clone() },
        Envelope { hash: [4; 32], ..base.clone() },
    ];
    for other in &changed {
        assert_ne!(id(&base, 0), id(other, 0), "{other:?}");
    }
    assert_ne!(id(&base, 0), id(&base, 1));
}
