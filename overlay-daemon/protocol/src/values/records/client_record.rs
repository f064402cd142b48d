//! The requests of clients about values, and the updates with which a daemon answers readers. The answers to writers
//! are in `write_record`. `docs/client-protocol.md` has the bytes.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::standing::Standing;
use crate::identity::{Topic, TopicFilter};
use crate::values::model::entry::Entry;
use crate::values::model::targets::is_spared;
use crate::values::model::wire::{Batch, pack, unpack};

/// The operation of a START in protocol 5, the protocol of values.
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
    /// Watch keys that later [`KeyChange`]s add and remove. The answers are [`Update`]s. A client uses this to keep a
    /// copy of the values that it reads in its memory.
    Copy,
    /// Write the [`Batch`]es that follow, all or none, with the clock of the commit that follows them.
    Commit {
        /// A random number, which stays the same if the request is repeated.
        id: u64,
        /// What the write does to the keys that it does not list.
        #[serde(default, skip_serializing_if = "Scope::is_keys")]
        scope: Scope,
        /// Whether daemons keep a receipt, by which they recognise a repetition of this request and store nothing.
        /// That is needed if the request may be repeated by somebody who does not know its clock, such as an
        /// application that retries with an `Idempotency-Key`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        receipt: bool,
    },
    /// Give a source the clock for a `Scope::Replace`. The source asks before it reads its data, so that its values
    /// lose to whatever is written during that reading.
    Begin {
        /// The prefix that the source is going to replace.
        prefix: TopicFilter,
        /// The lowest clock that the client wants, given what it has written or seen. The daemon ignores a clock that
        /// is far ahead, so that a client can't lock the prefix.
        #[serde(default)]
        at_least: u64,
    },
}

/// The most keys and prefixes in one [`KeyChange`]. With the longest ones, it has about 64 KiB.
pub(crate) const MAX_CHANGED_KEYS: usize = 250;

/// A frame that adds keys and prefixes to a [`Request::Copy`], or removes them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// Set if the client has the entries of the added keys up to this position, from an earlier stream at the same
    /// daemon. The daemon then sends only later changes.
    pub after: Option<u64>,
    /// The filters that the client follows from now on.
    pub added: Vec<TopicFilter>,
    /// The filters that it no longer follows.
    pub removed: Vec<TopicFilter>,
}

impl KeyChange {
    /// Whether the client asks for the values of further keys.
    #[must_use]
    pub fn adds_keys(&self) -> bool {
        !self.added.is_empty()
    }

    /// The payload of its frame: the position, or 0 for none, and then a line `-KEY` or `+KEY` for each key.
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

    /// Decodes a change of keys. Returns None if the payload is not well-formed, or names too many keys.
    #[must_use]
    pub fn decode(mut payload: &[u8]) -> Option<Self> {
        let position = payload.try_get_u64().ok()?;
        let mut change = Self { after: (position > 0).then_some(position), ..Self::default() };
        let lines = str::from_utf8(payload).ok()?.split_terminator('\n');
        for (index, line) in lines.enumerate() {
            if index >= MAX_CHANGED_KEYS {
                return None;
            }
            match line.split_at_checked(1)? {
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
    /// The write leaves them alone.
    #[default]
    Keys,
    /// A *fill*: the write has all keys of this prefix, which has a source, and marks the prefix as complete. If the
    /// prefix was unknown, the unlisted keys from before it became unknown are deleted.
    Complete(TopicFilter),
    /// A *replace*: the write deletes the unlisted keys under this prefix that have a lower clock. Each source's prefix
    /// within this prefix becomes complete.
    Replace(TopicFilter),
    /// The write lists no keys, and deletes the older keys under this prefix.
    Delete(TopicFilter),
}

impl Scope {
    /// Whether a draft is accepted but not stored.
    ///
    /// That applies to targets in a replace of a wider prefix. A backup of all keys (`*`) contains targets, and
    /// restoring that backup must not fail because of them.
    pub fn ignores(&self, draft: &Entry) -> bool {
        matches!(self, Self::Replace(prefix) if is_spared(draft.key_bytes(), prefix.as_str()))
    }

    fn is_keys(&self) -> bool {
        *self == Self::Keys
    }

    /// The prefix for which the write leaves a cutoff.
    pub fn replaced_prefix(&self) -> Option<&TopicFilter> {
        match self {
            Self::Keys | Self::Complete(_) => None,
            Self::Replace(prefix) | Self::Delete(prefix) => Some(prefix),
        }
    }

    /// The prefix, if the write concerns a whole one.
    pub fn prefix(&self) -> Option<&TopicFilter> {
        match self {
            Self::Keys => None,
            Self::Complete(prefix) | Self::Replace(prefix) | Self::Delete(prefix) => Some(prefix),
        }
    }
}

/// What a daemon sends to a reader.
#[derive(Debug, PartialEq, Eq)]
pub struct Update {
    /// The daemon has nothing more to send for now.
    pub is_drained: bool,
    /// The daemon's standing. The first update has it. A changed standing waits until all entries are sent, because it
    /// may say that the client is current with those entries.
    pub standing: Option<Standing>,
    pub(crate) progress: CopyProgress,
    pub(crate) entries: Vec<Entry>,
}

/// The fields that only the updates of a [`Request::Copy`] have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// The update is the first one after a [`KeyChange`]. The entries of the added keys begin here.
    pub follows_change: bool,
    /// The position in the daemon's table up to which it has sent all changes. Present if it has nothing more to send.
    /// The client can resume from here with `KeyChange::after`.
    pub position: Option<u64>,
}

/// An [`Update`] without its entries, as the daemon builds it.
#[derive(Clone, Copy, Debug)]
pub struct UpdateHead<'a> {
    /// Whether the daemon has no further changes to send for now.
    pub is_drained: bool,
    /// The daemon's standing, if the update carries it.
    pub standing: Option<&'a Standing>,
    /// How far the daemon has served a client's copy.
    pub progress: CopyProgress,
}

impl UpdateHead<'_> {
    /// The payload of the update with these entries.
    pub fn encode(self, batch: Batch) -> Bytes {
        let Self { is_drained, standing, progress } = self;
        let flags = pack([is_drained, standing.is_some(), progress.follows_change, progress.position.is_some()]);
        let mut head = vec![flags];
        if let Some(standing) = standing {
            standing.encode(&mut head);
        }
        if let Some(position) = progress.position {
            head.put_u64(position);
        }
        batch.encode(&head)
    }
}

impl Update {
    /// Decodes an update. Returns None if the payload is not well-formed.
    #[must_use]
    pub fn decode(mut payload: &[u8]) -> Option<Self> {
        let [is_drained, has_standing, follows_change, has_position] = unpack(&mut payload)?;
        let standing = if has_standing { Some(Standing::decode(&mut payload)?) } else { None };
        let position = if has_position { Some(payload.try_get_u64().ok()?) } else { None };
        let progress = CopyProgress { follows_change, position };
        Some(Self { is_drained, standing, progress, entries: Batch::decode(payload)? })
    }
}
