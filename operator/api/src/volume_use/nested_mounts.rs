//! Finds the mounts within the follower's files that have no mount point, and so keep a container from starting.
//!
//! Say the files are at `/etc/app`, and a Secret is mounted at `/etc/app/tls`. The container runtime can't create
//! `tls`, since the folder is read-only. The follower creates the mount points that were known at the injection. A
//! mount that was added later, usually by a webhook, has none.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::build::{TAKEOVERS, files_volume, names};
use crate::k8s::pod_json::{containers, folder, list, program_mounts, text};
use crate::resource::{Warning, WarningKind};

/// Returns a warning for each mount without a mount point. `index` is the position of the key in this pod's `files`.
pub(super) fn warnings(pod: &Value, index: usize) -> BTreeSet<Warning> {
    let created = created_mount_points(pod, index);
    let fix = match created {
        Some(_) => "move that mount out of the folder, or add it to the manifest and run inject again",
        None => "move that mount out of the folder, or change mountPath in files",
    };
    let volume = files_volume(index);
    let mut warnings = BTreeSet::new();
    for container in containers(pod) {
        for outer in program_mounts(container, &volume).map(folder) {
            let lacks_mount_point = |relative: &str| {
                // A path below a created mount point is in another volume, and gets its mount point there.
                !relative.is_empty() && !created.iter().flatten().any(|point| relative.starts_with(point))
            };
            for inner in list(&container["volumeMounts"]) {
                if folder(inner).strip_prefix(&outer).is_some_and(lacks_mount_point) {
                    let path = text(&inner["mountPath"]);
                    let problem = format!(
                        "mounts {path} within the read-only folder {outer}, and can't start unless the files have that path"
                    );
                    warnings.insert(Warning::new(WarningKind::PodConflict, problem, fix));
                }
            }
        }
    }
    warnings
}

/// The relative paths that the follower creates. None unless it has taken over a volume.
fn created_mount_points(pod: &Value, index: usize) -> Option<Vec<String>> {
    let follower = containers(pod).find(|container| container["name"] == names::FILES_CONTAINER)?;
    let variable = list(&follower["env"]).iter().find(|variable| variable["name"] == TAKEOVERS)?;
    // The injection doubles each `$`, since Kubernetes expands `$(NAME)` in variables.
    let settings: Value = serde_json::from_str(&text(&variable["value"]).replace("$$", "$")).ok()?;
    let entry = list(&settings).iter().find(|entry| entry["entry"] == index)?;
    serde_json::from_value(entry["volume"]["mountPoints"].clone()).ok()
}
