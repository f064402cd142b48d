//! Decides whether a prefix with a source is complete, so that a key without a value there is really absent.
//!
//! A source ends its fill or replace with a *mark*: an entry whose key is the prefix with its `*`, such as `revoked/*`.
//! The prefix is unknown while it has no mark, while the mark is older than a loss of writes, and after the mark has
//! become a tombstone.

use super::horizon::Horizon;
use crate::config::ValueLimits;
use crate::identity::TopicFilter;
use crate::values::model::entry::{Entry, Kind};
use crate::values::model::store::Store;

/// Why a prefix waits for its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfilled {
    /// No daemon knows of a fill.
    NeverFilled = 1,
    /// Writes may have been lost since the last fill.
    LostWrites,
    /// The mark or a key has reached the longest lifetime.
    Lifetime,
    /// A key has come back after a long separation.
    ReturnedKey,
    /// The object of a large value is lost.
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

    fn of_remark(remark: &str) -> Self {
        let with_remark = [Self::ReturnedKey, Self::LostContent];
        with_remark.into_iter().find(|cause| cause.remark() == remark).unwrap_or(Self::Lifetime)
    }

    /// The text with which the tombstone of a mark records this cause.
    pub(crate) fn remark(self) -> &'static str {
        match self {
            Self::ReturnedKey => "returned key",
            Self::LostContent => "lost content",
            Self::NeverFilled | Self::LostWrites | Self::Lifetime => "",
        }
    }
}

/// What is known of a prefix with a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillState {
    Complete {
        since_ms: u64,
    },
    /// `since_ms` is the time of the last loss, or 0 if there was none.
    Unknown {
        since_ms: u64,
        cause: Unfilled,
    },
}

impl FillState {
    pub(crate) fn of(source: &TopicFilter, store: &Store, horizon: Horizon) -> Self {
        let Some(mark) = store.get(source.as_str().as_bytes()) else {
            return Self::Unknown { since_ms: horizon.lost_ms, cause: Unfilled::NeverFilled };
        };
        if mark.is_tombstone() {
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
    pub(crate) fn stale_ms(self) -> u64 {
        match self {
            Self::Complete { .. } => 0,
            Self::Unknown { since_ms, .. } => since_ms,
        }
    }
}

/// Whether an entry is under a prefix with a source.
pub(crate) fn has_source(entry: &Entry, limits: &ValueLimits) -> bool {
    limits.sources.iter().any(|source| entry.matches(source))
}

/// The mark of a prefix, before it has a version.
pub(crate) fn draft(source: &TopicFilter) -> Option<Entry> {
    Entry::new(Kind::Bytes, source.as_str(), "", &[], None)
}
