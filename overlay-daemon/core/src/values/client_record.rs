//! What clients ask of a daemon about values, and what it answers. `docs/client-protocol.md` has the bytes.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::entry::{Entry, Kind, STAMP_BYTES, Stamp};
use super::marks::Unfilled;
use super::store::Store;
use super::wire::{Batch, Horizon, decode_filter, encode_filter, pack, unpack};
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
    /// Watch the keys that the [`KeyChange`]s which follow add. The answers are [`Update`]s.
    Copy,
    /// Write the [`Batch`]es that follow, up to an empty frame, as version 0.3 does. The answers are the [`Stamp`]s of the
    /// entries.
    Write {
        /// A random number, which stays the same if the request is repeated.
        id: u64,
        /// A prefix with a source, of which these are all the keys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        complete: Option<TopicFilter>,
    },
    /// Write the [`Batch`]es that follow, all or none, with the clock of a commit.
    Commit {
        /// A random number, which stays the same if the request is repeated.
        id: u64,
        /// What it does to the keys that it does not list.
        #[serde(default, skip_serializing_if = "Scope::is_keys")]
        scope: Scope,
        /// Whether the request may be repeated by somebody who does not know its clock.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        receipt: bool,
    },
    /// Give a source the clock for a replace, before it reads its original.
    Begin {
        /// What it is going to replace.
        prefix: TopicFilter,
        /// The clock is at least this one, unless that is far ahead.
        #[serde(default)]
        at_least: u64,
    },
}

/// The most keys and prefixes in one [`KeyChange`]. With the longest ones, it has about 64 KiB.
pub(super) const MAX_CHANGED_KEYS: usize = 250;

/// What a client changes of the keys and prefixes of a [`Request::Copy`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// The client has the entries of the added ones up to this position, from an earlier stream at the same daemon.
    pub after: Option<u64>,
    pub(super) added: Vec<TopicFilter>,
    pub(super) removed: Vec<TopicFilter>,
}

impl KeyChange {
    /// The payload of its frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        bytes.put_u64(self.after.unwrap_or(0));
        for (sign, filters) in [('-', &self.removed), ('+', &self.added)] {
            for filter in filters {
                bytes.extend(format!("{sign}{filter}\n").bytes());
            }
        }
        bytes.into()
    }

    /// None if the payload is not well-formed, or names too many keys.
    #[must_use]
    pub fn decode(mut payload: &[u8]) -> Option<Self> {
        let after = Some(payload.try_get_u64().ok()?).filter(|position| *position > 0);
        let mut change = Self { after, ..Self::default() };
        for (index, line) in str::from_utf8(payload).ok()?.split_terminator('\n').enumerate() {
            match line.split_at_checked(1).filter(|_| index < MAX_CHANGED_KEYS)? {
                ("+", filter) => change.added.push(filter.parse().ok()?),
                ("-", filter) => change.removed.push(filter.parse().ok()?),
                _ => return None,
            }
        }
        Some(change)
    }
}

/// What a write does to the keys that it does not list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// It leaves them.
    #[default]
    Keys,
    /// It marks this prefix as complete, which has a source. If that was unknown, the keys from before are deleted.
    Complete(TopicFilter),
    /// It deletes the older ones under this prefix, and marks the sources within that as complete.
    Replace(TopicFilter),
    /// It lists none, and deletes the older ones under this prefix.
    Delete(TopicFilter),
}

impl Scope {
    fn is_keys(&self) -> bool {
        *self == Self::Keys
    }

    pub(super) fn prefix(&self) -> Option<&TopicFilter> {
        match self {
            Self::Keys => None,
            Self::Complete(prefix) | Self::Replace(prefix) | Self::Delete(prefix) => Some(prefix),
        }
    }
}

/// What a client understands of a daemon's updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientVersion {
    /// It is sent neither cutoffs nor the causes of unknown prefixes.
    BeforeCommits,
    /// It understands all.
    Current,
}

/// Reads the stamps in the answer to a write.
pub(super) fn stamps(payload: &[u8]) -> impl Iterator<Item = Stamp> {
    payload.chunks_exact(STAMP_BYTES).map(Stamp::decode)
}

/// A prefix with a source. A key whose content is lost looks like a source that has not filled it, so that clients of
/// version 0.3 take it for unknown too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) keys: TopicFilter,
    /// When it was last marked as complete. None while it is unknown.
    pub(super) filled_ms: Option<u64>,
    /// Why it is unknown, if the daemon says so.
    pub(super) cause: Option<Unfilled>,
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
    /// No daemon has the object of this key's large value any more.
    #[error("the content of {0} is lost or was removed: set the key again, or delete it")]
    LostContent(Topic),
}

impl Standing {
    /// Why the client may lack keys although the daemon is current.
    #[must_use]
    pub fn unknown(&self) -> Option<Unknown> {
        if self.is_full {
            return Some(Unknown::Full);
        }
        let keys = &self.unfilled()?.keys;
        Some(keys.topic().map_or_else(|| Unknown::Unfilled(keys.clone()), Unknown::LostContent))
    }

    fn unfilled(&self) -> Option<&Source> {
        self.sources.iter().find(|source| source.filled_ms.is_none())
    }

