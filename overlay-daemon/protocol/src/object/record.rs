//! The payloads of frames on the streams of objects. `docs/client-protocol.md` has the layouts of those that clients
//! use. The others are only for peers, and this file defines them.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::census::{CensusId, Counted, Subject, Tally};
use super::lease::{LEASE_MS, Lease, Need};
use super::name::ObjectName;
use super::tree::Layout;
use crate::frame::CHUNK_BYTES;

/// Bytes of a record, at most: a piece with the longest proof has less.
pub const MAX_RECORD_BYTES: usize = CHUNK_BYTES + 2_048;
/// Ranges of pieces in one record, at most.
pub const MAX_RANGES: usize = 1_024;
/// Names in one bulk census, at most.
pub const MAX_BULK_NAMES: usize = 512;

/// Whether a text may be the content type of an object. It must be safe in a header and on a terminal.
#[must_use]
pub fn is_content_type(text: &str) -> bool {
    text.len() <= usize::from(u8::MAX) && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

/// What is known of an object besides its bytes. One that was decoded has a proven size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// Name and size.
    pub layout: Layout,
    /// See [`Layout::verify_size`].
    pub size_proof: Bytes,
    /// When it was last put, in milliseconds since 1970.
    pub put_at_ms: u64,
    /// When its lifetime ends, in milliseconds since 1970.
    pub expires_at_ms: u64,
    /// Its media type; empty if it has none.
    pub content_type: String,
    /// None if all of its lifetime comes from `put` and `extend`, or from a daemon that does not know leases.
    pub lease: Option<Lease>,
}

/// An answer to the request where an object is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The object.
    pub description: Description,
    /// Hops from the sender to a whole copy.
    pub distance: u8,
    /// Whether the sender is one of its keepers.
    pub is_keeper: bool,
    /// For how many milliseconds the answer holds.
    pub valid_ms: u16,
}

/// A copy that takes a daemon's capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// Name and size.
    pub layout: Layout,
    /// When its lifetime ends, in milliseconds since 1970.
    pub expires_at_ms: u64,
    /// Its media type; empty if it has none.
    pub content_type: String,
    /// Whether the daemon is one of its keepers.
    pub is_kept: bool,
    /// Whether it has its second keeper, or needs none.
    pub is_paired: bool,
    /// Whether its bytes are on the disk.
    pub is_on_disk: bool,
    /// Whether it is the content of a value.
    pub is_used_by_value: bool,
}

/// One record on a client's stream, or on a peer stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectRecord {
    /// The sender can get an object.
    Offer(Offer),
    /// Send these pieces.
    Read(ObjectName, Vec<Range<u32>>),
    /// A piece.
    Piece {
        /// Of which object.
        name: ObjectName,
        /// Which one, from 0.
        index: u32,
        /// See [`Layout::verify`].
        proof: Bytes,
        /// Its bytes.
        bytes: Bytes,
    },
    /// The client of a `put` may have sent so many pieces in all.
    Credit(u32),
    /// The next piece of a `put`.
    Data(Bytes),
    /// The sender has all of an object. A client ends its `put` with it.
    Done(ObjectName),
    /// Who has an object? Pass the request on for so many hops.
    Find(ObjectName, u8),
    /// Fetch the object that you offered, so that its pieces can be read from you.
    Relay(ObjectName),
    /// The sender fetches an object, and has these pieces too.
    Have(ObjectName, Vec<Range<u32>>),
    /// The sender has all of an object.
    Stripe {
        /// Of which.
        name: ObjectName,
        /// Read those pieces from it whose index leaves this remainder, and the others from each other.
        remainder: u8,
        /// The divisor: how many peers read from it.
        readers: u8,
    },
    /// The sender has nothing of an object, and won't fetch it.
    Gone(ObjectName),
    /// Keep this object together with the sender.
    Keep(Description),
    /// The sender does, and has all of it.
    Kept(ObjectName),
    /// The sender can't.
    Refuse(ObjectName),
    /// The receiver needn't keep an object any more.
    Release(ObjectName),
    /// The sender drains.
    Leaving,
    /// Drop an object, unless it was put later than this, in milliseconds since 1970.
    Remove(ObjectName, u64),
    /// The sender can't say yet whether it keeps an object: ask again.
    Busy(ObjectName),
    /// The sender has heard a request, and has no whole copy.
    NotHere(ObjectName),
    /// Count the daemons of which this is true, together with all that you reach.
    Census(CensusId, ObjectName, Subject),
    /// An answer to that.
    Tally(CensusId, Tally),
    /// The sender drains, and has the only copy of so many objects.
    OnlyCopies(u32),
    /// An object of about so many bytes fits into the daemon now.
    Capacity(u64),
    /// An entry of the list of a daemon's copies.
    Holding(Holding),
    /// What the sender knows about the lease of an object that it keeps with the receiver.
    Lease(ObjectName, Lease),
    /// Which of these objects do you have, or any daemon that you reach?
    BulkCensus(CensusId, Vec<ObjectName>),
    /// The answer to that: which daemons have answered, and the objects that were found.
    Present(CensusId, Counted, Vec<ObjectName>),
}

