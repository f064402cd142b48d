//! Decides whether a peer on this daemon's own Kubernetes node may hold the second copy of a message or an object.
//!
//! In this file, *node* always means a Kubernetes node.
//!
//! Two copies on one node are lost together. So peers on the own node are *excluded* if there are peers on at least two
//! other nodes. With fewer nodes, exclusion would stop all publishing whenever another node is down.
//!
//! For example, a daemon on node A with peers on A, B and C needs a confirmation from B or C. With peers only on A and
//! B, the peer on A may confirm too.
//!
//! The daemon announces the exclusion to the mesh. If node A is then cut off, the others know that its daemons can't
//! accept messages among themselves, and so need not fear having missed any.
//!
//! That must hold even if this daemon restarts behind the cut, and hears only from peers on A. So until a peer's HELLO
//! arrives, the daemon assumes that the peer is on a separate node.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::config::PeerIndex;

/// This daemon's own node and two others.
const MIN_NODES_TO_EXCLUDE: usize = 3;

/// Where the configured peers are.
#[derive(Debug)]
pub(super) struct Placement {
    /// The node in each peer's latest HELLO.
    seen: BTreeMap<PeerIndex, String>,
    /// The initial peers that have sent no HELLO yet. This daemon may have known their nodes before it restarted.
    unseen: BTreeSet<PeerIndex>,
}

impl Placement {
    pub(in crate::daemon) fn new(peers: impl Iterator<Item = PeerIndex>) -> Self {
        Self { seen: BTreeMap::new(), unseen: peers.collect() }
    }

    /// Records the node that a peer names in its HELLO. A peer that names none counts for no node at all.
    pub(in crate::daemon) fn handle_hello(&mut self, peer: PeerIndex, node: Option<&str>) {
        self.unseen.remove(&peer);
        match node {
            Some(node) => self.seen.insert(peer, node.to_owned()),
            None => self.seen.remove(&peer),
        };
    }

    /// Forgets the peers that a new peers file has removed or changed, since their indexes may now stand for others.
    pub(in crate::daemon) fn retain(&mut self, is_configured: impl Fn(PeerIndex) -> bool) {
        self.seen.retain(|peer, _| is_configured(*peer));
        self.unseen.retain(|peer| is_configured(*peer));
    }

    /// Whether the exclusion is certain: HELLOs have shown peers on the node `own` and on at least two other nodes.
    /// Only then is it announced to other daemons, and applied to objects. `own` is this daemon's node.
    pub(super) fn excludes(&self, own: &str) -> bool {
        self.excludes_with(own, 0)
    }

    /// Like [`Self::excludes`], but assumes that each unseen peer is on a separate node. For messages, the daemon
    /// applies the exclusion as soon as this holds.
    pub(super) fn may_exclude(&self, own: &str) -> bool {
        self.excludes_with(own, self.unseen.len())
    }

    /// Applies the rule as if there were peers on `further_nodes` nodes beyond those that HELLOs have named.
    fn excludes_with(&self, own: &str, further_nodes: usize) -> bool {
        let nodes: BTreeSet<&str> = self.seen.values().map(String::as_str).collect();
        // Without a known peer on the own node, there is nobody to exclude.
        nodes.contains(own) && nodes.len() + further_nodes >= MIN_NODES_TO_EXCLUDE
    }
}
