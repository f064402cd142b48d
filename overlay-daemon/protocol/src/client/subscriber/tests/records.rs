//! The text of positions, and messages in chunks.

use super::*;
use crate::client::subscriber::reassembly::{Reassembly, Received};
use crate::frame::CHUNK_BYTES;
use crate::record::split_chunks;

#[test]
fn a_position_without_counts_has_the_text_of_version_1() {
    let text = format!("5.0000000000000001.{}", "09".repeat(32));
    for (position, text) in [(Position::uncounted(5, None), "5"), (Position::uncounted(5, last_message(9)), &text)] {
        assert_eq!(position.to_string(), text.to_owned());
        assert_eq!(text.parse(), Ok(position));
    }
}

#[test]
fn a_counted_position_is_short_and_names_its_last_message_only_if_it_is_inexact() {
    for (origins, max_bytes) in [(5, 200), (MAX_LISTED as u64, 2_048)] {
        let pairs: Vec<_> = (0..origins).map(|origin| (u64::MAX - origin, 1 << 62)).collect();
        let inexact = Position { last: last_message(9), is_exact: false, ..exact_position(&pairs) };
        let text = inexact.to_string();
        assert!(text.starts_with("v2.") && text.len() <= max_bytes, "{text}");
        assert_eq!(text.parse(), Ok(inexact.clone()));
        assert_eq!(Position { is_exact: true, ..inexact }.to_string().parse(), Ok(exact_position(&pairs)));
    }
}

#[test]
fn other_texts_are_refused_and_later_versions_are_named() {
    let whole = exact_position(&[(1, 1)]).to_string();
    for text in ["", "x", "1.", "1.2", "v1.5", "v2.", "v2.!", "very.odd", &whole[..whole.len() - 2], &whole[..15]] {
        assert_eq!(text.parse::<Position>(), Err(PositionError::Invalid), "{text}");
    }
    for index in 3..whole.len() {
        let mut mistyped = whole.clone();
        mistyped.replace_range(index..=index, if &whole[index..=index] == "A" { "Q" } else { "A" });
        assert_eq!(mistyped.parse::<Position>(), Err(PositionError::Invalid), "{mistyped}");
    }
    assert_eq!("v3.x".parse::<Position>(), Err(PositionError::Version(3)));
}

/// The records of a message of this size: a Begin with the number 7 of origin 1, and its chunks.
fn chunked(size: usize) -> Vec<Record> {
    let payload = Bytes::from(vec![1; size]);
    let begin = Record::Begin { origin: ORIGIN, envelope: envelope(1, &payload) };
    let chunks = split_chunks(&payload, blake3::hash(&payload).into()).map(Record::Chunk);
    std::iter::once(numbered(serial(1, 7), &begin)).chain(chunks).collect()
}

fn deliveries(records: &[Record]) -> Result<Vec<Received>, InvalidEvent> {
    let mut reassembly = Reassembly::default();
    let mut deliveries = Vec::new();
    for record in records {
        if let Some(received) = reassembly.handle_event(record.encode(), TenantId(0))? {
            deliveries.push(received);
        }
    }
    Ok(deliveries)
}

#[test]
fn chunks_become_a_message_with_the_number_of_their_begin() {
    let all = deliveries(&chunked(CHUNK_BYTES * 3 + 1)).unwrap();
    let [Received::Message(message)] = &all[..] else { panic!("{all:?}") };
    assert_eq!(message.payload.len(), CHUNK_BYTES * 3 + 1);
    assert_eq!(message.serial, Some(serial(1, 7)));
}

#[test]
fn a_payload_that_does_not_match_its_hash_is_not_delivered() {
    for bytes in [vec![9; CHUNK_BYTES], vec![1; 7]] {
        let mut forged = chunked(CHUNK_BYTES * 2);
        let Record::Chunk(last) = &mut forged[2] else { panic!() };
        last.bytes = bytes.into();
        assert!(matches!(deliveries(&forged), Err(InvalidEvent::Payload(_))));
    }
    let forged = Record::Message { origin: ORIGIN, envelope: envelope(1, b"hello"), payload: "hellO".into() };
    assert!(matches!(deliveries(&[forged]), Err(InvalidEvent::Payload(_))));
}

#[test]
fn events_out_of_order_are_invalid() {
    let [begin, first, _, third]: [Record; 4] = chunked(CHUNK_BYTES * 3).try_into().unwrap();
    assert!(deliveries(&[begin.clone(), first.clone(), third]).is_err());
    let numbered_gap = numbered(serial(1, 1), &Record::Gap { missed: 1, topic: None });
    for records in [&[first][..], &[begin, message(2)], &[Record::GraftAll], &[numbered_gap]] {
        assert_eq!(deliveries(records).unwrap_err(), InvalidEvent::Record);
    }
}
