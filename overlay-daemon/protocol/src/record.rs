//! The binary payloads: what publishers, subscribers and daemons send. Decides whether bytes are a
//! well-formed record; copies no payload.
//!
//! A record's first byte is its kind. Events and gossip share the layouts, so that a daemon passes
//! on the bytes that it received.

mod page;
mod table;
mod overdue;
mod lag;
mod member;
mod progress;

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::counts::Serial;
use crate::frame::CHUNK_BYTES;
use crate::identity::Incarnation;
use crate::identity::Topic;
use crate::message::{Digest, Envelope, MAX_ENVELOPE, MAX_HEADERS_BYTES, MessageId, Origin, array, take};

pub use lag::{Lag, LagReport, MAX_LAG_REPORTS};
pub use member::{MemberInfo, PeerInfo};
pub use overdue::{MAX_OVERDUE_SERIALS, Overdue, Series};
pub use page::{Label, MAX_RANGES, Page, PageEntry, Range, Trace};
pub use progress::{Progress, Reached};
pub use table::{Contact, Count, Item, Name, Retirement, Row, Stage, Table};

/// The version of these records, which daemons tell each other in HELLO.
pub const VERSION: u16 = 9;
/// The lowest version of a daemon that accepts [`Follow::visited`](crate::control::Follow::visited).
pub const VISITED_VERSION: u16 = 9;
/// The lowest version that a daemon may name in HELLO.
pub const MIN_DAEMON_VERSION: u16 = 8;
/// The lowest version that a client may name in HELLO. Later ones have changed nothing that a client receives.
pub const MIN_CLIENT_VERSION: u16 = 5;
/// Messages that one ACK lists, at most.
pub const MAX_ACK_IDS: usize = 1_024;
/// Bytes of the largest record of a message: its envelope and payload are as long as they may be.
pub const MAX_MESSAGE_RECORD_BYTES: usize = 1 + MAX_ENVELOPE + CHUNK_BYTES;
/// Bytes of the largest payload of an EVENT or gossip frame. Such a record fits into it with the heads of a [`Page`]. It
/// is part of the protocol, since peers fill their pages up to this size.
pub const MAX_RECORD_BYTES: usize = 66_974;
/// What precedes a chunk's bytes: its kind, the message's hash and the chunk's index.
pub const CHUNK_PREFIX_BYTES: usize = 1 + 32 + 4;
/// Bytes of the largest payload of a publisher's frame.
pub const MAX_PUBLISH_BYTES: usize = 1 + 8 + 2 + MAX_HEADERS_BYTES + CHUNK_BYTES;

// The kinds 4, 5 and 9 to 12 are reserved.
const MESSAGE: u8 = 0;
const BEGIN: u8 = 1;
const CHUNK: u8 = 2;
const GAP: u8 = 3;
const PRUNE: u8 = 6;
const GRAFT_ALL: u8 = 7;
const ACK: u8 = 8;
const DIAL_TRANSFERS: u8 = 13;
const NUMBERED: u8 = 14;
const TABLE: u8 = 15;
const SYNC: u8 = 16;
const WANT: u8 = 17;
const PAGE: u8 = 18;
const PROGRESS: u8 = 19;
const OVERDUE: u8 = 20;
const RECEIVING: u8 = 21;
const LAG: u8 = 22;
const MEMBERS: u8 = 23;
const DROPPED: u8 = 24;

