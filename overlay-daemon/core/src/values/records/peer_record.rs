//! The records with which two daemons keep their tables equal.
//!
//! Each side sends `Hello` when its stream opens, and `Compare` with digests of its table. The other side answers with
//! numbered `Entries`: first those in which the tables differ, and then every change. `Ack` acknowledges them.
//! Such a record may only offer its entries, and `Want` then asks for some of them.
//!
//! The field `unix_ms` of a record is its sender's wall clock, from which the receiver estimates that clock.

use bytes::{Buf, BufMut, Bytes};
use overlay_protocol::counts::Serial;
use overlay_protocol::values::model::entry::Entry;
use overlay_protocol::values::model::horizon::Horizon;
use overlay_protocol::values::model::wire::{Batch, pack, unpack};

use super::hop_countdown::HopCountdown;
use super::offer::{Offer, Want};
use crate::values::storage::accounting::{BUCKETS, MAX_BUCKETS};
use crate::values::storage::notes::Note;
use crate::values::storage::purge::PurgeAgreement;

/// The first byte of these records. The kinds in [`overlay_protocol::record`] use other numbers.
pub const RECORD_KIND: u8 = 32;
/// The most items of `Entries::write_counts` in one record.
pub(crate) const MAX_WRITE_COUNTS: u8 = 64;

const HELLO: u8 = 0;
const COMPARE: u8 = 1;
const ENTRIES: u8 = 2;
const ACK: u8 = 3;
const WANT: u8 = 4;
/// The byte after the purge in [`Entries`]. Peers of version 0.12 skip it, whatever it is.
const RESERVED: u8 = 0;

/// A decoded record. Its second byte says which variant it is, and its third byte has flags.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PeerRecord {
    Hello(Hello),
    Compare(Comparison),
    Entries(Entries),
    /// The sender has handled all `Entries` up to this number. The sender then counts as a second holder of their
    /// writes, if its `availability` allows that.
    Ack {
        number: u64,
        availability: Availability,
    },
    Want(Want),
}

/// Says that the sender's stream is open. Records that it has sent before may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) unix_ms: u64,
    /// The sender has no entries. An empty receiver then sends its comparison without waiting for the sender's.
    pub(crate) is_empty: bool,
}

/// Asks for the entries of the buckets whose digests differ, and then for every change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) unix_ms: u64,
    /// The number that the first record of the answer must have. Each comparison chooses a new range, so that a late
    /// answer to an earlier comparison is recognised.
    pub(crate) first_number: u64,
    /// One digest for each bucket, or none if the sender has no entries.
    pub(crate) digests: Vec<u64>,
}

/// One record of the answer to a [`Comparison`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entries {
    pub(crate) unix_ms: u64,
    /// Counts up from the comparison's `first_number`. After a gap, the receiver sends a new comparison.
    pub(crate) number: u64,
    /// Asks for an `Ack` at once, for example to confirm a write. Otherwise the receiver acknowledges several records
    /// together.
    pub(crate) wants_ack: bool,
    /// Present if the sender has no more entries and notes to send.
    pub(crate) progress: Option<ReplicaStatus>,
    /// The sender's write counts that have changed. They are sent only with a progress. See `freshness::write_counts`.
    pub(crate) write_counts: Vec<Serial>,
    /// The sender's fence, its released fence, and how far the agreement has come. Without a progress, only the released
    /// fence counts, which may make room for the entries of the same record.
    pub(crate) purge: PurgeAgreement,
    /// The receiver applies the notes after the entries.
    pub(crate) notes: Vec<Note>,
    pub(crate) entries: Vec<Entry>,
    /// A record with an offer has no entries.
    pub(crate) offer: Option<Offer>,
}

/// The state of a daemon's replica, which the daemon reports whenever it has sent all its entries.
///
/// The protocol calls this part of a record the *progress*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaStatus {
    /// The sender's round of catching up: see `freshness::catch_up`.
    pub(crate) round: u32,
    /// The last round of the receiver that the sender has heard of. The receiver uses `hops` only if this is its
    /// present round, which proves that the status is not from before that round.
    pub(crate) echo: u32,
    /// The sender has the entries of all daemons within this many hops. 255 means the whole mesh.
    pub(crate) hops: u8,
    /// On while entries are queued at some link of the mesh. No daemon then gives up a missing write as lost, since it
    /// may be among them.
    pub(crate) backlog: HopCountdown,
    pub(crate) horizon: Horizon,
    pub(crate) availability: Availability,
}

/// Whether a daemon can be relied on to keep what it is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Availability {
    /// It has dropped entries for lack of memory.
    pub(crate) is_full: bool,
    /// It is shutting down.
    pub(crate) is_draining: bool,
}

impl Availability {
    /// Whether the daemon's `Ack` confirms a write, which means that the daemon counts as its second holder.
    pub(crate) fn can_confirm(self) -> bool {
        !self.is_full && !self.is_draining
    }
}

impl PeerRecord {
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let (&[RECORD_KIND, kind], rest) = payload.split_first_chunk()? else { return None };
        match kind {
            HELLO => Hello::decode(rest).map(Self::Hello),
            COMPARE => Comparison::decode(rest).map(Self::Compare),
            ENTRIES => Entries::decode(rest).map(Self::Entries),
            ACK => decode_ack(rest),
            WANT => Want::decode(rest).map(Self::Want),
            _ => None,
        }
    }
}

pub(crate) fn encode_ack(number: u64, availability: Availability) -> Bytes {
    let mut bytes = vec![RECORD_KIND, ACK, pack([availability.is_full, availability.is_draining])];
    bytes.put_u64(number);
    bytes.into()
}

