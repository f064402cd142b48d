//! The rules of a subscriber, each with records that a daemon would send.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::counts::{Cause, Counts, MAX_LISTED, Serial};
use crate::doubt::Doubt;
use crate::identity::{Incarnation, TenantId, Topic};
use crate::message::{Envelope, MessageId, Origin, PublisherId};
use crate::record::{Label, Progress, Reached, Record};
use crate::time::{Millis, Time};

mod records;
mod following;
mod reading;
mod sharing;

const EPOCH: u64 = 1_700_000_000_000;
/// The flows of a reader with one topic.
const MAX_FLOWS: usize = TableSizes::DEFAULT.reader_flows + 1;

/// The time `ms` milliseconds after the test began.
fn at(ms: u64) -> Time {
    Time { now: Millis(ms), unix_ms: EPOCH + ms }
}

fn news() -> Topic {
    "news".parse().unwrap()
}

fn serial(origin: u64, number: u64) -> Serial {
    Serial { origin: Incarnation(origin), number }
}

/// Counts from pairs of an origin and its number.
fn counts(pairs: &[(u64, u64)]) -> Counts {
    pairs.iter().map(|(origin, number)| serial(*origin, *number)).collect()
}

/// An exact position with these counts.
fn exact_position(pairs: &[(u64, u64)]) -> Position {
    Position { unix_ms: EPOCH, last: None, counts: Some(counts(pairs)), is_exact: true }
}

/// The last message of a position: the daemon that has delivered it, and an id that is made from `number`.
fn last_message(number: u8) -> Option<(Incarnation, MessageId)> {
    Some((Incarnation(1), MessageId([number; 32])))
}

fn envelope(number: u64, payload: &[u8]) -> Arc<Envelope> {
    Arc::new(Envelope {
        attributes: 0,
        topic: news(),
        publisher: PublisherId([9; 16]),
        number,
        previous: if number == 1 { MessageId::NONE } else { MessageId([1; 32]) },
        headers: Bytes::new(),
        size: payload.len().try_into().unwrap(),
        hash: blake3::hash(payload).into(),
    })
}

const ORIGIN: Origin = Origin { daemon: Incarnation(1), time_ms: EPOCH };

fn message(number: u64) -> Record {
    Record::Message { origin: ORIGIN, envelope: envelope(number, b"hello"), payload: "hello".into() }
}

fn numbered(serial: Serial, record: &Record) -> Record {
    Record::Numbered(Label { serial, continues: false }, record.encode())
}