impl ObjectRecord {
    /// Encodes it for a client, to which the whole lifetime is promised.
    #[must_use]
    pub fn encode_without_lease(&self) -> Bytes {
        let Self::Offer(offer) = self else { return self.encode() };
        let description = Description { lease: None, ..offer.description.clone() };
        Self::Offer(Offer { description, ..*offer }).encode()
    }

    /// Decodes a payload. None if it is malformed, or of an unknown kind.
    #[must_use]
    pub fn decode(mut from: Bytes) -> Option<Self> {
        if from.len() > MAX_RECORD_BYTES {
            return None;
        }
        let from = &mut from;
        let mut record = match from.try_get_u8().ok()? {
            0 => {
                let description = Description::decode(from)?;
                let distance = from.try_get_u8().ok()?;
                let flags = from.try_get_u8().ok()?;
                let is_keeper = flags & 1 != 0;
                let valid_ms = from.try_get_u16().ok()?;
                Self::Offer(Offer { description, distance, is_keeper, valid_ms })
            }
            1 => Self::Read(name(from)?, ranges(from)?),
            2 => Self::Piece {
                name: name(from)?,
                index: from.try_get_u32().ok()?,
                proof: counted(from)?,
                bytes: std::mem::take(from),
            },
            3 => Self::Credit(from.try_get_u32().ok()?),
            4 => Self::Data(std::mem::take(from)),
            5 => Self::Done(name(from)?),
            6 => Self::Find(name(from)?, from.try_get_u8().ok()?),
            7 => Self::Relay(name(from)?),
            8 => Self::Have(name(from)?, ranges(from)?),
            9 => Self::Stripe {
                name: name(from)?,
                remainder: from.try_get_u8().ok()?,
                readers: from.try_get_u8().ok().filter(|readers| *readers > 0)?,
            },
            10 => Self::Gone(name(from)?),
            11 => Self::Keep(Description::decode(from)?),
            12 => Self::Kept(name(from)?),
            13 => Self::Refuse(name(from)?),
            14 => Self::Release(name(from)?),
            15 => Self::Leaving,
            16 => Self::Remove(name(from)?, from.try_get_u64().ok()?),
            17 => Self::Busy(name(from)?),
            // 18 is reserved.
            19 => Self::NotHere(name(from)?),
            20 => Self::Census(CensusId::decode(from)?, name(from)?, Subject::decode(from)?),
            21 => Self::Tally(CensusId::decode(from)?, Tally::decode(from)?),
            22 => Self::OnlyCopies(from.try_get_u32().ok()?),
            23 => Self::Capacity(from.try_get_u64().ok()?),
            24 => {
                let layout = Layout { name: name(from)?, size: from.try_get_u64().ok()? };
                let expires_at_ms = from.try_get_u64().ok()?;
                let content_type = content_type(from)?;
                let flags = from.try_get_u8().ok()?;
                let [is_kept, is_paired, is_on_disk, is_used_by_value] = [1, 2, 4, 8].map(|bit| flags & bit != 0);
                Self::Holding(Holding {
                    layout,
                    expires_at_ms,
                    content_type,
                    is_kept,
                    is_paired,
                    is_on_disk,
                    is_used_by_value,
                })
            }
            25 => Self::Lease(name(from)?, Lease::decode(from)?),
            26 => Self::BulkCensus(CensusId::decode(from)?, names(from)?),
            27 => Self::Present(CensusId::decode(from)?, Counted::decode(from)?, names(from)?),
            _ => return None,
        };
        if let Self::Offer(Offer { description, .. }) | Self::Keep(description) = &mut record
            && !from.is_empty()
        {
            description.lease = Some(Lease::decode(from)?);
        }
        from.is_empty().then_some(record)
    }

