//! What daemons tell each other about origins: their counts, their peers, and their retirement.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use unsigned_varint::{decode, encode};

use super::{decode_all, decode_flag};
use crate::counts::{MAX_COUNT, Serial};
use crate::identity::Incarnation;
use crate::limits::MAX_PEERS;

/// Entries in the list of a [`Row`], at most: each configured peer, and as many sessions with others.
const MAX_ROW_PEERS: usize = 2 * MAX_PEERS;

/// The changes of the sender's table since its last such record in this session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// For how many milliseconds the mesh has counted its messages.
    pub mesh_age_ms: u64,
    /// If not 0: with this record, the sender has told everything that it knew when it got the Sync with this number.
    pub synced: u32,
    /// First the retirements, then the counts, then the rows.
    pub items: Vec<Item>,
}

/// One change of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// An origin has ended.
    Retirement(Retirement),
    /// What the sender has of an origin.
    Count(Count),
    /// What an origin says about itself.
    Row(Row),
}

/// Says that an origin has ended. A position that has passed `entry` covers `last`, and need not list it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retirement {
    /// Its own number, in the count of the origin that wrote it.
    pub entry: Serial,
    /// The origin that has ended, and its last number.
    pub last: Serial,
    /// The version of that origin's last row.
    pub version: u64,
    /// One more than the highest of any retirement that its author knew (a Lamport clock).
    pub generation: u64,
    /// Whether the sender knows that every daemon has it.
    pub is_settled: bool,
}

/// What a daemon has of one origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The origin.
    pub origin: Incarnation,
    /// The messages up to this number are evicted.
    pub base: u64,
    /// It can answer for every number up to this one.
    pub have: u64,
    /// Up to this number, a message may have been accepted.
    pub heard: u64,
    /// The number of the last write of values that the origin may have accepted.
    pub written: u64,
    /// A running checksum of the messages up to `have`.
    pub sum: u32,
    /// Whether the origin is retired. A receiver that has forgotten it then ignores this.
    pub is_retired: bool,
}

/// The name of a daemon, which outlasts its processes: the first 8 bytes of the BLAKE3 of its configured name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(pub u64);

impl From<&str> for Name {
    fn from(name: &str) -> Self {
        Self(blake3::hash(name.as_bytes()).as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes))
    }
}

/// What an origin says about itself. Only that origin writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The origin.
    pub origin: Incarnation,
    /// A higher version replaces a lower one.
    pub version: u64,
    /// Its name.
    pub name: Name,
    /// Its node, if it lets no peer there confirm its messages.
    pub excluded_node: Option<Name>,
    /// Its zone, if it lets no peer there confirm its messages, and relies on the others that say the same.
    pub excluded_zone: Option<Name>,
    /// Whether it is about to end.
    pub stage: Stage,
    /// Its peers.
    pub peers: Vec<(Name, Contact)>,
}

impl Row {
    /// The first row of an origin.
    #[must_use]
    pub fn new(origin: Incarnation, name: Name) -> Self {
        Self {
            origin,
            version: 1,
            name,
            excluded_node: None,
            excluded_zone: None,
            stage: Stage::Running,
            peers: Vec::new(),
        }
    }

    /// Whether one of two origins may confirm messages of the other, if they are peers.
    #[must_use]
    pub fn may_confirm(&self, other: &Self) -> bool {
        let exclude_same_node = self.excluded_node.is_some() && self.excluded_node == other.excluded_node;
        let exclude_same_zone = self.excluded_zone.is_some() && self.excluded_zone == other.excluded_zone;
        !exclude_same_node && !exclude_same_zone
    }
}

/// Where a process is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It means to go on.
    Running = 0,
    /// It is stopping.
    Leaving = 1,
    /// This row is its last word: it accepts and confirms nothing more.
    Done = 2,
}

/// How an origin is connected with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    /// There is no session.
    None,
    /// There is a session with this process, but its table is not known to be up to date.
    Open(Incarnation),
    /// There is a session with this process, which tells every change of its table.
    Live(Incarnation),
}

impl Table {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.mesh_age_ms);
        out.put_u32(self.synced);
        self.items.iter().for_each(|item| item.encode(out));
    }

    pub(super) fn decode(mut from: Bytes) -> Option<Self> {
        let mesh_age_ms = from.try_get_u64().ok()?;
        let synced = from.try_get_u32().ok()?;
        Some(Self { mesh_age_ms, synced, items: decode_all(from, Item::decode)? })
    }
}

