//! Adds the follower and its volumes to a pod, or removes them, and checks that the pod can use the files.
//!
//! The follower becomes the second init container, because it reads the mesh through the sidecar. The user's containers
//! mount the volumes read-only.
//!
//! `Injection::apply` calls `refusal` and `missing_group` before it changes the pod, then `add`, and last `warnings`.
//!
//! The admission policy in `charts/overlay-operator/templates/injection.yaml` adds the same: change both.

use k8s_openapi::api::core::v1::VolumeMount;
use overlay_api::build::{FILES_VOLUME_PREFIX, names};
use overlay_api::k8s::pod_json::{containers, list};
use overlay_api::resource::ApplicationFiles;
use overlay_api::volume_use::{Safeguards, VolumeUse, overridden_isolation};
use overlay_protocol::identity::TopicFilter;
use serde_json::Value;

use super::pod::{Position, for_each_container, remove, upsert};
use super::takeover::program_user;

fn is_follower(container: &Value) -> bool {
    container["name"] == names::FILES_CONTAINER
}

/// Removes the follower of an earlier injection with its volumes and their mounts, and returns the follower.
pub(super) fn take_follower(pod: &mut Value) -> Option<Value> {
    let follower = list(&pod["spec"]["initContainers"]).iter().find(|container| is_follower(container))?.clone();
    let names_files_volume =
        |item: &Value| item["name"].as_str().is_some_and(|name| name.starts_with(FILES_VOLUME_PREFIX));
    remove(&mut pod["spec"], "initContainers", is_follower);
    remove(&mut pod["spec"], "volumes", names_files_volume);
    for_each_container(pod, |container| remove(container, "volumeMounts", names_files_volume));
    Some(follower)
}

/// Returns the reason why the pod can't have these files, if there is one.
pub(super) fn refusal(pod: &Value, files: &ApplicationFiles) -> Option<String> {
    if let Some(conflict) = mount_conflict(pod, files) {
        return Some(conflict);
    }
    // With `signal`, the pod's containers see each other's processes, so that the follower can signal the program.
    if files.signal.is_some() && pod["spec"]["hostPID"] == true {
        let reason = "with hostPID, a signal could reach any process of the node: remove that, or use notify in files";
        return Some(reason.to_owned());
    }
    None
}

/// Returns the warnings that `status.files` would have for this pod, which must already have its follower. `rollouts`
/// are the keys that have a rollout.
pub(super) fn warnings(pod: &Value, files: &ApplicationFiles, rollouts: &[TopicFilter]) -> Vec<String> {
    let mut found = Vec::new();
    for (index, entry) in files.entries.iter().enumerate() {
        let safeguards = Safeguards { has_rollout: rollouts.contains(&entry.key), can_refuse: entry.notify };
        let takeover = files.takeovers.iter().find(|takeover| takeover.entry == index);
        let VolumeUse { obstacle, warnings, .. } = VolumeUse::of(pod, index, takeover, safeguards);
        found.extend(obstacle);
        found.extend(warnings.iter().map(ToString::to_string));
        // The admission policy uses the stable copy as soon as it exists, but an injected manifest stays as it is.
        if let Some(takeover) = takeover
            && safeguards.lacks_stable_copy(takeover)
        {
            found.push(format!(
                "starts with ConfigMap {} even after a rollback, since that has no stable copy yet: apply the ConfigMap and \
                 run inject again, or set rollout.newTemplates to Latest",
                takeover.config_map
            ));
        }
    }
    // To signal the program, the follower must run as the same user.
    if files.signal.as_ref().is_some_and(|sender| program_user(pod, sender).is_none()) {
        found.push(
            "states no runAsUser, so the signal may be denied: set signal.user to the user of its image".to_owned(),
        );
    }
    found.extend(overridden_isolation(pod).map(|warning| warning.to_string()));
    found.sort();
    found.dedup();
    // Each text is a sentence without its subject, which is the pod.
    found.iter().map(|rest| format!("it {rest}")).collect()
}

/// Describes a mount of the pod that is at or below a folder of `files`. These folders are read-only, so nothing can be
/// mounted in them.
fn mount_conflict(pod: &Value, files: &ApplicationFiles) -> Option<String> {
    for container in containers(pod) {
        for mount in list(&container["volumeMounts"]) {
            let used = mount["mountPath"].as_str().unwrap_or_default();
            let contains_mount =
                |new_mount: &VolumeMount| format!("{used}/").starts_with(&format!("{}/", new_mount.mount_path));
            // A mount of the same volume is no conflict: `add` replaces a mount at the same path.
            if files.volume_mounts.iter().any(|new_mount| mount["name"] != new_mount.name && contains_mount(new_mount))
            {
                let name = container["name"].as_str().unwrap_or_default();
                return Some(format!(
                    "container {name} mounts {used}, where the OverlayNode puts files: remove that mount. If it is the \
                     ConfigMap of these files, remove mountPath in spec.sidecar.applications instead"
                ));
            }
        }
    }
    None
}

/// Returns a warning if only a group may read the files, and the pod's containers share no group with the follower.
///
/// The admission policy refuses such a pod. `inject` only warns, since a cluster such as OpenShift sets `fsGroup`
/// later.
pub(super) fn missing_group(pod: &Value, files: &ApplicationFiles) -> Option<String> {
    let context = &pod["spec"]["securityContext"];
    let mut container_groups = containers(pod).map(|container| &container["securityContext"]["runAsGroup"]);
    // The follower and the program share a group if no container overrides the pod's `runAsGroup`, or if the pod has an
    // `fsGroup`, which all its containers join.
    let runs_as_one_group = !context["runAsGroup"].is_null()
        && container_groups.all(|group| group.is_null() || *group == context["runAsGroup"]);
    let has_group = !context["fsGroup"].is_null() || runs_as_one_group;
    let warning = "only a group may read the files of the OverlayNode: set securityContext.fsGroup of the pod, or change mode \
                   in spec.sidecar.applications";
    (files.needs_group && !has_group).then(|| warning.to_owned())
}

/// Adds the files to a pod whose first init container is the sidecar.
///
/// # Errors
/// None in practice: every field can be written as JSON.
pub(super) fn add(pod: &mut Value, files: &ApplicationFiles) -> Result<(), serde_json::Error> {
    let mounts = serde_json::to_value(&files.volume_mounts)?;
    for_each_container(pod, |container| {
        // The sidecar doesn't read the files. The follower is added only below, and comes with its own mounts.
        if container["name"] != names::SIDECAR_CONTAINER {
            upsert(container, "volumeMounts", "mountPath", list(&mounts), Position::Last);
        }
    });
    let spec = &mut pod["spec"];
    upsert(spec, "volumes", "name", list(&serde_json::to_value(&files.volumes)?), Position::Last);
    upsert(spec, "initContainers", "name", &[serde_json::to_value(&files.container)?], Position::Second);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollout_without_its_stable_copy_is_named() {
        for (original, is_named) in [("app", true), ("copy", false)] {
            let files: ApplicationFiles = serde_json::from_value(json!({
                "hash": "", "entries": [{ "key": "conf", "hash": "" }], "container": {}, "volumes": [], "volumeMounts": [],
                "takeovers": [{ "entry": 0, "configMap": "app", "original": original }],
            }))
            .unwrap();
            let found = warnings(&json!({}), &files, std::slice::from_ref(&files.entries[0].key)).join("\n");
            assert_eq!(found.contains("no stable copy"), is_named, "{found}");
            assert!(found.contains("no readinessProbe"), "{found}");
            assert!(!warnings(&json!({}), &files, &[]).join("\n").contains("no stable copy"));
        }
    }
}
