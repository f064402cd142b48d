//! Whether a prefix with a source is complete. A source ends its fill or replace with a *mark*: an entry whose key is the
//! prefix with its `*`. The prefix is unknown while it has no mark, while the mark is older than a loss of writes, and after
//! the mark has become a tombstone.

use super::entry::{Entry, Kind};
use super::store::Store;
use super::wire::Horizon;
use crate::identity::TopicFilter;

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
    pub(super) const ALL: [Self; 5] =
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

    /// What the tombstone of a mark says about it.
    pub(super) fn remark(self) -> &'static str {
        match self {
            Self::ReturnedKey => "returned key",
            Self::LostContent => "lost content",
            Self::NeverFilled | Self::LostWrites | Self::Lifetime => "",
        }
    }
}

/// What is known of a prefix with a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    Complete {
        since_ms: u64,
    },
    /// The time is 0 if it never was complete.
    Unknown {
        since_ms: u64,
        cause: Unfilled,
    },
}

impl Fill {
    pub(super) fn of(source: &TopicFilter, store: &Store, horizon: Horizon) -> Self {
        match store.get(source.as_str().as_bytes()) {
            Some(mark) if mark.is_tombstone() => {
                let cause = [Unfilled::ReturnedKey, Unfilled::LostContent]
                    .into_iter()
                    .find(|cause| cause.remark() == mark.content_type())
                    .unwrap_or(Unfilled::Lifetime);
                Self::Unknown { since_ms: mark.stamp().at_ms.max(horizon.lost_ms), cause }
            }
            Some(mark) if mark.version().unix_ms() > horizon.lost_ms => {
                Self::Complete { since_ms: mark.version().unix_ms() }
            }
            Some(_) => Self::Unknown { since_ms: horizon.lost_ms, cause: Unfilled::LostWrites },
            None => Self::Unknown { since_ms: horizon.lost_ms, cause: Unfilled::NeverFilled },
        }
    }

    /// A fill with `complete` deletes the keys that it leaves out, if they were set until this time.
    pub(super) fn stale_ms(self) -> u64 {
        match self {
            Self::Complete { .. } => 0,
            Self::Unknown { since_ms, .. } => since_ms,
        }
    }
}

/// A mark without its version.
pub(super) fn draft(source: &TopicFilter) -> Option<Entry> {
    Entry::new(Kind::Bytes, source.as_str(), "", &[], None)
}
