//! Daemons on one Kubernetes node or in one zone fail together. This module says which peers may hold the second copy
//! of a message, a value or an object, and which are preferred for it.
//!
//! `daemon/peers/placement.rs` decides when the own node is excluded, and `gossip/ledger/zones.rs` when the own zone is.

use overlay_protocol::control::DaemonHello;
use overlay_protocol::rejection::Rejection;

const NO_OTHER_NODE: Rejection = Rejection::unavailable(
    "no peer on another node is connected that could keep the second copy: start the missing peers, or remove them. \
     Each peer that this daemon has not met yet counts as one on another node",
);
const NO_OTHER_ZONE: Rejection = Rejection::unavailable(
    "no peer in another zone is connected that could keep the second copy: start the missing peers, or remove them. \
     The rule holds while any daemon has exclude_own_zone, even a missing one",
);

/// What a peer shares with this daemon. The best holder of a second copy comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proximity {
    /// Nothing, as far as their labels tell.
    Apart,
    /// The zone, but not the node.
    SameZone,
    /// The node.
    SameNode,
}

impl Proximity {
    pub(crate) fn between(own: &DaemonHello, peer: &DaemonHello) -> Self {
        if own.node.is_some() && own.node == peer.node {
            Self::SameNode
        } else if own.zone.is_some() && own.zone == peer.zone {
            Self::SameZone
        } else {
            Self::Apart
        }
    }
}

/// Where the second copy of a new write must not be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exclusions {
    /// On this daemon's node.
    pub own_node: bool,
    /// In this daemon's zone, which includes its node.
    pub own_zone: bool,
}

impl Exclusions {
    /// Whether such a peer may hold the second copy.
    pub(crate) fn allow(self, peer: Proximity) -> bool {
        match peer {
            Proximity::Apart => true,
            Proximity::SameZone => !self.own_zone,
            Proximity::SameNode => !self.own_zone && !self.own_node,
        }
    }

    /// Orders the peers by preference. Another node is always preferred. Zones matter only while the own one is
    /// excluded, so that no other mesh waits for a distant peer.
    pub(crate) fn rank(self, peer: Proximity) -> Proximity {
        if peer == Proximity::SameZone && !self.own_zone { Proximity::Apart } else { peer }
    }

    /// Whether no peer would be a better holder than this one.
    pub(crate) fn prefer(self, peer: Proximity) -> bool {
        self.rank(peer) == Proximity::Apart
    }

    /// The answer to a write if peers are connected, but all of them are excluded.
    pub(crate) fn rejection(self) -> Rejection {
        if self.own_zone { NO_OTHER_ZONE } else { NO_OTHER_NODE }
    }
}
