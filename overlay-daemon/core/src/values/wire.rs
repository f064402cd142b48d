//! The parts of which all records of values consist. Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes};

use super::entry::{Entry, MAX_CONTENT_BYTES};
use crate::identity::TopicFilter;

/// Entries for one record, each after its length. It takes one entry of any size, and more of them up to 64 KiB.
#[derive(Debug, Default)]
pub struct Batch(Vec<u8>);

impl Batch {
    /// Adds an entry, or returns false if the batch is too full for it.
    pub fn push(&mut self, entry: &Entry) -> bool {
        let entry = entry.encoded();
        let fits = self.0.is_empty() || self.0.len() + entry.len() <= MAX_CONTENT_BYTES;
        if fits {
            self.0.put_u32(u32::try_from(entry.len()).unwrap_or(u32::MAX));
            self.0.put_slice(entry);
        }
        fits
    }

    /// Whether it has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Its bytes, after `head`.
    #[must_use]
    pub fn encode(self, head: &[u8]) -> Bytes {
        [head, &self.0].concat().into()
    }

    /// Reads the entries of a batch. None if any is not valid.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let length = bytes.try_get_u32().ok()?.try_into().ok()?;
            entries.push(Entry::decode(bytes.split_off(..length)?)?);
        }
        Some(entries)
    }
}

/// How far back the values of a mesh can be trusted. All times are milliseconds since 1970, and daemons pass them on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// When the first daemon of those that passed the values on began with none.
    pub(super) began_ms: u64,
    /// When it last turned out that an accepted write may have ended with the daemons that had it.
    pub(super) lost_ms: u64,
    /// The newest version whose tombstone was purged.
    pub(super) purged_ms: u64,
}

impl Horizon {
    pub(super) const NONE: Self = Self { began_ms: u64::MAX, lost_ms: 0, purged_ms: 0 };

    /// Since when the mesh has lost no write.
    #[must_use]
    pub fn remembers_since_ms(&self) -> u64 {
        self.began_ms.max(self.lost_ms)
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.began_ms = self.began_ms.min(other.began_ms);
        self.lost_ms = self.lost_ms.max(other.lost_ms);
        self.purged_ms = self.purged_ms.max(other.purged_ms);
    }

    pub(super) fn encode(self, to: &mut Vec<u8>) {
        [self.began_ms, self.lost_ms, self.purged_ms].into_iter().for_each(|ms| to.put_u64(ms));
    }

    pub(super) fn decode(from: &mut &[u8]) -> Option<Self> {
        let mut next = || from.try_get_u64().ok();
        Some(Self { began_ms: next()?, lost_ms: next()?, purged_ms: next()? })
    }
}

pub(super) fn encode_filter(filter: &TopicFilter, to: &mut Vec<u8>) {
    to.put_u8(u8::try_from(filter.as_str().len()).unwrap_or(u8::MAX));
    to.put_slice(filter.as_str().as_bytes());
}

pub(super) fn decode_filter(from: &mut &[u8]) -> Option<TopicFilter> {
    let length = from.try_get_u8().ok()?.into();
    str::from_utf8(from.split_off(..length)?).ok()?.parse().ok()
}

/// Packs flags into a byte, the first one into the lowest bit.
pub(super) fn pack<const N: usize>(flags: [bool; N]) -> u8 {
    flags.into_iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(flag))
}

pub(super) fn unpack<const N: usize>(from: &mut &[u8]) -> Option<[bool; N]> {
    let byte = from.try_get_u8().ok()?;
    Some(std::array::from_fn(|bit| byte >> bit & 1 == 1))
}
