//! Encodings that several records of values share: batches of entries, filters and flags. Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes};

use super::entry::{Entry, MAX_CONTENT_BYTES};
use super::reports::is_report;
use crate::identity::TopicFilter;

/// The entries for one record, each preceded by its length in four bytes. A batch takes one entry of any size, and
/// further entries up to a total of 64 KiB.
#[derive(Debug, Default)]
pub struct Batch(Vec<u8>);

impl Batch {
    /// Adds an entry, or returns false if the batch is too full for it.
    pub fn push(&mut self, entry: &Entry) -> bool {
        let entry = entry.encoded();
        let fits = self.is_empty() || self.0.len() + entry.len() <= MAX_CONTENT_BYTES;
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

    /// The size of the encoded entries.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The payload of a record that consists of `head` and this batch.
    #[must_use]
    pub fn encode(self, head: &[u8]) -> Bytes {
        [head, &self.0].concat().into()
    }

    /// Reads the entries of a batch. None if any is not valid.
    pub fn decode(mut bytes: &[u8]) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            entries.push(take_entry(&mut bytes)?);
        }
        Some(entries)
    }
}

/// Reads the first entry of `batch`, and advances past it. None if the entry is truncated or not valid.
fn take_entry(batch: &mut &[u8]) -> Option<Entry> {
    let length = batch.try_get_u32().ok()?.try_into().ok()?;
    Entry::decode(batch.split_off(..length)?)
}

/// What the entries of a client's batch do. The daemon chooses the rules for admission by this: deletions are allowed
/// while memory is short, and reports are exempt from the limits on requests in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchContents {
    /// All of them set or delete reports.
    Reports,
    /// All of them delete keys, and not all of those keys are reports.
    Deletions,
    /// Any other batch.
    Values,
}

impl BatchContents {
    /// Classifies a frame's payload. None if the payload is no batch. Only as many entries are read as it takes to
    /// decide, so later entries may still be invalid.
    #[must_use]
    pub fn of(mut payload: &[u8]) -> Option<Self> {
        let mut only_reports = true;
        let mut only_deletions = true;
        while only_reports || only_deletions {
            let entry = take_entry(&mut payload)?;
            only_reports &= is_report(&entry);
            only_deletions &= entry.is_tombstone();
            if payload.is_empty() {
                break;
            }
        }
        Some(match (only_reports, only_deletions) {
            (true, _) => Self::Reports,
            (false, true) => Self::Deletions,
            (false, false) => Self::Values,
        })
    }
}

/// Writes a text of at most 255 bytes, after its length.
pub fn encode_text(text: &str, to: &mut Vec<u8>) {
    to.put_u8(u8::try_from(text.len()).unwrap_or(u8::MAX));
    to.put_slice(text.as_bytes());
}

/// Reads a text after its length, which takes one byte.
pub fn decode_text<'a>(from: &mut &'a [u8]) -> Option<&'a str> {
    let length = from.try_get_u8().ok()?.into();
    let bytes = from.split_off(..length)?;
    str::from_utf8(bytes).ok()
}

/// Appends a filter as a text.
pub fn encode_filter(filter: &TopicFilter, to: &mut Vec<u8>) {
    encode_text(filter.as_str(), to);
}

/// Reads a filter. None if it is cut short or invalid.
pub fn decode_filter(from: &mut &[u8]) -> Option<TopicFilter> {
    decode_text(from)?.parse().ok()
}

/// Packs flags into a byte, the first one into the lowest bit.
pub fn pack<const N: usize>(flags: [bool; N]) -> u8 {
    flags.into_iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(flag))
}

/// Reads a byte that `pack` has written. Bits beyond the first `N` are ignored.
pub fn unpack<const N: usize>(from: &mut &[u8]) -> Option<[bool; N]> {
    let byte = from.try_get_u8().ok()?;
    Some(std::array::from_fn(|bit| byte >> bit & 1 == 1))
}
