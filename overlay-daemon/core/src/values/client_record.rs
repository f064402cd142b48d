//! What clients ask of a daemon about values, and what it answers. `docs/client-protocol.md` has the bytes.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::entry::{Entry, Kind, STAMP_BYTES, Stamp};
use super::wire::{Batch, Horizon, pack, unpack};
use crate::counts::Cause;
use crate::identity::{Topic, TopicFilter};
use crate::subscriber::Doubt;

/// The operation of a START in protocol 5.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum Request {
    /// Read one key. The answer is one [`Update`].
    Read {
        /// The key.
        key: Topic,
    },
    /// Read all matching keys, and then their changes, as [`Update`]s.
    Watch {
        /// From 1 to 64 keys or prefixes.
        keys: Vec<TopicFilter>,
    },
    /// Write the [`Batch`]es that follow, up to an empty frame. The answers are the [`Stamp`]s of the entries.
    Write {
        /// A random number, which stays the same if the request is repeated.
        id: u64,
        /// A prefix with a source, of which these are all the keys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        complete: Option<TopicFilter>,
    },
}

/// Reads the stamps in the answer to a write.
pub fn stamps(payload: &[u8]) -> impl Iterator<Item = Stamp> {
    payload.chunks_exact(STAMP_BYTES).map(Stamp::decode)
}

/// A prefix with a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) keys: TopicFilter,
    /// When it was last marked as complete. None while it is unknown.
    pub(super) filled_ms: Option<u64>,
}

/// How far a daemon's values can be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Why it may lack writes that were accepted more than 10 s ago.
    pub doubt: Option<Doubt>,
    /// It has dropped values for lack of memory.
    pub(super) is_full: bool,
    /// How far back its values go.
    pub horizon: Horizon,
    /// The sources that overlap with what the client has asked for.
    pub(super) sources: Vec<Source>,
}

/// Why a daemon can't tell an absent key from one that it has forgotten.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unknown {
    /// This prefix has a source, which has not filled it since the mesh lost its memory.
    #[error("the keys {0} are unknown until their source fills them and marks them as complete")]
    Unfilled(TopicFilter),
    /// The daemon has dropped values.
    #[error("the daemon has more values than it can hold: raise values.memory and values.maxKeys")]
    Full,
}

impl Standing {
    /// Why the client may lack keys although the daemon is current.
    #[must_use]
    pub fn unknown(&self) -> Option<Unknown> {
        let unfilled = self.sources.iter().find(|source| source.filled_ms.is_none());
        self.is_full.then_some(Unknown::Full).or_else(|| Some(Unknown::Unfilled(unfilled?.keys.clone())))
    }

    /// Whether any of the client's keys has a source.
    #[must_use]
    pub fn has_source(&self) -> bool {
        !self.sources.is_empty()
    }

    /// The part that concerns these keys.
    pub(super) fn concerning(&self, keys: &[TopicFilter]) -> Self {
        let overlaps = |source: &&Source| keys.iter().any(|key| key.covers(&source.keys) || source.keys.covers(key));
        Self { sources: self.sources.iter().filter(overlaps).cloned().collect(), ..*self }
    }

    /// Whether a value that the daemon lacks must have been deleted. Otherwise the mesh has forgotten it, or it has not
    /// come to this daemon yet.
    pub(super) fn rules_out(&self, entry: &Entry) -> bool {
        let is_forgotten = entry.version().unix_ms() < self.horizon.remembers_since_ms();
        let is_ruled_out = match self.sources.iter().find(|source| entry.matches(&source.keys)) {
            // A fill replaces only what the mesh has lost. Any other key may be on its way, however old it is.
            Some(Source { filled_ms: Some(filled_ms), .. }) if entry.kind() == Kind::Forgotten => {
                entry.stamp().at_ms < *filled_ms
            }
            Some(source) => source.filled_ms.is_some() && !self.may_expect(entry),
            None => !is_forgotten && !self.may_expect(entry),
        };
        is_ruled_out && self.doubt.is_none() && !self.is_full
    }

    /// Whether a value that the daemon lacks may simply be on its way: it is neither forgotten, nor as old as a purged one.
    pub(super) fn may_expect(&self, entry: &Entry) -> bool {
        let written_ms = entry.version().unix_ms();
        written_ms >= self.horizon.remembers_since_ms() && written_ms > self.horizon.purged_ms
    }

    fn encode(&self, to: &mut Vec<u8>) {
        to.put_slice(&[pack([self.is_full]), self.doubt.map_or(0, |doubt| doubt.cause as u8)]);
        to.put_u64(self.doubt.map_or(0, |doubt| doubt.since_unix_ms));
        self.horizon.encode(to);
        to.put_u8(u8::try_from(self.sources.len()).unwrap_or(u8::MAX));
        for Source { keys, filled_ms } in &self.sources {
            to.put_u64(filled_ms.unwrap_or(0));
            to.put_u8(u8::try_from(keys.as_str().len()).unwrap_or(u8::MAX));
            to.put_slice(keys.as_str().as_bytes());
        }
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let ([is_full], code, since_unix_ms) = (unpack(from)?, from.try_get_u8().ok()?, from.try_get_u64().ok()?);
        // A later version may know more causes.
        let cause = Cause::ALL.into_iter().find(|cause| *cause as u8 == code).unwrap_or(Cause::Behind);
        let (doubt, horizon) = ((code != 0).then_some(Doubt { cause, since_unix_ms }), Horizon::decode(from)?);
        let sources = (0..from.try_get_u8().ok()?).map(|_| {
            let (filled_ms, length) = (from.try_get_u64().ok()?, from.try_get_u8().ok()?.into());
            let keys = str::from_utf8(from.split_off(..length)?).ok()?.parse().ok()?;
            Some(Source { keys, filled_ms: (filled_ms > 0).then_some(filled_ms) })
        });
        Some(Self { doubt, is_full, horizon, sources: sources.collect::<Option<_>>()? })
    }
}

/// What a daemon sends to a reader.
#[derive(Debug, PartialEq, Eq)]
pub struct Update {
    /// The daemon has nothing more to send for now.
    pub is_drained: bool,
    /// It comes with the first update, and again if it has changed when the daemon has nothing more to send.
    pub standing: Option<Standing>,
    pub(super) entries: Vec<Entry>,
}

impl Update {
    pub(super) fn encode(is_drained: bool, standing: Option<&Standing>, batch: Batch) -> Bytes {
        let mut head = vec![pack([is_drained, standing.is_some()])];
        standing.into_iter().for_each(|standing| standing.encode(&mut head));
        batch.encode(&head)
    }

    /// None if the payload is not well-formed.
    #[must_use]
    pub fn decode(mut payload: &[u8]) -> Option<Self> {
        let [is_drained, has_standing] = unpack(&mut payload)?;
        let standing = if has_standing { Some(Standing::decode(&mut payload)?) } else { None };
        Some(Self { is_drained, standing, entries: Batch::decode(payload)? })
    }
}
