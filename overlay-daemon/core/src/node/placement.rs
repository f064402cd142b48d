//! Whether a peer on this daemon's own node may hold the second copy of a message or an object.
//!
//! It may not if the peers are on at least two other nodes: the mesh then survives the loss of any node. With fewer, all
//! publishing would stop whenever another node is down, so such a peer stands in.
//!
//! The other daemons rely on that, also for a process that starts while its node is cut off. So a daemon assumes that each
//! peer is on a node of its own until it has met it.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::PeerIndex;

/// Where the configured peers are.
#[derive(Debug)]
pub(super) struct Placement {
    /// The node on which each was last seen.
    seen: BTreeMap<PeerIndex, String>,
    /// Those that an earlier process of this daemon may have seen, and this one has not.
    unseen: BTreeSet<PeerIndex>,
}

impl Placement {
    /// For a daemon that starts with these peers.
    pub(super) fn new(peers: impl Iterator<Item = PeerIndex>) -> Self {
        Self { seen: BTreeMap::new(), unseen: peers.collect() }
    }

    pub(super) fn handle_hello(&mut self, peer: PeerIndex, node: Option<&str>) {
        self.unseen.remove(&peer);
        self.seen.remove(&peer);
        self.seen.extend(node.map(|node| (peer, node.to_owned())));
    }

    pub(super) fn retain(&mut self, is_configured: impl Fn(PeerIndex) -> bool) {
        self.seen.retain(|peer, _| is_configured(*peer));
        self.unseen.retain(|peer| is_configured(*peer));
    }

    /// Whether a peer is on the node `own`, and must not confirm anything. Other daemons are told so.
    pub(super) fn excludes(&self, own: &str) -> bool {
        self.excludes_with(own, 0)
    }

    /// Whether that may be so, once this daemon has met all its peers.
    pub(super) fn may_exclude(&self, own: &str) -> bool {
        self.excludes_with(own, self.unseen.len())
    }

    fn excludes_with(&self, own: &str, further_nodes: usize) -> bool {
        let nodes: BTreeSet<&str> = self.seen.values().map(String::as_str).collect();
        nodes.contains(own) && nodes.len() + further_nodes >= 3
    }
}