/// One record of an EVENT or gossip frame. Pruning and grafting are Plumtree's (Leitão, Pereira and Rodrigues, SRDS
/// 2007).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A message with its payload, at most 64 KiB.
    Message {
        /// Which daemon accepted it.
        origin: Origin,
        /// What it is.
        envelope: Arc<Envelope>,
        /// Its bytes.
        payload: Bytes,
    },
    /// A message whose payload follows in chunks.
    Begin {
        /// Which daemon accepted it.
        origin: Origin,
        /// What it is.
        envelope: Arc<Envelope>,
    },
    /// One chunk of a payload.
    Chunk(Chunk),
    /// Events that this subscription did not get.
    Gap {
        /// How many, at least.
        missed: u32,
        /// Of which topic; none if they were of several.
        topic: Option<Topic>,
    },
    /// Don't push the messages of this origin, only announce them.
    Prune(Incarnation),
    /// Push the messages of every origin.
    GraftAll,
    /// Messages that the sender has, in answer to the daemon that accepted them.
    Ack(Vec<MessageId>),
    /// Dial a session for objects.
    DialTransfers,
    /// A Message or Begin, not yet decoded, with its number. As an event, it raises the count of its origin.
    Numbered(Label, Bytes),
    /// Changes of the sender's table.
    Table(Table),
    /// Tell all changes of your table, and then repeat this number, which is not 0.
    Sync(u32),
    /// Send these messages, and from now on push those of their origins.
    Want(Vec<Range>),
    /// A part of the answer to that.
    Page(Page),
    /// How far a subscription has come.
    Progress(Progress),
    /// You are behind while you lack these numbers.
    Overdue(Overdue),
    /// The chunks that you have sent are still arriving.
    Receiving,
    /// The sender had no capacity for this message, and will ask for it.
    Dropped(Serial),
    /// News about daemons that lag, or have caught up.
    Lag(Vec<LagReport>),
    /// What daemons say about themselves.
    Members(Vec<MemberInfo>),
}

/// One chunk of a payload over 64 KiB: 65,536 bytes, the last one fewer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The BLAKE3-256 of the whole payload.
    pub hash: Digest,
    /// Its index, from 0.
    pub index: u32,
    /// 1 to 65,536 bytes.
    pub bytes: Bytes,
}

impl Record {
    /// Decodes the payload of an EVENT or gossip frame; none if it is malformed.
    #[must_use]
    pub fn decode(mut from: Bytes) -> Option<Self> {
        let record = match from.try_get_u8().ok()? {
            MESSAGE => {
                let (origin, envelope) = decode_head(&mut from)?;
                let whole = envelope.chunk_count() == 0 && from.len() == envelope.size as usize;
                return whole.then_some(Self::Message { origin, envelope, payload: from });
            }
            BEGIN => {
                let (origin, envelope) = decode_head(&mut from)?;
                if envelope.chunk_count() == 0 {
                    return None;
                }
                Self::Begin { origin, envelope }
            }
            CHUNK => return Chunk::decode(from).map(Self::Chunk),
            GAP => Self::Gap { missed: from.try_get_u32().ok()?, topic: decode_topic(&mut from)? },
            NUMBERED => return Some(Self::Numbered(Label::decode(&mut from)?, from)),
            TABLE => return Table::decode(from).map(Self::Table),
            SYNC => Self::Sync(from.try_get_u32().ok().filter(|number| *number != 0)?),
            WANT => return decode_all(from, Range::decode).filter(|all| all.len() <= MAX_RANGES).map(Self::Want),
            PAGE => return Page::decode(from).map(Self::Page),
            PROGRESS => return Progress::decode(from).map(Self::Progress),
            OVERDUE => return Overdue::decode(from).map(Self::Overdue),
            RECEIVING => Self::Receiving,
            DROPPED => Self::Dropped(Serial::decode(&mut from)?),
            LAG => {
                return decode_all(from, LagReport::decode).filter(|all| all.len() <= MAX_LAG_REPORTS).map(Self::Lag);
            }
            MEMBERS => return decode_all(from, MemberInfo::decode).map(Self::Members),
            PRUNE => Self::Prune(Incarnation(from.try_get_u64().ok()?)),
            GRAFT_ALL => Self::GraftAll,
            ACK => {
                let count = from.len() / 32;
                if !from.len().is_multiple_of(32) || !(1..=MAX_ACK_IDS).contains(&count) {
                    return None;
                }
                Self::Ack((0..count).map_while(|_| array(&mut from).map(MessageId)).collect())
            }
            DIAL_TRANSFERS => Self::DialTransfers,
            _ => return None,
        };
        from.is_empty().then_some(record)
    }

