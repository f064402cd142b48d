//! What daemons of version 0.1 need. They run during an upgrade, and wherever an image is pinned.
//!
//! An image's name doesn't tell its [`Release`]. So `rollout` asks the daemons, and the status keeps the answer.

use overlay_core::config::{DaemonConfig, MAX_PEERS, bounds};

use crate::api::{MAX_SMALL_MESH, OverlayNode, Release};
use crate::build::names;
use crate::reconcile::dereference::Existing;
use crate::reconcile::problem::{Problem, Reason};
use crate::reconcile::trust::credentials::{stored_token_allows_objects, stored_token_version};

/// The oldest release that runs. Until a daemon has answered, what an earlier operator left behind decides.
#[must_use]
pub(in crate::reconcile) fn oldest(node: &OverlayNode, existing: &Existing) -> Release {
    // Later operators write a list of clients too, but the second release's knows no rights for objects.
    let is_of_second = may_be_second(node, existing) && !stored_token_allows_objects(&existing.secrets);
    match node.status.as_ref().and_then(|status| status.oldest_daemon) {
        Some(release) => release,
        None if stored_token_version(&existing.secrets) == Some(1) => Release::First,
        None if is_of_second => Release::Second,
        None => Release::Later,
    }
}

/// Whether no daemon has answered yet, and those of the second release may be running with a list of clients.
fn may_be_second(node: &OverlayNode, existing: &Existing) -> bool {
    let has_answered = node.status.as_ref().is_some_and(|status| status.oldest_daemon.is_some());
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    // Pinned daemons of the first release do that on a file with such a list.
    let is_crashing = conditions.any(|condition| condition.reason == Reason::CrashLooping.as_str());
    !has_answered && !is_crashing && existing.stored_setting::<Vec<String>>("clients").is_some()
}

/// Refuses a large mesh while daemons of version 0.1 run: they cannot read its compact peers files. `pods` is the
/// StatefulSet's current number of replicas.
///
/// # Errors
/// The mesh is large, and such daemons run.
pub(in crate::reconcile) fn check_size(oldest: Release, node: &OverlayNode, pods: u32) -> Result<(), Problem> {
    // Until a daemon has answered, a mesh with clients that has lost its tokens looks like one of the second release. A
    // real one of that release already has 1 to 100 pods.
    let has_answered = node.status.as_ref().is_some_and(|status| status.oldest_daemon.is_some());
    let is_earlier =
        oldest == Release::First || oldest == Release::Second && (has_answered || (1..=MAX_SMALL_MESH).contains(&pods));
    if is_earlier && names::replicas(node) > MAX_SMALL_MESH {
        return Err(Problem::invalid_spec(&format!(
            "spec.replicas: must be at most {MAX_SMALL_MESH} while daemons of version 0.1 run: lower it until they are upgraded"
        )));
    }
    Ok(())
}

/// The only version of tokens that `release` reads. None if it reads all.
#[must_use]
pub(in crate::reconcile) fn token_version(release: Release) -> Option<u16> {
    match release {
        Release::First => Some(1),
        Release::Second => Some(2),
        Release::Later => None,
    }
}

/// Their `overlay.toml`. The first release rejects a list of clients, and the second accepts everybody without one. So an
/// empty list is written only if daemons of the second may be running, and otherwise either can start.
#[must_use]
pub(in crate::reconcile) fn config(node: &OverlayNode, existing: &Existing, config: &DaemonConfig) -> DaemonConfig {
    let mut config =
        DaemonConfig { applications: Vec::new(), cache: Default::default(), storage: None, ..config.for_version_0_2() };
    config.overlay.clients.take_if(|clients| match oldest(node, existing) {
        Release::First => true,
        Release::Second => false,
        Release::Later => clients.is_empty() && !may_be_second(node, existing),
    });
    config
}

/// `node` with as many peers for each daemon as it may have, while daemons of the first release run: its operator
/// connects them so too. A message crosses between their records and later ones only once, so the daemons of each kind
/// must reach each other.
#[must_use]
pub(in crate::reconcile) fn fully_connected(oldest: Release, node: &OverlayNode) -> Option<OverlayNode> {
    let statics = node.spec.peers.static_peers.len();
    let fits = statics == 0 || names::replicas(node) as usize + statics <= MAX_PEERS + 1;
    (oldest == Release::First && fits).then(|| {
        let mut node = node.clone();
        node.spec.gossip.fanout = bounds::FANOUT.max;
        node
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mesh_of_the_second_release_stays_small_although_no_daemon_has_answered() {
        let node = OverlayNode::new("mesh", serde_json::from_str(r#"{"replicas": 150}"#).unwrap());
        let is_allowed = [0, 3, 100, 150].map(|pods| check_size(Release::Second, &node, pods).is_ok());
        assert_eq!(is_allowed, [true, false, false, true]);
    }
}
