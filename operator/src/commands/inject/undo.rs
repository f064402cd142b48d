//! Records what `inject` has changed of a pod's own fields, so that its next run can put that back.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::pod::{for_each_container, remove, replace_config_map};
use crate::build::{FILES_VOLUME_PREFIX, TAKEOVERS, labels, names};
use crate::k8s::pod_json::text;

/// The follower's variables that identify its pod template, each with the label from which it comes.
pub(super) const TEMPLATE_HASHES: [(&str, &str); 2] = [
    ("OVERLAY_POD_TEMPLATE_HASH", "pod-template-hash"),
    ("OVERLAY_CONTROLLER_REVISION_HASH", "controller-revision-hash"),
];
/// The annotation with an [`Undo`]. Members may be added to it.
const ANNOTATION: &str = "overlay.rustyonions.io/undo";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Undo {
    /// The pod's volume for each of the follower's.
    volumes: BTreeMap<String, String>,
    /// What mounts have said about `readOnly`, by `CONTAINER:PATH`.
    read_only: BTreeMap<String, bool>,
    /// The pod's ConfigMap for each of the operator's copies.
    pub(super) config_maps: BTreeMap<String, String>,
    /// Whether `inject` has set `shareProcessNamespace`.
    pub(super) shares_processes: bool,
}

impl Undo {
    /// Call it before the mount is pointed at `volume`.
    pub(super) fn note_mount(&mut self, container: &str, mount: &Value, volume: &str) {
        self.volumes.insert(volume.to_owned(), text(&mount["name"]).to_owned());
        if let Some(read_only) = mount["readOnly"].as_bool() {
            self.read_only.insert(mount_id(container, mount), read_only);
        }
    }

    /// The pod has annotations, since it has its sidecar.
    pub(super) fn save(&self, pod: &mut Value) {
        if *self != Self::default() {
            pod["metadata"]["annotations"][ANNOTATION] = json!(self).to_string().into();
        }
    }

    fn restore_mounts(&self, container: &mut Value) {
        let name = text(&container["name"]).to_owned();
        for mount in container.get_mut("volumeMounts").and_then(Value::as_array_mut).into_iter().flatten() {
            let Some(own) = self.volumes.get(text(&mount["name"])) else { continue };
            let read_only = self.read_only.get(&mount_id(&name, mount));
            let Some(fields) = mount.as_object_mut() else { continue };
            fields.insert("name".to_owned(), own.as_str().into());
            fields.remove("subPath");
            fields.remove("readOnly");
            fields.extend(read_only.map(|value| ("readOnly".to_owned(), json!(value))));
        }
    }
}

/// Gives a pod its own mounts back, and takes from the follower what was about them.
pub(super) fn restore(pod: &mut Value) {
    let saved = take_annotation(pod, ANNOTATION).unwrap_or_default();
    let undo: Undo = serde_json::from_str(text(&saved)).unwrap_or_default();
    for_each_container(pod, |container| {
        if container["name"] == names::FILES_CONTAINER {
            remove(container, "env", |variable| variable["name"] == TAKEOVERS);
            remove(container, "env", |variable| TEMPLATE_HASHES.iter().any(|(name, _)| variable["name"] == *name));
            remove(container, "volumeMounts", is_from_kubelet);
        } else {
            undo.restore_mounts(container);
        }
    });
    for (copy, own) in &undo.config_maps {
        replace_config_map(pod, copy, own);
    }
    if let Some(spec) = pod["spec"].as_object_mut().filter(|_| undo.shares_processes) {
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

/// Whether the follower mounts a ConfigMap here. The name of such a volume has a suffix after the entry's index.
fn is_from_kubelet(mount: &Value) -> bool {
    text(&mount["name"]).strip_prefix(FILES_VOLUME_PREFIX).is_some_and(|rest| rest.contains('-'))
}

fn mount_id(container: &str, mount: &Value) -> String {
    format!("{container}:{}", text(&mount["mountPath"]))
}