    /// The record as a frame's payload.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Message { origin, envelope, payload } => {
                out.reserve(128 + envelope.topic.as_str().len() + envelope.headers.len() + payload.len());
                encode_head(MESSAGE, origin, envelope, &mut out);
                out.put_slice(payload);
            }
            Self::Begin { origin, envelope } => encode_head(BEGIN, origin, envelope, &mut out),
            Self::Chunk(chunk) => chunk.encode(&mut out),
            Self::Gap { missed, topic } => {
                out.put_u8(GAP);
                out.put_u32(*missed);
                encode_topic(topic.as_ref(), &mut out);
            }
            Self::Numbered(label, record) => {
                out.reserve(Label::PREFIX_BYTES + record.len());
                out.put_u8(NUMBERED);
                label.encode(&mut out);
                out.put_slice(record);
            }
            Self::Table(table) => {
                out.put_u8(TABLE);
                table.encode(&mut out);
            }
            Self::Sync(number) => {
                out.put_u8(SYNC);
                out.put_u32(*number);
            }
            Self::Want(ranges) => {
                out.put_u8(WANT);
                ranges.iter().for_each(|range| range.encode(&mut out));
            }
            Self::Page(page) => {
                out.put_u8(PAGE);
                page.encode(&mut out);
            }
            Self::Progress(progress) => {
                out.put_u8(PROGRESS);
                progress.encode(&mut out);
            }
            Self::Overdue(overdue) => {
                out.put_u8(OVERDUE);
                overdue.encode(&mut out);
            }
            Self::Receiving => out.put_u8(RECEIVING),
            Self::Dropped(serial) => {
                out.put_u8(DROPPED);
                serial.encode(&mut out);
            }
            Self::Lag(reports) => {
                out.put_u8(LAG);
                for report in reports {
                    report.encode(&mut out);
                }
            }
            Self::Members(infos) => {
                out.put_u8(MEMBERS);
                for info in infos {
                    info.encode(&mut out);
                }
            }
            Self::Prune(origin) => {
                out.put_u8(PRUNE);
                out.put_u64(origin.0);
            }
            Self::GraftAll => out.put_u8(GRAFT_ALL),
            Self::DialTransfers => out.put_u8(DIAL_TRANSFERS),
            Self::Ack(ids) => {
                out.reserve(1 + 32 * ids.len());
                out.put_u8(ACK);
                ids.iter().take(MAX_ACK_IDS).for_each(|id| out.put_slice(&id.0));
            }
        }
        out.freeze()
    }
}

fn decode_flag(from: &mut Bytes) -> Option<bool> {
    from.try_get_u8().ok().filter(|flag| *flag <= 1).map(|flag| flag == 1)
}

/// Decodes one value after the other until no byte is left.
fn decode_all<T>(mut from: Bytes, decode: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| from.has_remaining().then(|| decode(&mut from))).collect()
}

/// A topic after its length. The length 0 stands for no particular topic.
fn encode_topic(topic: Option<&Topic>, out: &mut BytesMut) {
    let topic = topic.map_or("", Topic::as_str);
    out.put_u8(u8::try_from(topic.len()).unwrap_or(u8::MAX));
    out.put_slice(topic.as_bytes());
}

fn decode_topic(from: &mut Bytes) -> Option<Option<Topic>> {
    match usize::from(from.try_get_u8().ok()?) {
        0 => Some(None),
        len => std::str::from_utf8(&take(from, len)?).ok()?.parse().ok().map(Some),
    }
}

fn encode_head(kind: u8, origin: &Origin, envelope: &Envelope, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_u64(origin.daemon.0);
    out.put_u64(origin.time_ms);
    envelope.encode(out);
}

fn decode_head(from: &mut Bytes) -> Option<(Origin, Arc<Envelope>)> {
    let origin = Origin { daemon: Incarnation(from.try_get_u64().ok()?), time_ms: from.try_get_u64().ok()? };
    Some((origin, Arc::new(Envelope::decode(from)?)))
}

impl Chunk {
    fn decode(mut from: Bytes) -> Option<Self> {
        let hash = array(&mut from)?;
        let index = from.try_get_u32().ok()?;
        (1..=CHUNK_BYTES).contains(&from.len()).then_some(Self { hash, index, bytes: from })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.reserve(CHUNK_PREFIX_BYTES + self.bytes.len());
        out.put_u8(CHUNK);
        out.put_slice(&self.hash);
        out.put_u32(self.index);
        out.put_slice(&self.bytes);
    }
}

