//! No daemon knows all copies of an object. So each copy has a role of its own, which says whether the daemon may drop
//! it, and which peer is its *partner*: the other of the two keepers. `keepers` and `keeper_check` change the roles:
//!
//! | From | When | To |
//! | --- | --- | --- |
//! | any | a client puts the object | `LoneKeeper`, which first asks its former partner |
//! | `Cached` | a peer stream ends, the daemon starts, or the copy is about to expire | `AwaitsKeeperCheck` |
//! | `AwaitsKeeperCheck` | a keeper answers the keeper check | `Cached` |
//! | `AwaitsKeeperCheck` | no keeper answers it | `LoneKeeper` |
//! | any but `PairedKeeper` | a peer sends Keep. The answer Kept follows once the copy is whole | `PairedKeeper` |
//! | `LoneKeeper` | a peer sends Kept | `PairedKeeper` |
//! | `PairedKeeper` | the partner drains or drops its copy, or its stream ends | `LoneKeeper` |
//! | `PairedKeeper` | the partner shares this node, and a peer on another node appears | `LoneKeeper` |
//! | either keeper | the partner, or the peer that was asked to be it, sends Release | `Cached` |

use std::collections::BTreeSet;

use overlay_protocol::time::Millis;

use crate::objects::model::events::StreamId;

/// How long a keeper that has lost its partner waits for offers before it asks a peer. One that has a copy already
/// needs no transfer.
pub(in crate::objects) const OFFER_WAIT_MS: u64 = 250;
/// How long it waits if the partner's stream has ended. If only a token has expired, the peer stream is back within a
/// second.
pub(in crate::objects) const RECONNECT_WAIT_MS: u64 = 1_500;

/// The role of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::objects) enum Role {
    /// The copy may be evicted.
    Cached,
    /// The copy may be the last one, so it stays until a keeper check has shown that a keeper exists.
    AwaitsKeeperCheck,
    /// This daemon keeps the object, and looks for a partner.
    LoneKeeper(PartnerSearch),
    /// This daemon keeps the object together with the peer on this stream.
    PairedKeeper(StreamId),
}

/// The search for a partner. It goes in rounds, and each round asks every peer once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::objects) struct PartnerSearch {
    /// The peer that was asked and has not answered.
    pub(in crate::objects) asked: Option<StreamId>,
    /// When the next peer is asked.
    pub(in crate::objects) next_at: Millis,
    /// Whether it waits only until every peer has said whether it has the object. The wait may then end before
    /// `next_at`.
    pub(in crate::objects) awaits_offers: bool,
    /// The peers that were asked in this round.
    pub(in crate::objects) tried: BTreeSet<StreamId>,
    /// How many rounds have ended without a partner.
    pub(in crate::objects) failed_rounds: u32,
    /// How often a peer has answered that it is busy.
    pub(in crate::objects) busy_answers: u32,
}

impl Role {
    /// A keeper that asks the first peer at this time.
    pub(in crate::objects) fn lone_keeper(next_at: Millis) -> Self {
        Self::LoneKeeper(PartnerSearch { next_at, ..PartnerSearch::default() })
    }

    pub(in crate::objects) fn is_keeper(&self) -> bool {
        matches!(self, Self::LoneKeeper(_) | Self::PairedKeeper(_))
    }

    pub(in crate::objects) fn partner_search(&self) -> Option<&PartnerSearch> {
        if let Self::LoneKeeper(search) = self { Some(search) } else { None }
    }

    /// The peer that is the partner, or was asked to be.
    pub(in crate::objects) fn partner(&self) -> Option<StreamId> {
        match self {
            Self::PairedKeeper(partner) => Some(*partner),
            Self::LoneKeeper(search) => search.asked,
            Self::Cached | Self::AwaitsKeeperCheck => None,
        }
    }
}