    /// Why the prefix of [`Unknown::Unfilled`] waits for its source.
    pub(super) fn unfilled_cause(&self) -> Option<Unfilled> {
        self.unfilled().filter(|_| !self.is_full)?.cause
    }

    fn prefixes(&self) -> impl Iterator<Item = &Source> {
        self.sources.iter().filter(|source| source.keys.prefix().is_some())
    }

    /// Whether any of the client's keys has a source.
    #[must_use]
    pub fn has_source(&self) -> bool {
        self.prefixes().next().is_some()
    }

    /// What a client is told that asks for these keys. `lost` has the keys whose content is lost.
    pub(super) fn for_client(&self, keys: &[TopicFilter], lost: &Store, version: ClientVersion) -> Self {
        let first_lost = keys.iter().find_map(|keys| lost.matching(keys).next()?.key().parse().ok());
        let mut sources = Vec::from_iter(first_lost.map(|keys| Source { keys, filled_ms: None, cause: None }));
        for source in &self.sources {
            if keys.iter().any(|key| key.covers(&source.keys) || source.keys.covers(key)) {
                let cause = source.cause.filter(|_| version == ClientVersion::Current);
                sources.push(Source { cause, ..source.clone() });
            }
        }
        Self { sources, ..*self }
    }

    /// The same with only those prefixes with a source that are `wanted`, and without the keys whose content is lost.
    pub(super) fn with_sources(&self, is_wanted: impl Fn(&TopicFilter) -> bool) -> Self {
        Self { sources: self.prefixes().filter(|source| is_wanted(&source.keys)).cloned().collect(), ..*self }
    }

    /// Whether a value that the daemon lacks must have been deleted. Otherwise the mesh has forgotten it, or it has not
    /// come to this daemon yet.
    pub(super) fn rules_out(&self, entry: &Entry) -> bool {
        let is_forgotten = entry.version().unix_ms() < self.horizon.remembers_since_ms();
        let is_ruled_out = match self.prefixes().find(|source| entry.matches(&source.keys)) {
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
        let has_causes = self.sources.iter().any(|source| source.cause.is_some());
        to.put_slice(&[pack([self.is_full, has_causes]), self.doubt.map_or(0, |doubt| doubt.cause as u8)]);
        to.put_u64(self.doubt.map_or(0, |doubt| doubt.since_unix_ms));
        self.horizon.encode(to);
        to.put_u8(u8::try_from(self.sources.len()).unwrap_or(u8::MAX));
        for source in &self.sources {
            to.put_u64(source.filled_ms.unwrap_or(0));
            encode_filter(&source.keys, to);
            if has_causes {
                to.put_u8(source.cause.map_or(0, |cause| cause as u8));
            }
        }
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let [is_full, has_causes] = unpack(from)?;
        let code = from.try_get_u8().ok()?;
        let since_unix_ms = from.try_get_u64().ok()?;
        // A later version may know more causes.
        let cause = Cause::ALL.into_iter().find(|cause| *cause as u8 == code).unwrap_or(Cause::Behind);
        let doubt = (code != 0).then_some(Doubt { cause, since_unix_ms });
        let horizon = Horizon::decode(from)?;
        let mut sources = Vec::new();
        for _ in 0..from.try_get_u8().ok()? {
            let filled_ms = Some(from.try_get_u64().ok()?).filter(|ms| *ms > 0);
            let keys = decode_filter(from)?;
            let code = if has_causes { from.try_get_u8().ok()? } else { 0 };
            let cause = Unfilled::ALL.into_iter().find(|cause| *cause as u8 == code);
            sources.push(Source { keys, filled_ms, cause });
        }
        Some(Self { doubt, is_full, horizon, sources })
    }
}

/// What a daemon sends to a reader.
#[derive(Debug, PartialEq, Eq)]
pub struct Update {
    /// The daemon has nothing more to send for now.
    pub is_drained: bool,
    /// It comes with the first update, and again if it has changed when the daemon has nothing more to send.
    pub standing: Option<Standing>,
    pub(super) progress: CopyProgress,
    pub(super) entries: Vec<Entry>,
}

/// What an update for a [`Request::Copy`] says besides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CopyProgress {
    /// The update is the first one after a [`KeyChange`].
    pub(super) follows_change: bool,
    /// Once the daemon has nothing more to send: the position in its table up to which it has sent all.
    pub(super) position: Option<u64>,
}

impl Update {
    pub(super) fn encode(is_drained: bool, standing: Option<&Standing>, progress: CopyProgress, batch: Batch) -> Bytes {
        let mut head =
            vec![pack([is_drained, standing.is_some(), progress.follows_change, progress.position.is_some()])];
        if let Some(standing) = standing {
            standing.encode(&mut head);
        }
        if let Some(position) = progress.position {
            head.put_u64(position);
        }
        batch.encode(&head)
    }

    /// None if the payload is not well-formed.
    #[must_use]
    pub fn decode(mut payload: &[u8]) -> Option<Self> {
        let [is_drained, has_standing, follows_change, has_position] = unpack(&mut payload)?;
        let standing = if has_standing { Some(Standing::decode(&mut payload)?) } else { None };
        let position = if has_position { Some(payload.try_get_u64().ok()?) } else { None };
        let progress = CopyProgress { follows_change, position };
        Some(Self { is_drained, standing, progress, entries: Batch::decode(payload)? })
    }
}