/// What a publisher's frames say, after the START that named the topic.
///
/// `number` is the message's [`Envelope::number`]. A publisher that has several messages in flight gives it, so that
/// none overtakes a rejected one. 0 stands for the next number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Publish {
    /// A message, at most 64 KiB.
    Message {
        /// Its number.
        number: u64,
        /// See [`Envelope::headers`].
        headers: Bytes,
        /// Its bytes.
        payload: Bytes,
    },
    /// A larger message, whose chunks follow on the same stream, in order.
    Begin {
        /// Its number.
        number: u64,
        /// See [`Envelope::headers`].
        headers: Bytes,
        /// Bytes of the payload.
        size: u32,
        /// The payload's BLAKE3-256.
        hash: Digest,
    },
    /// One of its chunks.
    Chunk(Chunk),
}

impl Publish {
    /// A message of at most 64 KiB with the next number.
    #[must_use]
    pub fn message(payload: impl Into<Bytes>) -> Self {
        Self::Message { number: 0, headers: Bytes::new(), payload: payload.into() }
    }

    /// The start of a larger message with the next number.
    #[must_use]
    pub const fn begin(size: u32, hash: Digest) -> Self {
        Self::Begin { number: 0, headers: Bytes::new(), size, hash }
    }

    /// Whether the payload of a publisher's frame is the beginning or a chunk of a larger message.
    #[must_use]
    pub fn is_part_of_upload(payload: &[u8]) -> bool {
        matches!(payload.first(), Some(&(BEGIN | CHUNK)))
    }

    /// Decodes the payload of a publisher's frame; none if it is malformed. A `size` or payload
    /// past its limit is well-formed: the answer to it is 413, not 400.
    #[must_use]
    pub fn decode(mut from: Bytes) -> Option<Self> {
        let kind = from.try_get_u8().ok()?;
        if kind == CHUNK {
            return Chunk::decode(from).map(Self::Chunk);
        }
        let number = from.try_get_u64().ok()?;
        let headers_len = usize::from(from.try_get_u16().ok()?);
        let headers = take(&mut from, headers_len).filter(|headers| headers.len() <= MAX_HEADERS_BYTES)?;
        let headers = Bytes::copy_from_slice(&headers); // a slice would keep the whole frame alive
        match kind {
            MESSAGE => Some(Self::Message { number, headers, payload: from }),
            BEGIN => {
                let size = from.try_get_u32().ok()?;
                let hash = array(&mut from)?;
                if !from.is_empty() {
                    return None;
                }
                Some(Self::Begin { number, headers, size, hash })
            }
            _ => None,
        }
    }

    /// The record as a frame's payload.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        let mut head = |kind, number, headers: &Bytes, more| {
            out.reserve(11 + headers.len() + more);
            out.put_u8(kind);
            out.put_u64(number);
            out.put_u16(u16::try_from(headers.len()).unwrap_or(u16::MAX));
            out.put_slice(headers);
        };
        match self {
            Self::Message { number, headers, payload } => {
                head(MESSAGE, *number, headers, payload.len());
                out.put_slice(payload);
            }
            Self::Begin { number, headers, size, hash } => {
                head(BEGIN, *number, headers, 36);
                out.put_u32(*size);
                out.put_slice(hash);
            }
            Self::Chunk(chunk) => chunk.encode(&mut out),
        }
        out.freeze()
    }
}

/// Whether an encoded record is a [`Page`].
pub fn is_page(payload: &[u8]) -> bool {
    payload.first() == Some(&PAGE)
}

/// `payload` in chunks that share its memory.
pub fn split_chunks(payload: &Bytes, hash: Digest) -> impl Iterator<Item = Chunk> {
    let payload = payload.clone();
    (0..).map_while(move |index: u32| {
        let start = (index as usize).checked_mul(CHUNK_BYTES).filter(|start| *start < payload.len())?;
        let end = payload.len().min(start + CHUNK_BYTES);
        Some(Chunk { hash, index, bytes: payload.slice(start..end) })
    })
}

#[cfg(test)]
mod tests;
