//! Warns if the replicas depend on static peers, which nothing in the cluster restarts.

use super::config::{min_peers, peer_count};
use super::names;
use crate::resource::{OverlayNode, Warning, WarningKind};

/// The operator lowers `minPeers` so that one pod can be replaced, but counts the static peers as running.
pub(super) fn readiness_warning(node: &OverlayNode) -> Option<Warning> {
    if node.spec.peers.static_peers.is_empty() || names::replicas(node) == 0 {
        return None;
    }
    let mut only_replicas = node.clone();
    only_replicas.spec.peers.static_peers.clear();
    let replica_peers = peer_count(&only_replicas);
    let safe = min_peers(&only_replicas);
    let needed = min_peers(node);
    if needed <= safe {
        return None;
    }
    let effect =
        if needed > replica_peers { "no replica is ready" } else { "a replica that is down makes its peers unready" };
    Some(Warning::new(
        WarningKind::DoubtfulSpec,
        format!("readiness depends on a static peer, so {effect} while the static peers are off"),
        format!("lower spec.readiness.minPeers to {safe}"),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::build::warnings;

    #[test]
    fn readiness_that_depends_on_a_static_peer_is_named() {
        for (replicas, static_peers, min_peers, expected) in [
            (3, 1, 2, Some(("its peers unready", 1))),
            (3, 1, 9, Some(("its peers unready", 1))),
            (30, 1, 6, Some(("its peers unready", 5))),
            (3, 2, 3, Some(("no replica is ready", 1))),
            (1, 2, 1, Some(("no replica is ready", 0))),
            (3, 1, 1, None),
            (4, 1, 2, None),
            (3, 0, 2, None),
            (1, 1, 1, None),
            (0, 2, 1, None),
        ] {
            let peer = |number| json!({ "name": format!("far{number}"), "address": "127.0.0.1:1" });
            let peers: Vec<_> = (0..static_peers).map(peer).collect();
            let spec =
                json!({ "replicas": replicas, "peers": { "static": peers }, "readiness": { "minPeers": min_peers } });
            let node = OverlayNode::new("mesh", serde_json::from_value(spec.clone()).unwrap());
            let mut found: Vec<_> = warnings(&node).iter().map(Warning::to_string).collect();
            found.retain(|warning| warning.starts_with("readiness depends"));
            assert_eq!(found.len(), usize::from(expected.is_some()), "{spec}: {found:?}");
            if let Some((effect, safe)) = expected {
                assert!(found[0].contains(effect) && found[0].ends_with(&format!("to {safe}")), "{spec}: {found:?}");
            }
        }
    }
}
