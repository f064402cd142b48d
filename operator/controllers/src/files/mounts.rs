//! Chooses the ConfigMap that the kubelet mounts to give a new pod its first files. Performs no I/O.
//!
//! With a rollout, the user's ConfigMap may have an untested version. So pods should mount the stable copy.
//! `build/files.rs` makes that choice from the spec alone. This module corrects the choice, because a stable copy may
//! not exist, and a pod that needs a missing ConfigMap cannot start.
//!
//! The first row that applies decides:
//!
//! | Case | Mounted ConfigMap |
//! | --- | --- |
//! | There is a `template_list`, so all three volumes are optional, and none blocks the pod's start | unchanged |
//! | The key's stable copy is `missing` | the user's |
//! | The key has a rollout | the stable copy |
//! | The key has no rollout | unchanged |

use std::collections::BTreeSet;

use overlay_api::build::names;
use overlay_api::resource::{FileEntry, SidecarStatus};
use overlay_client::TopicFilter;

/// Writes the choice into `sidecar`, the part of the OverlayNode's status from which new pods get their volumes.
///
/// `rollout_keys` has the keys with a rollout, and `missing` those whose stable copy does not exist. The reconciliation
/// passes the real `missing` before it writes the status. `Plan::new` passes an empty set, so that the plan does not
/// change when a copy is created.
///
/// The choice is the `original` of each takeover.
pub(super) fn set_mounted_config_maps(
    mesh: &str,
    rollout_keys: &BTreeSet<TopicFilter>,
    sidecar: &mut SidecarStatus,
    missing: &BTreeSet<TopicFilter>,
) {
    for files in sidecar.applications.iter_mut().flat_map(|application| &mut application.files) {
        for takeover in files.takeovers.iter_mut().filter(|takeover| takeover.template_list.is_none()) {
            let Some(FileEntry { key, .. }) = files.entries.get(takeover.entry) else { continue };
            if missing.contains(key) {
                takeover.original.clone_from(&takeover.config_map);
            } else if rollout_keys.contains(key) {
                takeover.original = names::stable_copy(mesh, &takeover.config_map, key.as_str());
            }
        }
    }
}