impl Item {
    /// Bytes of its encoding.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Retirement(_) => 50,
            Self::Count(Count { base, have, heard, written, .. }) => {
                14 + [base, have, heard, written]
                    .map(|it| encode::u64(*it, &mut encode::u64_buffer()).len())
                    .iter()
                    .sum::<usize>()
            }
            Self::Row(row) => 35 + row.excluded_zone.map_or(0, |_| 8) + 17 * row.peers.len(),
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Retirement(Retirement { entry, last, version, generation, is_settled }) => {
                out.put_u8(0);
                [entry, last].into_iter().for_each(|serial| serial.encode(out));
                [version, generation].into_iter().for_each(|number| out.put_u64(*number));
                out.put_u8(u8::from(*is_settled));
            }
            Self::Count(Count { origin, base, have, heard, written, sum, is_retired }) => {
                out.put_u8(1);
                out.put_u64(origin.0);
                // Counts are most of what a busy link carries besides messages, so they take only the bytes that they need.
                [base, have, heard, written]
                    .into_iter()
                    .for_each(|it| out.put_slice(encode::u64(*it, &mut encode::u64_buffer())));
                out.put_u32(*sum);
                out.put_u8(u8::from(*is_retired));
            }
            Self::Row(Row { origin, version, name, excluded_node, excluded_zone, stage, peers }) => {
                if let Some(zone) = excluded_zone {
                    out.put_u8(3);
                    out.put_u64(zone.0);
                } else {
                    out.put_u8(2);
                }
                let node = excluded_node.unwrap_or_default();
                [origin.0, *version, name.0, node.0].into_iter().for_each(|number| out.put_u64(number));
                out.put_slice(&[*stage as u8, u8::try_from(peers.len()).unwrap_or(u8::MAX)]);
                for (name, contact) in peers {
                    let (kind, origin) = match contact {
                        Contact::None => (0, 0),
                        Contact::Open(origin) => (2, origin.0),
                        Contact::Live(origin) => (3, origin.0),
                    };
                    out.put_u64(name.0);
                    out.put_u8(kind);
                    out.put_u64(origin);
                }
            }
        }
    }

    fn decode(from: &mut Bytes) -> Option<Self> {
        Some(match from.try_get_u8().ok()? {
            0 => Self::Retirement(Retirement {
                entry: Serial::decode(from).filter(|entry| entry.number > 0)?,
                last: Serial::decode(from)?,
                version: from.try_get_u64().ok()?,
                generation: from.try_get_u64().ok()?,
                is_settled: decode_flag(from)?,
            }),
            1 => Self::Count(Count {
                origin: Incarnation(from.try_get_u64().ok()?),
                base: decode_varint(from)?,
                have: decode_varint(from)?,
                heard: decode_varint(from)?,
                written: decode_varint(from)?,
                sum: from.try_get_u32().ok()?,
                is_retired: decode_flag(from)?,
            }),
            2 => Self::Row(decode_row(from)?),
            3 => {
                let excluded_zone = Some(Name(from.try_get_u64().ok()?));
                Self::Row(Row { excluded_zone, ..decode_row(from)? })
            }
            _ => return None,
        })
    }
}

fn decode_varint(from: &mut Bytes) -> Option<u64> {
    let (count, rest) = decode::u64(from).ok()?;
    let bytes = from.len() - rest.len();
    from.advance(bytes);
    // Ten bytes may hold more than 64 bits, and the library drops the highest ones.
    (bytes < 10 && count <= MAX_COUNT).then_some(count)
}

fn decode_row(from: &mut Bytes) -> Option<Row> {
    let origin = Incarnation(from.try_get_u64().ok()?);
    let version = from.try_get_u64().ok()?;
    let name = Name(from.try_get_u64().ok()?);
    let excluded_node = Some(Name(from.try_get_u64().ok()?)).filter(|node| node.0 != 0);
    let stage = *[Stage::Running, Stage::Leaving, Stage::Done].get(usize::from(from.try_get_u8().ok()?))?;
    let count = from.try_get_u8().ok().map(usize::from).filter(|count| *count <= MAX_ROW_PEERS)?;
    let mut peers = Vec::with_capacity(count);
    for _ in 0..count {
        let name = Name(from.try_get_u64().ok()?);
        let contact = match (from.try_get_u8().ok()?, from.try_get_u64().ok()?) {
            (0, 0) => Contact::None,
            // 1 is reserved.
            (2, origin) => Contact::Open(Incarnation(origin)),
            (3, origin) => Contact::Live(Incarnation(origin)),
            _ => return None,
        };
        peers.push((name, contact));
    }
    Some(Row { origin, version, name, excluded_node, excluded_zone: None, stage, peers })
}
