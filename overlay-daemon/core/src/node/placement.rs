//! Whether a peer on this daemon's own node may hold the second copy of a message or an object.
//!
//! It may not if the peers are on at least two other nodes: the mesh then survives the loss of any node. With fewer, all
//! publishing would stop whenever another node is down, so such a peer stands in.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::PeerIndex;

/// The node on which each configured peer was last seen.
#[derive(Debug, Default)]
pub(super) struct Placement(BTreeMap<PeerIndex, String>);

impl Placement {
    pub(super) fn handle_hello(&mut self, peer: PeerIndex, node: Option<&str>) {
        self.0.remove(&peer);
        self.0.extend(node.map(|node| (peer, node.to_owned())));
    }

    pub(super) fn retain(&mut self, is_configured: impl Fn(PeerIndex) -> bool) {
        self.0.retain(|peer, _| is_configured(*peer));
    }

    /// Whether a peer is on the node `own`, and must not confirm anything.
    pub(super) fn excludes(&self, own: &str) -> bool {
        let nodes: BTreeSet<&str> = self.0.values().map(String::as_str).collect();
        nodes.contains(own) && nodes.len() >= 3
    }
}
