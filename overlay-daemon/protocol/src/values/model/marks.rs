//! Decides whether a prefix with a source is complete, so that a key without a value there is really absent.
//!
//! The prefixes with a source are those in `values.sources`. The key of a mark is the prefix with its `*`, such as
//! `revoked/*`.
//!
//! The prefix is unknown, and waits for its source, in three cases:
//!
//! - The prefix has no mark.
//! - The mark is not later than `horizon.lost_ms`, the time at which a daemon last found that writes may be lost.
//! - The mark has become a tombstone. That happens when the mark expires, or when the table finds that a key under the
//!   prefix can no longer be trusted.

use crate::config::ValueLimits;
use crate::identity::TopicFilter;
use crate::values::model::entry::{Entry, Kind};
use crate::values::model::horizon::Horizon;
use crate::values::model::store::Store;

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

    /// The cause that the tombstone of a mark records. A mark that has simply expired has no remark.
    fn of_remark(remark: &str) -> Self {
        let with_remark = [Self::ReturnedKey, Self::LostContent];
        with_remark.into_iter().find(|cause| cause.remark() == remark).unwrap_or(Self::Lifetime)
    }

    /// The *remark*: the text with which the tombstone of a mark records this cause.
    ///
    /// `Lifetime` is the default, and needs no text. `NeverFilled` and `LostWrites` never turn a mark into a tombstone.
    pub fn remark(self) -> &'static str {
        match self {
            Self::ReturnedKey => "returned key",
            Self::LostContent => "lost content",
            Self::NeverFilled | Self::LostWrites | Self::Lifetime => "",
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
    /// The state of the prefix `source`, as its mark in `store` shows it.
    pub fn of(source: &TopicFilter, store: &Store, horizon: Horizon) -> Self {
        let Some(mark) = store.get(source.as_str().as_bytes()) else {
            return Self::Unknown { since_ms: horizon.lost_ms, cause: Unfilled::NeverFilled };
        };
        if mark.is_tombstone() {
            // In a tombstone, `at_ms` is when the tombstone began, and the content type holds the remark.
            let since_ms = mark.stamp().at_ms.max(horizon.lost_ms);
            return Self::Unknown { since_ms, cause: Unfilled::of_remark(mark.content_type()) };
        }
        let filled_ms = mark.version().unix_ms();
        if filled_ms <= horizon.lost_ms {
            return Self::Unknown { since_ms: horizon.lost_ms, cause: Unfilled::LostWrites };
        }
        Self::Complete { since_ms: filled_ms }
    }

    /// The keys that were set until this time are *stale*. The next fill deletes those of them that it leaves out.
    /// A complete prefix has no stale keys.
    pub fn stale_ms(self) -> u64 {
        match self {
            Self::Complete { .. } => 0,
            Self::Unknown { since_ms, .. } => since_ms,
        }
    }
}

/// Whether an entry is under a prefix with a source.
pub fn has_source(entry: &Entry, limits: &ValueLimits) -> bool {
    limits.sources.iter().any(|source| entry.matches(source))
}

/// The mark of a prefix, before it has a version. A mark has no content. None if the prefix is too long for a key.
pub fn draft(source: &TopicFilter) -> Option<Entry> {
    Entry::new(Kind::Bytes, source.as_str(), "", &[], None)
}
