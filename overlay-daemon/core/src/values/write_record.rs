//! What a client and a daemon say to each other in a write, beside its batches. `docs/client-protocol.md` has the bytes.

use bytes::{Buf, BufMut, Bytes};

use super::entry::{Entry, STAMP_BYTES, Version};
use super::wire::{Batch, pack, unpack};

/// What a client wants to happen with the entries that it has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// Store nothing, and offer a clock that is at least this one.
    Ask,
    /// Store them with this clock if the daemon could have offered it just now. Otherwise offer one.
    Propose,
    /// Store them with this clock, even if they then lose to a later write.
    Insist,
}

/// The frame that follows a write's batches, and each offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Commit {
    pub(super) intent: Intent,
    pub(super) clock: u64,
}

impl Commit {
    /// It begins as a batch with an entry of no bytes would.
    pub(super) fn encode(self) -> Bytes {
        let mut bytes = vec![0, 0, 0, 0, self.intent as u8];
        bytes.put_u64(self.clock);
        bytes.into()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        let (intent, clock) = payload.strip_prefix(&[0; 4])?.split_first()?;
        let intent = *[Intent::Ask, Intent::Propose, Intent::Insist].get(usize::from(*intent))?;
        Some(Self { intent, clock: u64::from_be_bytes(clock.try_into().ok()?) })
    }
}

/// A clock for a write. The daemon has stored nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) clock: u64,
    /// The time of the mesh.
    pub(super) now_ms: u64,
}

impl Offer {
    pub(super) fn encode(self) -> Bytes {
        [self.clock, self.now_ms].map(u64::to_be_bytes).concat().into()
    }

    pub(super) fn decode(mut payload: &[u8]) -> Option<Self> {
        Some(Self { clock: payload.try_get_u64().ok()?, now_ms: payload.try_get_u64().ok()? })
    }
}

/// How the entries of a write are stored. The daemon and the client both make them from this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamping {
    /// The version of the first entry. The tag of each further one is one higher, so the last of two equal keys wins.
    pub(super) first: Version,
    /// When the lifetimes begin, and the lifetime of an entry that has none of its own.
    pub(super) start_ms: u64,
    pub(super) max_ttl_ms: u64,
}

impl Stamping {
    pub(super) fn version(&self, index: usize) -> Version {
        Version { tag: self.first.tag.wrapping_add(index as u64), ..self.first }
    }

    pub(super) fn entry(&self, index: usize, draft: &Entry) -> Entry {
        draft.written(self.version(index), self.start_ms, self.max_ttl_ms)
    }
}

/// The last answer to a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Accepted {
    pub(super) stamping: Stamping,
    /// The time of the mesh.
    pub(super) now_ms: u64,
    /// Not None if a replace or a purge has passed the write's clock. Its entries may then have lost without leaving a trace,
    /// so its client shows these to its readers instead: what the daemon has for the write's keys, as far as one batch goes.
    pub(super) winners: Option<Vec<Entry>>,
}

impl Accepted {
    pub(super) fn encode(self) -> Bytes {
        let Stamping { first, start_ms, max_ttl_ms } = self.stamping;
        let mut bytes = [first.clock, first.tag, start_ms, max_ttl_ms, self.now_ms].map(u64::to_be_bytes).concat();
        bytes.put_u8(pack([self.winners.is_some()]));
        let mut batch = Batch::default();
        for winner in self.winners.iter().flatten() {
            batch.push(winner);
        }
        batch.encode(&bytes)
    }

    pub(super) fn decode(mut payload: &[u8]) -> Option<Self> {
        let mut number = || payload.try_get_u64().ok();
        let first = Version { clock: number()?, tag: number()? };
        let stamping = Stamping { first, start_ms: number()?, max_ttl_ms: number()? };
        let now_ms = number()?;
        let [is_overtaken] = unpack(&mut payload)?;
        let winners = if is_overtaken { Some(Batch::decode(payload)?) } else { None };
        Some(Self { stamping, now_ms, winners })
    }
}

/// Makes the first tag of a write from its id and all that it writes. For one entry, it is the tag that a daemon of version
/// 0.3 gives it.
#[derive(Debug)]
pub(super) struct Tagger(Box<blake3::Hasher>);

impl Tagger {
    pub(super) fn new(id: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&id.to_be_bytes());
        Self(hasher.into())
    }

    pub(super) fn add(&mut self, draft: &Entry) {
        // The last part of the stamp is the lifetime.
        self.0.update(&draft.encoded()[STAMP_BYTES - 8..]);
    }

    pub(super) fn add_text(&mut self, text: &str) {
        self.0.update(text.as_bytes());
    }

    pub(super) fn tag(&self) -> u64 {
        self.0.finalize().as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}
