//! The frames in which a client and a daemon agree on the clock of a write. `docs/client-protocol.md` has the bytes.
//!
//! After its batches, the client sends a [`Commit`]. The daemon either stores the write and answers with [`Accepted`],
//! or sends an [`Offer`] of another clock, with which the client commits again.

use bytes::{Buf, BufMut, Bytes};

use crate::status::Rejection;
use crate::values::model::entry::{Entry, STAMP_BYTES, Stamp, Version};
use crate::values::model::wire::{Batch, pack, unpack};

/// Daemons answer this while their mesh has an older daemon. A client says the same if its own daemon is that one.
pub(crate) const NO_REPLACE: Rejection =
    Rejection::unavailable("a prefix can be replaced or deleted once every daemon has version 0.4: finish the upgrade");

/// Reads the stamps with which a daemon answers a write of version 0.3.
pub(crate) fn decode_stamps(payload: &[u8]) -> impl Iterator<Item = Stamp> {
    payload.chunks_exact(STAMP_BYTES).map(Stamp::decode)
}

/// What a client wants to happen with the entries that it has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// Store nothing, and offer a clock that is at least this one.
    Ask,
    /// Store them with this clock if the daemon could have offered it just now. Otherwise offer one.
    Propose,
    /// Store them with this clock, even if they then lose to a later write.
    Insist,
}

/// The frame that follows a write's batches, and each offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    pub(crate) intent: Intent,
    pub(crate) clock: u64,
}

impl Commit {
    /// It begins with four zeros. No batch does, since that would be the length of an empty entry.
    pub(crate) fn encode(self) -> Bytes {
        let mut bytes = vec![0, 0, 0, 0, self.intent as u8];
        bytes.put_u64(self.clock);
        bytes.into()
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let (intent, clock) = payload.strip_prefix(&[0; 4])?.split_first()?;
        let intent = *[Intent::Ask, Intent::Propose, Intent::Insist].get(usize::from(*intent))?;
        Some(Self { intent, clock: u64::from_be_bytes(clock.try_into().ok()?) })
    }
}

/// A clock for a write. The daemon has stored nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) clock: u64,
    /// The time of the mesh.
    pub(crate) now_ms: u64,
}

impl Offer {
    pub(crate) fn encode(self) -> Bytes {
        [self.clock, self.now_ms].map(u64::to_be_bytes).concat().into()
    }

    pub(crate) fn decode(mut payload: &[u8]) -> Option<Self> {
        Some(Self { clock: payload.try_get_u64().ok()?, now_ms: payload.try_get_u64().ok()? })
    }
}

/// Turns the drafts of a write into entries. The client gets it too, and so knows the entries without being sent them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamping {
    /// The version of the first entry. The tag of each further one is one higher, so the last of two equal keys wins.
    pub(crate) first: Version,
    /// When the lifetimes begin.
    pub(crate) start_ms: u64,
    /// The lifetime of a draft that has none of its own.
    pub(crate) max_ttl_ms: u64,
}

impl Stamping {
    pub(crate) fn version(&self, index: usize) -> Version {
        Version { tag: self.first.tag.wrapping_add(index as u64), ..self.first }
    }

    pub(crate) fn entry(&self, index: usize, draft: &Entry) -> Entry {
        draft.written(self.version(index), self.start_ms, self.max_ttl_ms)
    }
}

/// The last answer to a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Accepted {
    pub(crate) stamping: Stamping,
    /// The time of the mesh.
    pub(crate) now_ms: u64,
    /// What the daemon has for the keys of the write, as far as one batch takes it.
    ///
    /// Present if a replace or a purge has passed the write's clock. The write's entries may then have lost without
    /// leaving a trace, so the client shows these to its readers instead.
    pub(crate) winners: Option<Vec<Entry>>,
}

impl Accepted {
    pub(crate) fn encode(self) -> Bytes {
        let Stamping { first, start_ms, max_ttl_ms } = self.stamping;
        let mut bytes = [first.clock, first.tag, start_ms, max_ttl_ms, self.now_ms].map(u64::to_be_bytes).concat();
        bytes.put_u8(pack([self.winners.is_some()]));
        let mut batch = Batch::default();
        for winner in self.winners.iter().flatten() {
            batch.push(winner);
        }
        batch.encode(&bytes)
    }

    pub(crate) fn decode(mut payload: &[u8]) -> Option<Self> {
        let clock = payload.try_get_u64().ok()?;
        let tag = payload.try_get_u64().ok()?;
        let start_ms = payload.try_get_u64().ok()?;
        let max_ttl_ms = payload.try_get_u64().ok()?;
        let now_ms = payload.try_get_u64().ok()?;
        let stamping = Stamping { first: Version { clock, tag }, start_ms, max_ttl_ms };
        let [is_overtaken] = unpack(&mut payload)?;
        let winners = if is_overtaken { Some(Batch::decode(payload)?) } else { None };
        Some(Self { stamping, now_ms, winners })
    }
}

/// Hashes the id and the drafts of a write into the tag of its first entry. For a write of one entry, the result is the
/// tag that a daemon of version 0.3 gives it.
#[derive(Debug)]
pub(crate) struct Tagger(Box<blake3::Hasher>);

impl Tagger {
    pub(crate) fn new(id: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&id.to_be_bytes());
        Self(hasher.into())
    }

    pub(crate) fn add(&mut self, draft: &Entry) {
        // A draft has no version yet. The last 8 bytes of its stamp are its lifetime.
        self.0.update(&draft.encoded()[STAMP_BYTES - 8..]);
    }

    pub(crate) fn add_text(&mut self, text: &str) {
        self.0.update(text.as_bytes());
    }

    pub(crate) fn tag(&self) -> u64 {
        let hash = self.0.finalize();
        hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}
