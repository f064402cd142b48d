//! Records how `inject` has changed the user's own fields of a pod, so that the next run can restore them.
//!
//! Added containers and volumes are recognized by their names. But `takeover` also overwrites fields: a mount of the
//! volume `config` becomes a mount of `overlay-files-0`, for example. The old values are saved as JSON in an annotation
//! of the pod.

use std::collections::BTreeMap;

use overlay_api::build::{FILES_VOLUME_PREFIX, TAKEOVERS, labels, names};
use overlay_api::k8s::pod_json::text;
use overlay_api::resource::quantity_nanos;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::pod::{for_each_container, is_sidecar, list_mut, remove, replace_config_map, stated_amount};

/// The follower's environment variables with the hash of its pod template, each with the pod label that supplies it. A
/// Deployment sets the first label, and a StatefulSet or DaemonSet the second. `takeover` adds these variables if the
/// version that a pod starts with depends on its template.
pub(super) const TEMPLATE_HASHES: [(&str, &str); 2] = [
    ("OVERLAY_POD_TEMPLATE_HASH", "pod-template-hash"),
    ("OVERLAY_CONTROLLER_REVISION_HASH", "controller-revision-hash"),
];
/// The sidecar's variable with its share of a pod-level memory limit. Users may set it too.
pub(super) const MEMORY_LIMIT: &str = "OVERLAY_MEMORY_LIMIT";
/// The annotation with an [`Undo`]. Manifests of earlier releases have it too, so fields may be added, but not renamed.
const ANNOTATION: &str = "overlay.rustyonions.io/undo";

/// The old values of the fields that `takeover` has overwritten, and what `memory_share` and `pod_limits` have set.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Undo {
    /// Maps each volume of the follower to the user's volume that it has replaced in mounts.
    volumes: BTreeMap<String, String>,
    /// The `readOnly` of each changed mount that had this field, by `CONTAINER:PATH`.
    read_only: BTreeMap<String, bool>,
    /// Maps each of the operator's stable copies to the user's ConfigMap that it has replaced in volumes.
    pub(super) config_maps: BTreeMap<String, String>,
    /// Whether `inject` has turned on `shareProcessNamespace`, which the follower needs to signal the program.
    pub(super) shares_processes: bool,
    /// The value that `inject` has given [`MEMORY_LIMIT`]. Any other value is the user's.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory_share: Option<String>,
    /// The pod-level limits that `inject` has derived, by resource. Any other amount is the user's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pod_limits: BTreeMap<String, String>,
}

impl Undo {
    /// Removes the annotation from `pod`. It is missing if nothing was recorded. An unreadable one counts as empty too.
    fn take_from(pod: &mut Value) -> Self {
        let saved = take_annotation(pod, ANNOTATION).unwrap_or_default();
        serde_json::from_str(text(&saved)).unwrap_or_default()
    }

    /// Records a mount that is about to be pointed at the follower's `volume`.
    pub(super) fn record_mount(&mut self, container: &str, mount: &Value, volume: &str) {
        self.volumes.insert(volume.to_owned(), text(&mount["name"]).to_owned());
        if let Some(read_only) = mount["readOnly"].as_bool() {
            self.read_only.insert(mount_id(container, mount), read_only);
        }
    }

    /// Writes the annotation, unless nothing was recorded. Call it after the sidecar is added, which creates the pod's
    /// map of annotations.
    pub(super) fn save(&self, pod: &mut Value) {
        if *self != Self::default() {
            pod["metadata"]["annotations"][ANNOTATION] = json!(self).to_string().into();
        }
    }

    /// Removes the derived limits from a pod's `spec`. The API server may have stored `1024Mi` as `1Gi`.
    fn remove_pod_limits(&self, spec: &mut Value) {
        for (name, derived) in &self.pod_limits {
            let stated = stated_amount(spec, "limits", name);
            let is_unedited = stated.is_some_and(|stated| quantity_nanos(&stated) == quantity_nanos(derived));
            if is_unedited && let Some(limits) = spec["resources"]["limits"].as_object_mut() {
                limits.remove(name);
            }
        }
        let has_emptied_limits = !self.pod_limits.is_empty() && spec["resources"]["limits"] == json!({});
        if has_emptied_limits && let Some(resources) = spec["resources"].as_object_mut() {
            resources.remove("limits");
        }
    }

