//! Numbered messages, the request for a range of numbers, and the pages that answer it.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{MAX_RECORD_BYTES, decode_all, decode_flag, decode_topic, encode_topic};
use crate::counts::{Serial, decode_count};
use crate::identity::{Incarnation, Topic};
use crate::message::take;

/// Ranges of one Want, at most.
pub const MAX_RANGES: usize = 1_024;

/// What an origin says about a message that it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    /// Its number.
    pub serial: Serial,
    /// Whether the publisher's previous message has a lower number of the same origin, if it can be had at all.
    pub continues: bool,
}

impl Label {
    /// Bytes of a Numbered record before the Message or Begin in it.
    pub const PREFIX_BYTES: usize = 1 + 16 + 1;

    pub(super) fn encode(self, out: &mut BytesMut) {
        self.serial.encode(out);
        out.put_u8(u8::from(self.continues));
    }

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        Some(Self { serial: Serial::decode(from).filter(|serial| serial.number > 0)?, continues: decode_flag(from)? })
    }
}

/// The numbers of an origin after `after`, up to and including `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The origin.
    pub origin: Incarnation,
    /// The number before the first one.
    pub after: u64,
    /// The last number.
    pub last: u64,
}

impl Range {
    pub(super) fn encode(self, out: &mut BytesMut) {
        [self.origin.0, self.after, self.last].into_iter().for_each(|number| out.put_u64(number));
    }

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        let origin = Incarnation(from.try_get_u64().ok()?);
        Some(Self { origin, after: decode_count(from)?, last: decode_count(from)? })
    }
}

/// The newest message of a topic that the sender does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// None stands for any topic.
    pub topic: Option<Topic>,
    /// Its number.
    pub number: u64,
    /// Milliseconds since it was published.
    pub age_ms: u64,
}

impl Trace {
    /// Bytes of the encoding of one with this topic.
    #[must_use]
    pub fn bytes(topic: Option<&Topic>) -> usize {
        17 + topic.map_or(0, |topic| topic.as_str().len())
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.number);
        out.put_u64(self.age_ms);
        encode_topic(self.topic.as_ref(), out);
    }

    fn decode(from: &mut Bytes) -> Option<Self> {
        Some(Self { number: decode_count(from)?, age_ms: from.try_get_u64().ok()?, topic: decode_topic(from)? })
    }
}

/// A part of the answer to a Want.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Whether the answer ends with it.
    pub is_last: bool,
    /// The oldest first.
    pub entries: Vec<PageEntry>,
}

/// What the sender of a [`Page`] has for one number, or for all up to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageEntry {
    /// A message. The chunks of a large one follow the page.
    Message {
        /// Its number.
        label: Label,
        /// Milliseconds since it was published.
        age_ms: u32,
        /// Its Message or Begin.
        record: Bytes,
    },
    /// It has no message with this number of this origin.
    Lost(Incarnation, Trace),
    /// It has evicted everything up to this number. The traces say on which topics.
    Evicted(Serial, Vec<Trace>),
}

impl Page {
    /// Bytes of entries that a page has capacity for.
    pub const CAPACITY: usize = MAX_RECORD_BYTES - 2;

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.reserve(1 + self.entries.iter().map(PageEntry::bytes).sum::<usize>());
        out.put_u8(u8::from(self.is_last));
        self.entries.iter().for_each(|entry| entry.encode(out));
    }

    pub(super) fn decode(mut from: Bytes) -> Option<Self> {
        Some(Self { is_last: decode_flag(&mut from)?, entries: decode_all(from, PageEntry::decode)? })
    }
}

impl PageEntry {
    /// Bytes of its encoding.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let of_trace = |trace: &Trace| Trace::bytes(trace.topic.as_ref());
        match self {
            Self::Message { record, .. } => 26 + record.len(),
            Self::Lost(_, trace) => 9 + of_trace(trace),
            Self::Evicted(_, traces) => 19 + traces.iter().map(of_trace).sum::<usize>(),
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Message { label, age_ms, record } => {
                out.put_u8(0);
                label.encode(out);
                out.put_u32(*age_ms);
                out.put_u32(u32::try_from(record.len()).unwrap_or(u32::MAX));
                out.put_slice(record);
            }
            Self::Lost(origin, trace) => {
                out.put_u8(1);
                out.put_u64(origin.0);
                trace.encode(out);
            }
            Self::Evicted(base, traces) => {
                out.put_u8(2);
                base.encode(out);
                out.put_u16(u16::try_from(traces.len()).unwrap_or(u16::MAX));
                traces.iter().for_each(|trace| trace.encode(out));
            }
        }
    }

    fn decode(from: &mut Bytes) -> Option<Self> {
        Some(match from.try_get_u8().ok()? {
            0 => {
                let label = Label::decode(from)?;
                let age_ms = from.try_get_u32().ok()?;
                let len = usize::try_from(from.try_get_u32().ok()?).ok()?;
                Self::Message { label, age_ms, record: take(from, len)? }
            }
            1 => Self::Lost(Incarnation(from.try_get_u64().ok()?), Trace::decode(from)?),
            2 => {
                let base = Serial::decode(from)?;
                let count = from.try_get_u16().ok()?;
                let trace = |_| Trace::decode(from).filter(|trace| trace.number <= base.number);
                Self::Evicted(base, (0..count).map(trace).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}
