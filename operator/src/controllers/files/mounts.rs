//! Chooses the ConfigMap that the kubelet mounts to give a new pod its first files. Performs no I/O.
//!
//! With a rollout, the user's ConfigMap may have an untested version. So pods should mount the *stable copy*, the
//! operator's ConfigMap with the last version that was rolled out successfully. The first row that applies decides:
//!
//! | Case | Mounted ConfigMap |
//! | --- | --- |
//! | There is a `template_list`: the pod mounts both, and chooses at its start | unchanged |
//! | The key's stable copy is `missing`, so a pod that needs it could not start | the user's |
//! | The key has a rollout | the stable copy |
//! | Otherwise | unchanged |

use std::collections::BTreeSet;

use overlay_client::TopicFilter;

use crate::api::{FileEntry, SidecarStatus};
use crate::build::names;

/// Writes the choice into `sidecar`, the part of the OverlayNode's status from which new pods get their volumes.
///
/// A *takeover* is an item of `files` that replaces a ConfigMap volume of the pod. Its `config_map` is the user's
/// ConfigMap, and its `original`, which is set here, is the one that the kubelet mounts.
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
