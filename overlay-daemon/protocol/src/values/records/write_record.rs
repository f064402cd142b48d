//! The frames in which a client and a daemon agree on the clock of a write. `docs/client-protocol.md` has the bytes.
//!
//! The daemon can't simply choose the clock when it stores a write. Suppose that a client sets `a`, gets no answer, and
//! repeats the request, and that somebody else then changes `a`. If the first attempt arrived only now and got a new
//! clock, it would undo that change. So the client knows the clock before any daemon stores the write, and sends the
//! same clock in every further attempt. A late attempt is then just an older write, and loses.
//!
//! The client first sends batches of drafts, and then a [`Commit`] with a clock. The daemon either stores the write and
//! answers with [`Accepted`], or sends an [`Offer`] of another clock, with which the client commits again.

use bytes::{Buf, BufMut, Bytes};

use crate::rejection::Rejection;
use crate::status::ErrorReason;
use crate::values::model::entry::{Entry, STAMP_BYTES, Version};
use crate::values::model::wire::{Batch, pack, unpack};

/// The write may have taken effect. The client protocol documents this text, so it must not change.
pub const UNCONFIRMED: Rejection =
    Rejection::unavailable("no peer has confirmed the write in time").because(ErrorReason::UnconfirmedWrite);

/// Why a write can't go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Never returned. The Rust library exposes this type, and programs may still name the variant.
    #[error("the daemon is too old for this write")]
    OlderDaemon,
    /// The daemon refuses the write's version. The write must not get another version, since it may have taken effect
    /// with the first.
    #[error("the daemon no longer accepts the version with which it was first sent")]
    TooOld,
    /// The daemon has broken the protocol.
    #[error("the daemon sent an answer that cannot be read")]
    Malformed,
}

/// What a client wants to happen with the drafts that it has sent.
///
/// The daemon ignores the intent in two cases: if it recognises the request as stored before, and for a replace, whose
/// clock the client has got in an earlier request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Store nothing, and offer a clock that is at least the commit's.
    ///
    /// A client asks if it doesn't know the time of the mesh, or if the write may already be stored with a clock that
    /// it doesn't know. That can happen when an application repeats a request with the same idempotency key.
    Ask,
    /// Store them with this clock if the daemon could have offered it just now. Otherwise offer one.
    ///
    /// A client proposes for a new write if a recent answer has told it the time of the mesh. That saves a round trip.
    Propose,
    /// Store them with this clock, even if they then lose to a later write. The daemon answers with an offer only if
    /// the clock is far ahead, or too old to be stored.
    ///
    /// A client insists once the clock is settled: after an offer, after an attempt that may have stored the write, and
    /// for a replace, whose clock it has got beforehand.
    Insist,
}

/// The frame that follows a write's batches, and each offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// What the client asks the daemon to do with the clock.
    pub intent: Intent,
    /// The clock of the write's versions.
    pub clock: u64,
}

impl Commit {
    /// Encodes the commit. Commits and batches share a stream, so a commit begins with four zero bytes. No batch does,
    /// since that would be the length of an empty entry.
    pub fn encode(self) -> Bytes {
        let mut bytes = vec![0, 0, 0, 0, self.intent as u8];
        bytes.put_u64(self.clock);
        bytes.into()
    }

    /// None if the payload is not a commit.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (intent, clock) = payload.strip_prefix(&[0; 4])?.split_first()?;
        let intent = *[Intent::Ask, Intent::Propose, Intent::Insist].get(usize::from(*intent))?;
        Some(Self { intent, clock: u64::from_be_bytes(clock.try_into().ok()?) })
    }
}

/// The daemon's answer to a commit that it has not stored: a clock with which the client can commit again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The clock that the daemon proposes for the write.
    pub clock: u64,
    /// The time of the mesh.
    pub now_ms: u64,
}

impl Offer {
    /// Encodes it as the payload of a frame.
    pub fn encode(self) -> Bytes {
        [self.clock, self.now_ms].map(u64::to_be_bytes).concat().into()
    }

    pub(crate) fn decode(mut payload: &[u8]) -> Option<Self> {
        Some(Self { clock: payload.try_get_u64().ok()?, now_ms: payload.try_get_u64().ok()? })
    }
}

/// The rule that turns the drafts of a write into entries. The client gets the rule in `Accepted`, and so computes the
/// entries without being sent them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamping {
    /// The version of the first entry. The tag of each further one is one higher, so the last of two equal keys wins.
    pub first: Version,
    /// When the lifetimes of the entries begin, in milliseconds since 1970.
    pub start_ms: u64,
    /// The lifetime of a draft that has none of its own.
    pub max_ttl_ms: u64,
}

impl Stamping {
    /// The version of the write's entry with this index.
    pub fn version(&self, index: usize) -> Version {
        Version { tag: self.first.tag.wrapping_add(index as u64), ..self.first }
    }

    /// Turns the draft with this index into an entry.
    pub fn entry(&self, index: usize, draft: &Entry) -> Entry {
        draft.written(self.version(index), self.start_ms, self.max_ttl_ms)
    }
}

/// The last answer to a write: the daemon has accepted the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// How the daemon has turned the drafts into entries.
    pub stamping: Stamping,
    /// The time of the mesh.
    pub now_ms: u64,
    /// What the daemon has for the keys of the write, as far as that fits into one batch. Normally None.
    ///
    /// It is present if the write was *overtaken*: its prefix was replaced with a later clock, or tombstones up to its
    /// clock may have been removed. The write's entries may then have lost, although no newer entry of their keys shows
    /// that. So the client shows these entries to its readers, instead of the ones that it has written.
    pub winners: Option<Vec<Entry>>,
}

impl Accepted {
    /// Encodes it as the payload of a frame.
    pub fn encode(self) -> Bytes {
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

/// Hashes the id and the drafts of a write into the tag of its first entry.
///
/// The client chooses the id, and keeps it for all attempts. A hash then gives every attempt the same tag at every
/// daemon, so a daemon can recognise a repeated request by it. A request that reuses an id for other drafts gets
/// another tag, and counts as a new write.
#[derive(Debug)]
pub struct Tagger(Box<blake3::Hasher>);

impl Tagger {
    /// Begins the tag of the write with this id.
    pub fn new(id: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&id.to_be_bytes());
        Self(hasher.into())
    }

    /// Includes the next draft.
    pub fn add(&mut self, draft: &Entry) {
        // Skip the version, which a draft lacks.
        let lifetime_offset = STAMP_BYTES - size_of::<u64>();
        self.0.update(&draft.encoded()[lifetime_offset..]);
    }

    /// Adds the prefix of a write that applies to a whole prefix.
    pub fn add_text(&mut self, text: &str) {
        self.0.update(text.as_bytes());
    }

    /// The tag of the drafts so far.
    pub fn tag(&self) -> u64 {
        let hash = self.0.finalize();
        hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}