fn decode_ack(mut from: &[u8]) -> Option<PeerRecord> {
    let [is_full, is_draining] = unpack(&mut from)?;
    let number = from.try_get_u64().ok()?;
    Some(PeerRecord::Ack { number, availability: Availability { is_full, is_draining } })
}

pub(crate) fn encode_want(want: &Want) -> Bytes {
    let mut bytes = vec![RECORD_KIND, WANT];
    want.encode(&mut bytes);
    bytes.into()
}

impl Hello {
    pub(crate) fn encode(self) -> Bytes {
        let mut bytes = vec![RECORD_KIND, HELLO, pack([self.is_empty])];
        bytes.put_u64(self.unix_ms);
        bytes.into()
    }

    fn decode(mut from: &[u8]) -> Option<Self> {
        let [is_empty] = unpack(&mut from)?;
        let unix_ms = from.try_get_u64().ok()?;
        Some(Self { unix_ms, is_empty })
    }
}

impl Comparison {
    pub(crate) fn encode(&self) -> Bytes {
        // Every record has a byte of flags. A comparison defines none.
        let flags = 0;
        let mut bytes = vec![RECORD_KIND, COMPARE, flags];
        bytes.put_u64(self.unix_ms);
        bytes.put_u64(self.first_number);
        for digest in &self.digests {
            bytes.put_u64(*digest);
        }
        bytes.into_boxed_slice().into()
    }

    fn decode(mut from: &[u8]) -> Option<Self> {
        let _flags = from.try_get_u8().ok()?;
        let unix_ms = from.try_get_u64().ok()?;
        let first_number = from.try_get_u64().ok()?;
        let has_all_buckets = from.len().is_power_of_two() && (8 * BUCKETS..=8 * MAX_BUCKETS).contains(&from.len());
        if !from.is_empty() && !has_all_buckets {
            return None;
        }
        let (digests, _) = from.as_chunks();
        let digests = digests.iter().copied().map(u64::from_be_bytes).collect();
        Some(Self { unix_ms, first_number, digests })
    }
}

impl Entries {
    /// Encodes the record with the entries of `batch`. The sender encodes entries into a batch until that is full. So
    /// the field `entries` is ignored here, and only `decode` fills it.
    pub(crate) fn encode(&self, batch: Batch) -> Bytes {
        // The receiver reads these two flags only if the record has a progress.
        let availability = self.progress.map(|progress| progress.availability).unwrap_or_default();
        // Every record has a purge, but daemons of 0.12 require this flag.
        let has_purge = true;
        let flags = pack([
            availability.is_full,
            availability.is_draining,
            self.wants_ack,
            self.progress.is_some(),
            has_purge,
            !self.notes.is_empty(),
            self.offer.is_some(),
        ]);
        let mut head = vec![RECORD_KIND, ENTRIES, flags];
        head.put_u64(self.unix_ms);
        head.put_u64(self.number);
        if let Some(progress) = self.progress {
            progress.encode(&mut head);
            head.put_u8(u8::try_from(self.write_counts.len()).unwrap_or(MAX_WRITE_COUNTS));
            for count in &self.write_counts {
                count.encode(&mut head);
            }
        }
        self.purge.encode(&mut head);
        head.put_u8(RESERVED);
        if !self.notes.is_empty() {
            head.put_u8(u8::try_from(self.notes.len()).unwrap_or(u8::MAX));
            for note in &self.notes {
                note.encode(&mut head);
            }
        }
        if let Some(offer) = &self.offer {
            offer.encode(&mut head);
        }
        batch.encode(&head)
    }

    fn decode(mut from: &[u8]) -> Option<Self> {
        let [is_full, is_draining, wants_ack, has_progress, has_purge, has_notes, has_offer] = unpack(&mut from)?;
        let unix_ms = from.try_get_u64().ok()?;
        let number = from.try_get_u64().ok()?;
        let mut progress = None;
        let mut write_counts = Vec::new();
        if has_progress {
            progress = Some(ReplicaStatus::decode(&mut from, Availability { is_full, is_draining })?);
            write_counts = decode_list(&mut from, Serial::decode)?;
        }
        if !has_purge {
            return None;
        }
        let purge = PurgeAgreement::decode(&mut from)?;
        let _reserved = from.try_get_u8().ok()?;
        let notes = if has_notes { decode_list(&mut from, Note::decode)? } else { Vec::new() };
        let offer = if has_offer { Some(Offer::decode(&mut from)?) } else { None };
        let entries = Batch::decode(from)?;
        Some(Self { unix_ms, number, wants_ack, progress, write_counts, purge, notes, entries, offer })
    }
}

impl ReplicaStatus {
    /// The availability is left out, since it travels in the flags of the record.
    fn encode(self, to: &mut Vec<u8>) {
        to.put_u32(self.round);
        to.put_u32(self.echo);
        to.put_u8(self.hops);
        to.put_u8(self.backlog.0);
        self.horizon.encode(to);
    }

    fn decode(from: &mut &[u8], availability: Availability) -> Option<Self> {
        let round = from.try_get_u32().ok()?;
        let echo = from.try_get_u32().ok()?;
        let hops = from.try_get_u8().ok()?;
        let backlog = HopCountdown(from.try_get_u8().ok()?);
        let horizon = Horizon::decode(from)?;
        Some(Self { round, echo, hops, backlog, horizon, availability })
    }
}

/// Reads a count of one byte, and that many items.
fn decode_list<'a, T>(from: &mut &'a [u8], decode_item: impl Fn(&mut &'a [u8]) -> Option<T>) -> Option<Vec<T>> {
    let count = from.try_get_u8().ok()?;
    let mut items = Vec::new();
    for _ in 0..count {
        items.push(decode_item(from)?);
    }
    Some(items)
}
