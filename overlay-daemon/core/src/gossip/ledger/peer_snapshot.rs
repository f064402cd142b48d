//! A ledger knows nothing of links, yet its conclusions depend on them. So each review gets a snapshot of the peers.

use std::collections::BTreeMap;

use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Contact, Name};

/// The state of a daemon's peers for one tenant.
#[derive(Debug, Default)]
pub(in crate::gossip) struct PeerSnapshot {
    /// The peers that may carry the tenant, in ascending order.
    pub(in crate::gossip) peers: Vec<(Name, Contact)>,
    /// Whether any peer answers.
    pub(in crate::gossip) is_connected: bool,
    /// Whether a peer does not carry the tenant.
    pub(in crate::gossip) has_peer_without_tenant: bool,
    /// The origins of which a peer has more than this daemon, each with the highest count of any peer.
    pub(in crate::gossip) offers: BTreeMap<Incarnation, u64>,
}

impl PeerSnapshot {
    /// Whether some peer has announced its whole table, and still answers.
    pub(super) fn has_live_peer(&self) -> bool {
        self.peers.iter().any(|(_, contact)| matches!(contact, Contact::Live(_)))
    }
}
