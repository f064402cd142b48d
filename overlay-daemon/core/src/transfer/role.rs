//! Whether a copy is kept, and with whom.
//!
//! | From | When | To |
//! | --- | --- | --- |
//! | any | a client puts it | `Alone`, asking the partner if there was one |
//! | `No` | a link ends, the daemon starts, or the cache is about to expire | `Unsure` |
//! | `Unsure` | a keeper answers, or none does | `No`, or `Alone` |
//! | `No`, `Unsure`, `Alone` | a peer sends Keep. Kept follows once the copy is whole | `With` |
//! | `Alone` | a peer sends Kept | `With` |
//! | `With` | the partner drains, drops its copy, its link ends, or one on another node appears | `Alone` |
//! | `Alone`, `With` | the one that was asked, or the partner, sends Release | `No` |

use std::collections::BTreeSet;

use super::events::StreamId;
use crate::time::Millis;

/// How long a keeper that has lost its partner listens before it chooses another: a peer with a copy needs no
/// transfer.
pub(super) const LISTEN_MS: u64 = 250;
/// The same after a link has ended. If only its token has expired, the partner is back within a second.
pub(super) const RETURN_MS: u64 = 1_500;

/// The role of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Keeping {
    /// It is a cache.
    No,
    /// It is a cache that stays until an audit has shown that its keepers exist.
    Unsure,
    /// It is kept, and lacks its second keeper.
    Alone(PartnerSearch),
    /// It is kept together with this peer.
    With(StreamId),
}

/// The search for a second keeper.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartnerSearch {
    /// The peer that was asked and hasn't answered.
    pub(super) asked: Option<StreamId>,
    /// When the next one is asked.
    pub(super) next_at: Millis,
    /// The first one is asked sooner, once all have said whether they have the object.
    pub(super) is_looking_up: bool,
    /// Peers that were asked in this round.
    pub(super) tried: BTreeSet<StreamId>,
    /// Rounds in which no peer took it.
    pub(super) failed_rounds: u32,
    /// How often a peer was busy.
    pub(super) postponed: u32,
}

impl Keeping {
    pub(super) fn alone_until(next_at: Millis) -> Self {
        Self::Alone(PartnerSearch { next_at, ..PartnerSearch::default() })
    }

    pub(super) fn is_keeper(&self) -> bool {
        !matches!(self, Self::No | Self::Unsure)
    }

    pub(super) fn search(&self) -> Option<&PartnerSearch> {
        if let Self::Alone(search) = self { Some(search) } else { None }
    }

    /// The peer that is the partner, or was asked to be.
    pub(super) fn partner(&self) -> Option<StreamId> {
        if let Self::With(partner) = self { Some(*partner) } else { self.search()?.asked }
    }

    /// A peer can't be the partner, or not any longer.
    pub(super) fn lose(&mut self, link: StreamId, listen_ms: u64, now: Millis) {
        match self {
            Self::With(partner) if *partner == link => *self = Self::alone_until(now.after(listen_ms)),
            Self::Alone(search) if search.asked == Some(link) => (search.asked, search.next_at) = (None, now),
            Self::No | Self::Unsure | Self::Alone(_) | Self::With(_) => {}
        }
    }
}
