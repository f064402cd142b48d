//! A message as a daemon keeps it.

use std::sync::Arc;

use bytes::Bytes;

use crate::identity::TenantId;
use crate::message::{Digest, Envelope, MessageId, Origin};
use crate::outbox::{Source, TrafficClass};
use crate::record::Label;
use crate::time::Millis;

/// Bytes that an entry of the log takes besides its frames.
pub(super) const ENTRY_BYTES: u64 = 512;

/// A message, complete and verified. It never changes, and is shared by everyone who needs it.
#[derive(Debug)]
pub struct Message {
    /// Its name.
    pub id: MessageId,
    /// Its tenant.
    pub tenant: TenantId,
    /// Which daemon accepted it, as far as peers say.
    pub origin: Origin,
    /// The number with which it came, or which this daemon gave it.
    pub label: Label,
    /// Whether it was published here or forwarded.
    pub source: Source,
    /// What it is.
    pub envelope: Arc<Envelope>,
    /// When it was published, by this daemon's clock.
    pub published_at: Millis,
    /// The payloads of its frames: a Numbered record, and then every Chunk.
    pub frames: Vec<Bytes>,
}

impl Message {
    pub(super) fn bytes(&self) -> u64 {
        self.frames.iter().map(|frame| frame.len() as u64).sum::<u64>() + ENTRY_BYTES
    }

    /// Whether an outbox still holds one of its frames.
    pub(super) fn is_queued(&self) -> bool {
        !self.frames.iter().all(Bytes::is_unique)
    }

    /// Its frames, with its number or without. They share its memory.
    pub fn frames(&self, is_numbered: bool) -> impl Iterator<Item = Bytes> {
        let skipped = move |index| if index == 0 && !is_numbered { Label::PREFIX_BYTES } else { 0 };
        self.frames.iter().enumerate().map(move |(index, frame)| frame.slice(skipped(index).min(frame.len())..))
    }

    /// Its lane: chunks give way to small messages.
    pub(super) fn class(&self) -> TrafficClass {
        if self.frames.len() > 1 { TrafficClass::Bulk } else { TrafficClass::Interactive }
    }
}

/// The BLAKE3-256 of a payload.
#[must_use]
pub fn digest(payload: &[u8]) -> Digest {
    blake3::hash(payload).into()
}