    /// Encodes it.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let join = |kind: u8, parts: &[&[u8]]| Bytes::from([&[&[kind][..]], parts].concat().concat());
        let listed = |ranges: &[Range<u32>]| -> Vec<u8> {
            ranges.iter().flat_map(|range| [range.start, range.end]).flat_map(u32::to_be_bytes).collect()
        };
        let joined = |names: &[ObjectName]| -> Vec<u8> { names.iter().flat_map(|name| name.0).collect() };
        match self {
            Self::Offer(Offer { description, distance, is_keeper, valid_ms }) => {
                let source = [*distance, u8::from(*is_keeper)];
                join(0, &[&description.encode(), &source, &valid_ms.to_be_bytes(), &description.encode_lease()])
            }
            Self::Read(name, ranges) => join(1, &[&name.0, &listed(ranges)]),
            Self::Piece { name, index, proof, bytes } => {
                join(2, &[&name.0, &index.to_be_bytes(), &length(proof), proof, bytes])
            }
            Self::Credit(pieces) => join(3, &[&pieces.to_be_bytes()]),
            Self::Data(bytes) => join(4, &[bytes]),
            Self::Done(name) => join(5, &[&name.0]),
            Self::Find(name, hops) => join(6, &[&name.0, &[*hops]]),
            Self::Relay(name) => join(7, &[&name.0]),
            Self::Have(name, ranges) => join(8, &[&name.0, &listed(ranges)]),
            Self::Stripe { name, remainder, readers } => join(9, &[&name.0, &[*remainder, *readers]]),
            Self::Gone(name) => join(10, &[&name.0]),
            Self::Keep(description) => join(11, &[&description.encode(), &description.encode_lease()]),
            Self::Kept(name) => join(12, &[&name.0]),
            Self::Refuse(name) => join(13, &[&name.0]),
            Self::Release(name) => join(14, &[&name.0]),
            Self::Leaving => join(15, &[]),
            Self::Busy(name) => join(17, &[&name.0]),
            Self::NotHere(name) => join(19, &[&name.0]),
            Self::Remove(name, at_ms) => join(16, &[&name.0, &at_ms.to_be_bytes()]),
            Self::Census(id, name, subject) => join(20, &[&id.encode(), &name.0, &subject.encode()]),
            Self::Tally(id, tally) => join(21, &[&id.encode(), &[tally.found, tally.state as u8]]),
            Self::OnlyCopies(count) => join(22, &[&count.to_be_bytes()]),
            Self::Capacity(bytes) => join(23, &[&bytes.to_be_bytes()]),
            Self::Holding(Holding {
                layout,
                expires_at_ms,
                content_type,
                is_kept,
                is_paired,
                is_on_disk,
                is_used_by_value,
            }) => {
                let flags = u8::from(*is_kept)
                    | u8::from(*is_paired) << 1
                    | u8::from(*is_on_disk) << 2
                    | u8::from(*is_used_by_value) << 3;
                let numbers = [layout.size, *expires_at_ms].map(u64::to_be_bytes);
                let text = content_type.as_bytes();
                join(24, &[&layout.name.0, numbers.as_flattened(), &length(text), text, &[flags]])
            }
            Self::Lease(name, lease) => join(25, &[&name.0, &lease.encode()]),
            Self::BulkCensus(id, names) => join(26, &[&id.encode(), &joined(names)]),
            Self::Present(id, state, names) => join(27, &[&id.encode(), &[*state as u8], &joined(names)]),
        }
    }
}

