//! A reader that gets no value for a key must know whether the key is really absent. So each answer carries the
//! daemon's *standing*: whether it is current, how far back it remembers, and which prefixes with a source are
//! complete.
//!
//! A client also uses the standing to judge an entry that it has and the daemon lacks. The entry was deleted, or the
//! mesh has lost it, or it has not reached this daemon yet. Two times of the daemon's horizon tell these cases apart:
//!
//! - Since `remembers_since_ms`, the mesh has lost no write. Values are only in memory, so older ones may be lost.
//! - Up to `purged_ms`, tombstones may have been purged, so that a deletion leaves no trace. The deletion of a newer
//!   entry would still have its tombstone.

use std::fmt;

use bytes::{Buf, BufMut};

use crate::counts::Cause;
use crate::doubt::Doubt;
use crate::identity::{Topic, TopicFilter};
use crate::values::model::entry::{Entry, Kind};
use crate::values::model::filters::overlap;
use crate::values::model::horizon::Horizon;
use crate::values::model::marks::{FillState, Unfilled};
use crate::values::model::store::Store;
use crate::values::model::wire::{decode_filter, encode_filter, pack, unpack};

/// Whether a client has named the version of its records in HELLO. That decides what it is told about values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientVersion {
    /// An older client. It is not told why a prefix is unknown, and gets no *cutoffs*, the records with which a replace
    /// deletes the older entries under a prefix.
    Unnamed,
    /// The client understands both causes and cutoffs.
    Named,
}

/// Whether a prefix or key with a source is complete.
///
/// This type also encodes a key whose content is lost: `keys` is that one key, and `filled_ms` and `cause` are both
/// None. An older client, which knows nothing of lost contents, sees a source that has not written the key yet. So it
/// still treats the key as unknown instead of absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceState {
    /// The source's prefix or key, or the key whose content is lost.
    keys: TopicFilter,
    /// When it was last marked as complete. None while it is unknown.
    filled_ms: Option<u64>,
    /// Why it is unknown, if the daemon says so.
    cause: Option<Unfilled>,
}

impl SourceState {
    /// Describes a prefix for readers.
    pub fn new(prefix: &TopicFilter, fill: FillState) -> Self {
        let keys = prefix.clone();
        match fill {
            FillState::Complete { since_ms } => Self { keys, filled_ms: Some(since_ms), cause: None },
            FillState::Unknown { cause, .. } => Self { keys, filled_ms: None, cause: Some(cause) },
        }
    }

    fn of_lost_content(key: TopicFilter) -> Self {
        Self { keys: key, filled_ms: None, cause: None }
    }

    /// The key, if this stands for a lost content and not for a source.
    fn lost_key(&self) -> Option<Topic> {
        if self.filled_ms.is_some() || self.cause.is_some() {
            return None;
        }
        self.keys.topic()
    }
}

/// How far a daemon's values can be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Why the daemon may lack writes that were accepted more than 10 s ago. None if the daemon is current.
    pub doubt: Option<Doubt>,
    /// The daemon has dropped values for lack of memory.
    pub is_full: bool,
    /// How far back its values go.
    pub horizon: Horizon,
    /// The sources that overlap with what the client has asked for.
    pub sources: Vec<SourceState>,
}

/// Why a daemon can't tell an absent key from one that it has lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unknown {
    /// This prefix or key has a source, which has not filled it since the mesh lost its memory.
    #[error(fmt = describe_unfilled)]
    Unfilled(TopicFilter),
    /// The daemon has dropped values.
    #[error("the daemon has more values than it can hold: raise values.memory and values.maxKeys")]
    Full,
    /// This key's value had no `ttl` and has reached the 30 days of amnesia, or no daemon has the object of its large
    /// value any more.
    #[error(
        "the content of {0} is lost, since it had no ttl and was 30 days old, or was large and no daemon has it: set \
         the key again, or delete it ('overlay-daemon value delete-lost' deletes all such keys)"
    )]
    LostContent(Topic),
}

fn describe_unfilled(keys: &TopicFilter, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match keys.prefix() {
        Some(_) => write!(f, "the keys {keys} are unknown until their source fills them and marks them as complete"),
        None => write!(f, "the key {keys} is unknown until its source writes it"),
    }
}

impl Standing {
    /// Why the client may lack keys although the daemon is current.
    #[must_use]
    pub fn unknown(&self) -> Option<Unknown> {
        if self.is_full {
            return Some(Unknown::Full);
        }
        let source = self.first_unfilled()?;
        match source.lost_key() {
            Some(key) => Some(Unknown::LostContent(key)),
            None => Some(Unknown::Unfilled(source.keys.clone())),
        }
    }

    fn first_unfilled(&self) -> Option<&SourceState> {
        self.sources.iter().find(|source| source.filled_ms.is_none())
    }

    /// Why the prefix of [`Unknown::Unfilled`] waits for its source. None for a full daemon, because `unknown` then
    /// reports `Full` and no prefix.
    pub(crate) fn unfilled_cause(&self) -> Option<Unfilled> {
        if self.is_full {
            return None;
        }
        self.first_unfilled()?.cause
    }

    /// The real sources, without the keys whose content is lost.
    fn real_sources(&self) -> impl Iterator<Item = &SourceState> {
        self.sources.iter().filter(|source| source.lost_key().is_none())
    }