    /// Points the container's mounts of the follower's volumes back at the user's volumes.
    fn restore_mounts(&self, container: &mut Value) {
        let name = text(&container["name"]).to_owned();
        for mount in list_mut(container.get_mut("volumeMounts")) {
            let Some(user_volume) = self.volumes.get(text(&mount["name"])) else { continue };
            let read_only = self.read_only.get(&mount_id(&name, mount));
            let Some(fields) = mount.as_object_mut() else { continue };
            fields.insert("name".to_owned(), user_volume.as_str().into());
            // `takeover` has set both fields. It changes only mounts without a `subPath`, so there is none to restore.
            fields.remove("subPath");
            fields.remove("readOnly");
            if let Some(read_only) = read_only {
                fields.insert("readOnly".to_owned(), json!(read_only));
            }
        }
    }
}

/// Adds the value of [`MEMORY_LIMIT`] to the annotation. Call it after `takeover`, which overwrites the annotation.
pub(super) fn record_memory_share(pod: &mut Value, value: String) {
    let mut undo = Undo::take_from(pod);
    undo.memory_share = Some(value);
    undo.save(pod);
}

/// Adds the derived pod-level limits to the annotation. Call it after `takeover` too.
pub(super) fn record_pod_limits(pod: &mut Value, limits: BTreeMap<String, String>) {
    let mut undo = Undo::take_from(pod);
    undo.pod_limits = limits;
    undo.save(pod);
}

/// Restores the user's fields, and removes what `takeover`, `memory_share` and `pod_limits` have added.
pub(super) fn restore(pod: &mut Value) {
    let undo = Undo::take_from(pod);
    undo.remove_pod_limits(&mut pod["spec"]);
    for_each_container(pod, |container| {
        if let Some(share) = &undo.memory_share
            && is_sidecar(container)
        {
            remove(container, "env", |variable| variable["name"] == MEMORY_LIMIT && variable["value"] == *share);
        }
        // The next injection may reuse this follower to keep the user's edits, and then adds its takeovers anew. So
        // everything that `takeover` has added must go.
        if container["name"] == names::FILES_CONTAINER {
            remove(container, "env", |variable| variable["name"] == TAKEOVERS);
            remove(container, "env", |variable| TEMPLATE_HASHES.iter().any(|(name, _)| variable["name"] == *name));
            remove(container, "volumeMounts", is_config_map_mount);
        } else {
            undo.restore_mounts(container);
        }
    });
    for (stable_copy, user_config_map) in &undo.config_maps {
        replace_config_map(pod, stable_copy, user_config_map);
    }

    // Before `inject` turned it on, `shareProcessNamespace` was either missing or false. The annotation
    // `PROCESS_SHARING` marks the second case.
    if undo.shares_processes
        && let Some(spec) = pod["spec"].as_object_mut()
    {
        spec.remove("shareProcessNamespace");
    }
    if take_annotation(pod, labels::PROCESS_SHARING).is_some()
        && let Some(spec) = pod["spec"].as_object_mut()
    {
        spec.insert("shareProcessNamespace".to_owned(), false.into());
    }
}

fn take_annotation(pod: &mut Value, name: &str) -> Option<Value> {
    pod.pointer_mut("/metadata/annotations")?.as_object_mut()?.remove(name)
}

/// Whether this mount of the follower is one of the ConfigMap volumes that `takeover` has added. The name of such a
/// volume has a suffix after the index, as in `overlay-files-0-latest`. The volume into which the follower writes has
/// none, as in `overlay-files-0`, and its mount stays.
fn is_config_map_mount(mount: &Value) -> bool {
    text(&mount["name"]).strip_prefix(FILES_VOLUME_PREFIX).is_some_and(|rest| rest.contains('-'))
}

fn mount_id(container: &str, mount: &Value) -> String {
    format!("{container}:{}", text(&mount["mountPath"]))
}