impl Description {
    /// Adds what another `put` of the same object says: the later content type, the longer lifetime and the later
    /// claim. Returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = (self.put_at_ms, self.expires_at_ms, self.lease);
        if self.lease.is_some() || other.lease.is_some() {
            self.lease = Some(self.lease_or_promise().merged(other.lease_or_promise()));
        }
        if other.put_at_ms > self.put_at_ms && !other.content_type.is_empty() {
            self.content_type.clone_from(&other.content_type);
        }
        self.put_at_ms = self.put_at_ms.max(other.put_at_ms);
        self.expires_at_ms = self.expires_at_ms.max(other.expires_at_ms);
        before != (self.put_at_ms, self.expires_at_ms, self.lease)
    }

    fn lease_or_promise(&self) -> Lease {
        self.lease.unwrap_or(Lease::unclaimed(self.expires_at_ms))
    }

    /// The lease, for a change. The lifetime that the object had without one stays promised.
    pub fn lease_mut(&mut self) -> &mut Lease {
        self.lease.get_or_insert(Lease::unclaimed(self.expires_at_ms))
    }

    /// The end of the lifetime in which the object is never evicted.
    pub fn promised_until_ms(&self) -> u64 {
        self.lease_or_promise().promised_until_ms
    }

    /// Does what a census about the lifetime asks for.
    pub fn lengthen(&mut self, subject: Subject) {
        match subject {
            Subject::Extension(until_ms) => {
                if let Some(lease) = &mut self.lease {
                    lease.promised_until_ms = lease.promised_until_ms.max(until_ms);
                }
            }
            Subject::Claim(at_ms) => self.lease_mut().claim_again(at_ms, Need::Awaited),
            Subject::Copy | Subject::Keeper | Subject::NearbyKeeper | Subject::Superseded => {}
        }
        self.expires_at_ms = self.expires_at_ms.max(subject.expiry_ms().unwrap_or(0));
    }

    /// Whether a value that names the object may exist or still come, even if this daemon has none. A claim counts for
    /// one lease, since the news of its release can get lost.
    pub fn has_open_claim(&self, now_ms: u64) -> bool {
        let Some(Lease { claim, .. }) = self.lease else { return false };
        claim.need != Need::Released && now_ms < claim.at_ms.saturating_add(LEASE_MS)
    }

    /// The lease follows everything else in a record or a manifest. Without one, this is empty.
    pub fn encode_lease(&self) -> Vec<u8> {
        self.lease.map(Lease::encode).unwrap_or_default()
    }

    /// Reads one from the start of `from`. None if it is cut short or invalid.
    pub fn decode(from: &mut Bytes) -> Option<Self> {
        let description = Self {
            layout: Layout { name: name(from)?, size: from.try_get_u64().ok()? },
            put_at_ms: from.try_get_u64().ok()?,
            expires_at_ms: from.try_get_u64().ok()?,
            content_type: content_type(from)?,
            // A copy, since a slice would keep the whole read buffer alive.
            size_proof: Bytes::copy_from_slice(&counted(from)?),
            lease: None,
        };
        description.layout.verify_size(&description.size_proof).then_some(description)
    }

    /// Encodes it as a part of a record.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.layout.name.0.to_vec();
        [self.layout.size, self.put_at_ms, self.expires_at_ms].into_iter().for_each(|number| out.put_u64(number));
        for bytes in [self.content_type.as_bytes(), &self.size_proof] {
            out.put_slice(&length(bytes));
            out.put_slice(bytes);
        }
        out
    }
}

fn name(from: &mut Bytes) -> Option<ObjectName> {
    let mut name = [0; 32];
    from.try_copy_to_slice(&mut name).ok().map(|()| ObjectName(name))
}

/// Names to the end of the record.
fn names(from: &mut Bytes) -> Option<Vec<ObjectName>> {
    let mut names = Vec::new();
    while !from.is_empty() && names.len() < MAX_BULK_NAMES {
        names.push(name(from)?);
    }
    Some(names)
}

fn content_type(from: &mut Bytes) -> Option<String> {
    Some(str::from_utf8(&counted(from)?).ok().filter(|text| is_content_type(text))?.to_owned())
}

fn length(bytes: &[u8]) -> [u8; 2] {
    u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes()
}

/// Bytes that follow their number.
fn counted(from: &mut Bytes) -> Option<Bytes> {
    let len = usize::from(from.try_get_u16().ok()?);
    (len <= from.len()).then(|| from.split_to(len))
}

/// Ranges to the end of the record. They ascend, so that no piece is named twice.
fn ranges(from: &mut Bytes) -> Option<Vec<Range<u32>>> {
    let mut ranges: Vec<Range<u32>> = Vec::new();
    while !from.is_empty() && ranges.len() < MAX_RANGES {
        let range = from.try_get_u32().ok()?..from.try_get_u32().ok()?;
        if range.is_empty() || ranges.last().is_some_and(|last| range.start < last.end) {
            return None;
        }
        ranges.push(range);
    }
    Some(ranges)
}