    /// Whether any of the client's keys has a source.
    #[must_use]
    pub fn has_source(&self) -> bool {
        self.real_sources().next().is_some()
    }

    /// Whether a source may have a key that `values` lacks. That is always possible for the source of a prefix. For the
    /// source of a single key, it is possible only if that key is not in `values`.
    pub(crate) fn has_source_beyond(&self, values: &[Entry]) -> bool {
        let is_listed = |key: &TopicFilter| values.iter().any(|value| value.key() == key.as_str());
        self.real_sources().any(|source| source.keys.prefix().is_some() || !is_listed(&source.keys))
    }

    /// The source of an entry's key, if it has one.
    pub(crate) fn source_of(&self, entry: &Entry) -> Option<&SourceState> {
        self.real_sources().find(|source| entry.matches(&source.keys))
    }

    /// A copy for a client that asks for `keys`. It has only the sources that overlap with them, preceded by the first
    /// matching key of `lost`, the store of the keys whose content is lost.
    pub fn for_client(&self, keys: &[TopicFilter], lost: &Store, version: ClientVersion) -> Self {
        let mut sources = Vec::new();
        // One lost key is enough, because `unknown` reports only the first entry of `sources` that is not filled.
        let first_lost_key = keys.iter().find_map(|filter| lost.matching(filter).next()?.key().parse().ok());
        if let Some(key) = first_lost_key {
            sources.push(SourceState::of_lost_content(key));
        }
        for source in &self.sources {
            if keys.iter().any(|filter| overlap(filter, &source.keys)) {
                let cause = if version == ClientVersion::Named { source.cause } else { None };
                sources.push(SourceState { cause, ..source.clone() });
            }
        }
        Self { sources, ..*self }
    }

    /// A copy that has only the wanted sources, and none of the keys whose content is lost. This is the form for a
    /// client that mirrors its keys, because such a client finds the lost ones among its own entries.
    pub fn with_sources(&self, is_wanted: impl Fn(&TopicFilter) -> bool) -> Self {
        let sources = self.real_sources().filter(|source| is_wanted(&source.keys)).cloned().collect();
        Self { sources, ..*self }
    }

    /// Whether an entry that the client has, and the daemon lacks, must have been deleted.
    pub(crate) fn proves_deletion(&self, entry: &Entry) -> bool {
        // Such a daemon may lack any entry.
        if self.doubt.is_some() || self.is_full {
            return false;
        }
        let Some(source) = self.source_of(entry) else {
            // The key has no source. If the entry is neither lost nor on its way, its tombstone was purged.
            return self.remembers(entry) && !self.may_be_on_its_way(entry);
        };
        // While the prefix is unknown, the source may still write the key again.
        let Some(filled_ms) = source.filled_ms else { return false };
        if entry.kind() == Kind::Forgotten {
            // This tombstone says that the mesh has lost the key's value. If the source has filled the prefix since
            // then, it has left the key out, so the key was deleted.
            return entry.stamp().at_ms < filled_ms;
        }
        // The prefix is complete, so a lost key that the source still has would have been written again. But a fill
        // replaces only what the mesh has lost. Any other key may still arrive, even if it is older than the fill.
        !self.may_be_on_its_way(entry)
    }

    /// Whether the mesh has lost no write since this entry was written.
    pub(crate) fn remembers(&self, entry: &Entry) -> bool {
        entry.version().unix_ms() >= self.horizon.remembers_since_ms()
    }

    /// Whether an entry that the daemon lacks may simply not have arrived yet. The mesh can't have lost it, and
    /// can't have purged a tombstone for it.
    pub(crate) fn may_be_on_its_way(&self, entry: &Entry) -> bool {
        self.remembers(entry) && entry.version().unix_ms() > self.horizon.purged_ms
    }

    /// Appends the flags, the doubt, the horizon and the sources. 0 stands for None in each field. The sources have a
    /// byte for their cause only if a flag says so, because clients that name no version expect no such byte.
    pub(crate) fn encode(&self, to: &mut Vec<u8>) {
        let has_causes = self.sources.iter().any(|source| source.cause.is_some());
        to.put_u8(pack([self.is_full, has_causes]));
        to.put_u8(self.doubt.map_or(0, |doubt| doubt.cause as u8));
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

    pub(crate) fn decode(from: &mut &[u8]) -> Option<Self> {
        let [is_full, has_causes] = unpack(from)?;
        let cause_code = from.try_get_u8().ok()?;
        let since_unix_ms = from.try_get_u64().ok()?;
        // A later version may know more causes. An unknown one must still count as a doubt, so it becomes `Behind`.
        let cause = Cause::ALL.into_iter().find(|cause| *cause as u8 == cause_code).unwrap_or(Cause::Behind);
        let doubt = (cause_code != 0).then_some(Doubt { cause, since_unix_ms });
        let horizon = Horizon::decode(from)?;
        let source_count = from.try_get_u8().ok()?;
        let mut sources = Vec::new();
        for _ in 0..source_count {
            let filled_ms = from.try_get_u64().ok()?;
            let keys = decode_filter(from)?;
            let cause_code = if has_causes { from.try_get_u8().ok()? } else { 0 };
            let cause = Unfilled::ALL.into_iter().find(|cause| *cause as u8 == cause_code);
            sources.push(SourceState { keys, filled_ms: (filled_ms > 0).then_some(filled_ms), cause });
        }
        Some(Self { doubt, is_full, horizon, sources })
    }
}
