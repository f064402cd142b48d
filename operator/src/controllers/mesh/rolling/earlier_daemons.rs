//! Adapts the configuration and the tokens of a mesh to daemons of version 0.1.
//!
//! Such daemons run during an upgrade, and wherever an image is pinned. Version 0.1 had two releases, which differ in
//! what they can read:
//!
//! | `Release` | Reads tokens of | The list of clients |
//! | --- | --- | --- |
//! | `First` | version 1 | It rejects a configuration that has the list. |
//! | `Second` | version 2 | It accepts every client if the list is missing. |
//! | `Later`, from 0.2 on | all versions | It accepts a configuration with or without the list. |
//!
//! The *list of clients* is the setting `overlay.clients`: the identities that may connect to a daemon.
//!
//! An image's name doesn't tell which release it contains. So `config_check.rs` asks the daemons when it checks that they
//! have loaded their configuration, and `status.oldestDaemon` keeps the answer.

use overlay_protocol::config::{DaemonConfig, MAX_PEERS, bounds};

use crate::api::{MAX_SMALL_MESH, OverlayNode, Release};
use crate::build::names;
use crate::controllers::dereference::Existing;
use crate::controllers::problem::{Problem, Reason};

/// The oldest release that runs in the mesh. Until a daemon has answered, this is inferred from the tokens and the
/// configuration that an earlier operator has written.
#[must_use]
pub(crate) fn oldest(node: &OverlayNode, existing: &Existing) -> Release {
    if let Some(release) = reported_release(node) {
        return release;
    }
    // Tokens of version 1 are written only for the first release.
    if existing.secrets.token_version() == Some(1) {
        return Release::First;
    }
    // A stored list of clients suggests the second release. Later operators write that list too, but their tokens
    // also grant rights for the object store, which version 0.1 doesn't know.
    if may_run_second_release(node, existing) && !existing.secrets.token_allows_objects() {
        return Release::Second;
    }
    Release::Later
}

/// The oldest release according to the daemons. None if no daemon has answered yet.
fn reported_release(node: &OverlayNode) -> Option<Release> {
    node.status.as_ref()?.oldest_daemon
}

/// Whether daemons of the second release may be running, although none has answered yet. The sign of it is a list of
/// clients in the stored configuration.
fn may_run_second_release(node: &OverlayNode, existing: &Existing) -> bool {
    if reported_release(node).is_some() {
        return false;
    }
    // Daemons that are pinned to the first release crash on a configuration with such a list, and so never answer.
    // A crash loop therefore points to the first release. With false, `config` leaves out an empty list.
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    if conditions.any(|condition| condition.reason == Reason::CrashLooping.as_str()) {
        return false;
    }
    existing.stored_setting::<Vec<String>>("clients").is_some()
}

/// Refuses a large mesh while daemons of version 0.1 run, because they cannot read its compact peers files.
///
/// A mesh is *large* above `MAX_SMALL_MESH` replicas, the most that version 0.1 allowed. `current_replicas` are those
/// of the existing StatefulSet, or 0 without one.
///
/// # Errors
/// The spec asks for a large mesh, and such daemons run.
pub(crate) fn check_size(oldest: Release, node: &OverlayNode, current_replicas: u32) -> Result<(), Problem> {
    let runs_version_0_1 = match oldest {
        Release::First => true,
        // The inference can be wrong: a later mesh that has clients and has lost its tokens looks the same. But a mesh
        // that really runs the second release is small and not empty.
        Release::Second => reported_release(node).is_some() || (1..=MAX_SMALL_MESH).contains(&current_replicas),
        Release::Later => false,
    };
    if runs_version_0_1 && names::replicas(node) > MAX_SMALL_MESH {
        return Err(Problem::invalid_spec(&format!(
            "spec.replicas: must be at most {MAX_SMALL_MESH} while daemons of version 0.1 run: lower it until they are upgraded"
        )));
    }
    Ok(())
}

/// The only version of tokens that `release` reads. None if it reads all versions.
#[must_use]
pub(crate) fn token_version(release: Release) -> Option<u16> {
    match release {
        Release::First => Some(1),
        Release::Second => Some(2),
        Release::Later => None,
    }
}

/// Derives `overlay.toml`, the file that daemons of version 0.1 read, from the current `config`.
///
/// Settings that 0.1 lacks reach later daemons in further files, whose names add a suffix to `overlay.toml`.
#[must_use]
pub(crate) fn config(node: &OverlayNode, existing: &Existing, config: &DaemonConfig) -> DaemonConfig {
    // Version 0.1 knows a subset of the settings of 0.2. So `for_version_0_2` first removes what came after 0.2, the
    // values. The other three fields remove what 0.2 knows and 0.1 doesn't.
    let mut config =
        DaemonConfig { applications: Vec::new(), cache: Default::default(), storage: None, ..config.for_version_0_2() };
    let omits_clients = match oldest(node, existing) {
        Release::First => true,
        Release::Second => false,
        // An empty list is left out, so that daemons of both releases can start. It stays if a daemon of the second
        // release may be running, because without a list that daemon would admit every client.
        Release::Later => {
            let is_empty = config.overlay.clients.as_ref().is_some_and(|clients| clients.is_empty());
            is_empty && !may_run_second_release(node, existing)
        }
    };
    if omits_clients {
        config.overlay.clients = None;
    }
    config
}

/// A copy of `node` with the highest fanout, while daemons of the first release run. Otherwise None.
///
/// The configuration is built from the copy.
///
/// A message crosses between daemons of the first release and later ones only once, so the daemons of each kind must
/// reach each other directly. The operator of the first release connects them all too.
#[must_use]
pub(crate) fn fully_connected(oldest: Release, node: &OverlayNode) -> Option<OverlayNode> {
    if oldest != Release::First {
        return None;
    }
    let static_peers = node.spec.peers.static_peers.len();
    let all_daemons = names::replicas(node) as usize + static_peers;
    // Static peers are listed in the spec, and come on top of the fanout. With them, the highest fanout could give a
    // daemon more than `MAX_PEERS`, so the spec's fanout stays.
    if static_peers > 0 && all_daemons > MAX_PEERS + 1 {
        return None;
    }
    let mut connected = node.clone();
    connected.spec.gossip.fanout = bounds::FANOUT.max;
    Some(connected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mesh_of_the_second_release_stays_small_although_no_daemon_has_answered() {
        let node = OverlayNode::new("mesh", serde_json::from_str(r#"{"replicas": 150}"#).unwrap());
        for (current_replicas, is_allowed) in [(0, true), (3, false), (100, false), (150, true)] {
            assert_eq!(check_size(Release::Second, &node, current_replicas).is_ok(), is_allowed, "{current_replicas}");
        }
    }
}
