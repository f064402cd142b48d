//! Decides whether a prefix with a source is *complete*, so that a key without a value there is really absent.
//!
//! A *source* is a program that has the authoritative data of a prefix in `values.sources`, such as a database's list of
//! revoked tokens under `revoked/*`. It *fills* the prefix by writing all its keys at once. A fill leaves a *mark*: an
//! entry without content whose key is the prefix, with its `*`. The mark spreads and expires like any other entry.
//!
//! | The prefix has | So it is |
//! | --- | --- |
//! | no mark | unknown, since it was never filled |
//! | a mark that has become a tombstone | unknown, for the cause that the tombstone records |
//! | a mark from before the mesh last lost writes | unknown, since some of its keys may be among them |
//! | a later mark | complete |
//!
//! An unknown prefix waits for its source to fill it again.
//!
//! A source may also have a single key, as the operator has for a ConfigMap. Such a key needs no mark, since its own
//! entry says whether it was written after the last loss.

use crate::config::ValueLimits;
use crate::identity::TopicFilter;
use crate::values::model::entry::{Entry, Kind};
use crate::values::model::horizon::Horizon;
use crate::values::model::store::Store;

// The tombstone of a mark records its cause in one of these *remarks*. They are codes of the peer protocol, not messages
// for people, and must not be reworded.
const RETURNED_KEY_REMARK: &str = "returned key";
const LOST_CONTENT_REMARK: &str = "lost content";

/// Why a prefix waits for its source. The numbers are sent to clients, and 0 stands for no cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfilled {
    /// No daemon knows of a fill.
    NeverFilled = 1,
    /// Writes may have been lost since the last fill.
    LostWrites,
    /// The mark or a key has reached `values.maxLifetime`. The key may still exist at its source.
    Lifetime,
    /// A key has come back after a long separation of daemons. Tombstones of its age were purged, so the mesh can't
    /// tell whether the key was deleted meanwhile.
    ReturnedKey,
    /// A large value only names an object that has its content, and that object is lost.
    LostContent,
}

impl Unfilled {
    pub(crate) const ALL: [Self; 5] =
        [Self::NeverFilled, Self::LostWrites, Self::Lifetime, Self::ReturnedKey, Self::LostContent];

    /// What has happened, for people.
    #[must_use]
    pub fn detail(self) -> &'static str {
        match self {
            Self::NeverFilled => "the source is new, or all daemons have restarted since it last did that",
            Self::LostWrites => "writes may have been lost with daemons that ended",
            Self::Lifetime => "the last fill or one of the keys has reached values.maxLifetime",
            Self::ReturnedKey => "a key that may have been deleted has come back after a long separation of daemons",
            Self::LostContent => "the content of a large value is lost",
        }
    }

    /// Encodes the cause for the tombstone of a mark. `Lifetime` needs no remark, since a mark also expires by itself.
    /// `NeverFilled` and `LostWrites` never turn a mark into a tombstone.
    pub fn remark(self) -> &'static str {
        match self {
            Self::ReturnedKey => RETURNED_KEY_REMARK,
            Self::LostContent => LOST_CONTENT_REMARK,
            Self::NeverFilled | Self::LostWrites | Self::Lifetime => "",
        }
    }

    /// Decodes the cause from the tombstone of a mark.
    fn of_remark(remark: &str) -> Self {
        match remark {
            RETURNED_KEY_REMARK => Self::ReturnedKey,
            LOST_CONTENT_REMARK => Self::LostContent,
            _ => Self::Lifetime,
        }
    }
}

/// What is known of a prefix with a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillState {
    /// Its source has written all of its keys.
    Complete {
        /// The time of the mark, in milliseconds since 1970.
        since_ms: u64,
    },
    /// It waits for its source.
    Unknown {
        /// The time of the last loss of writes, or the time at which the mark became a tombstone, whichever is later.
        /// It is 0 if neither has happened.
        since_ms: u64,
        /// Why it waits.
        cause: Unfilled,
    },
}

impl FillState {
    /// The state of the prefix or key `source`.
    pub fn of(source: &TopicFilter, store: &Store, horizon: Horizon) -> Self {
        let entry = store.get(source.as_str().as_bytes());
        if source.prefix().is_some() { Self::of_prefix(entry, horizon) } else { Self::of_key(entry, horizon) }
    }

    fn of_key(entry: Option<&Entry>, horizon: Horizon) -> Self {
        let unknown = |cause| Self::Unknown { since_ms: horizon.lost_ms, cause };
        match entry {
            None => unknown(Unfilled::NeverFilled),
            Some(entry) if entry.is_lost_content() => unknown(Unfilled::LostContent),
            Some(entry) if entry.kind() == Kind::Forgotten => unknown(Unfilled::Lifetime),
            // Unlike a replace, the write of a key may arrive with a version from before the mesh began.
            Some(entry) if entry.version().unix_ms() <= horizon.remembers_since_ms() => unknown(Unfilled::LostWrites),
            Some(entry) => Self::Complete { since_ms: entry.version().unix_ms() },
        }
    }

    /// Follows the table at the top of this file.
    fn of_prefix(mark: Option<&Entry>, horizon: Horizon) -> Self {
        let last_loss_ms = horizon.lost_ms;
        match mark {
            None => Self::Unknown { since_ms: last_loss_ms, cause: Unfilled::NeverFilled },
            Some(tombstone) if tombstone.is_tombstone() => {
                let ended_ms = tombstone.stamp().at_ms;
                Self::Unknown { since_ms: ended_ms.max(last_loss_ms), cause: Unfilled::of_remark(tombstone.remark()) }
            }
            Some(mark) if mark.version().unix_ms() <= last_loss_ms => {
                Self::Unknown { since_ms: last_loss_ms, cause: Unfilled::LostWrites }
            }
            Some(mark) => Self::Complete { since_ms: mark.version().unix_ms() },
        }
    }

    /// The next fill deletes the keys that were set until this time, unless it has them too. Its source may have deleted
    /// them without the mesh knowing. The time is 0 for a complete prefix, where a fill deletes nothing.
    pub fn stale_ms(self) -> u64 {
        match self {
            Self::Complete { .. } => 0,
            Self::Unknown { since_ms, .. } => since_ms,
        }
    }
}

/// Whether an entry's key has a source.
pub fn has_source(entry: &Entry, limits: &ValueLimits) -> bool {
    limits.sources.iter().any(|source| entry.matches(source))
}

/// The mark of a prefix, before it has a version. A mark has no content. None if the prefix is too long for a key.
pub fn draft(source: &TopicFilter) -> Option<Entry> {
    Entry::new(Kind::Bytes, source.as_str(), "", &[], None)
}
