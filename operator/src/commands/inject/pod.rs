//! Adds a sidecar to a pod or pod template, or removes it. `charts/overlay-operator/templates/injection.yaml` adds the
//! same: change both.

use serde_json::{Map, Value};

use crate::api::SidecarStatus;
use crate::build::{APPLICATION_VARIABLES, SIDECAR_VOLUMES, labels, names};
use crate::k8s::pod_json::list;

/// The ServiceAccount that the pod runs as.
pub(super) fn service_account(pod: &Value) -> &str {
    let named = |field| pod["spec"][field].as_str().filter(|name| !name.is_empty());
    named("serviceAccountName").or_else(|| named("serviceAccount")).unwrap_or("default")
}

/// The sidecar of the application `name`, or else the one that the mesh's own namespace shares, if any.
pub(super) fn sidecar_of(sidecar: &SidecarStatus, name: &str, is_beside_mesh: bool) -> Option<SidecarStatus> {
    let Some(application) = sidecar.applications.iter().find(|application| application.name == name) else {
        return (is_beside_mesh && !sidecar.volumes.is_empty()).then(|| sidecar.clone());
    };
    let mut own = sidecar.clone();
    own.hash = application.latest_hash().to_owned();
    own.volumes = application.volumes.clone();
    if let Some(settings) = &application.sidecar {
        own.container.env = Some(settings.env.clone());
    }
    if let Some(resources) = application.files.as_ref().and_then(|files| files.sidecar_resources.clone()) {
        own.container.resources = Some(resources);
    }
    Some(own)
}

pub(super) fn is_sidecar(container: &Value) -> bool {
    container["name"] == names::SIDECAR_CONTAINER
}

/// Takes out the container that was injected before. One without the annotation was written by hand, and stays.
pub(super) fn take_sidecar(pod: &mut Value) -> Option<Value> {
    let annotations = pod.pointer_mut("/metadata/annotations")?.as_object_mut()?;
    annotations.remove(labels::SIDECAR_STATUS)?;
    if annotations.is_empty() {
        pod["metadata"].as_object_mut()?.remove("annotations");
    }
    let sidecar = list(&pod["spec"]["initContainers"]).iter().find(|container| is_sidecar(container))?.clone();
    remove(&mut pod["spec"], "initContainers", is_sidecar);
    Some(sidecar)
}

/// Removes what came with a sidecar. Pull secrets stay, since other images may need them.
pub(super) fn remove_traces(pod: &mut Value) {
    let is_volume = |item: &Value| SIDECAR_VOLUMES.iter().any(|name| item["name"] == *name);
    for_each_container(pod, |container| {
        remove(container, "env", |variable| APPLICATION_VARIABLES.iter().any(|name| variable["name"] == *name));
        remove(container, "volumeMounts", is_volume);
    });
    remove(&mut pod["spec"], "volumes", is_volume);
}

/// Adds the sidecar to a pod that has none. Its variables, mounts and volumes replace those that are in their way.
///
/// # Errors
/// None in practice: every field can be written as JSON.
pub(super) fn add(pod: &mut Value, sidecar: &SidecarStatus) -> Result<(), serde_json::Error> {
    annotate(pod, &sidecar.hash);
    let env = serde_json::to_value(&sidecar.env)?;
    let mounts = serde_json::to_value(&sidecar.volume_mounts)?;
    for_each_container(pod, |container| {
        // Kubernetes expands $(OVERLAY_URL) only in later variables.
        put(container, "env", "name", list(&env), Position::First);
        put(container, "volumeMounts", "mountPath", list(&mounts), Position::Last);
    });
    let spec = &mut pod["spec"];
    put(spec, "volumes", "name", list(&serde_json::to_value(&sidecar.volumes)?), Position::Last);
    for secret in list(&serde_json::to_value(&sidecar.image_pull_secrets)?) {
        if !list(&spec["imagePullSecrets"]).contains(secret) {
            put(spec, "imagePullSecrets", "name", std::slice::from_ref(secret), Position::Last);
        }
    }
    put(spec, "initContainers", "name", &[serde_json::to_value(&sidecar.container)?], Position::First);
    Ok(())
}

/// Records which sidecar a pod with the label has, or why it has none.
pub(super) fn annotate(pod: &mut Value, text: &str) {
    let annotations = &mut pod["metadata"]["annotations"];
    if !annotations.is_object() {
        *annotations = Value::Object(Map::new());
    }
    annotations[labels::SIDECAR_STATUS] = text.into();
}

pub(super) fn for_each_container(pod: &mut Value, mut change: impl FnMut(&mut Value)) {
    for kind in ["containers", "initContainers"] {
        pod["spec"].get_mut(kind).and_then(Value::as_array_mut).into_iter().flatten().for_each(&mut change);
    }
}

/// Points every volume that has the ConfigMap `from` at the ConfigMap `to`.
pub(super) fn replace_config_map(pod: &mut Value, from: &str, to: &str) {
    let replace = |source: &mut Value| {
        if let Some(name) = source.pointer_mut("/configMap/name").filter(|name| *name == from) {
            *name = to.into();
        }
    };
    for volume in pod.pointer_mut("/spec/volumes").and_then(Value::as_array_mut).into_iter().flatten() {
        replace(volume);
        volume.pointer_mut("/projected/sources").and_then(Value::as_array_mut).into_iter().flatten().for_each(replace);
    }
}

/// Where in a list new items go.
#[derive(Clone, Copy)]
pub(super) enum Position {
    First,
    Second,
    Last,
}

/// Adds `items` to the list `field`, and removes the earlier items with the same `key`. What is no list stays, for the
/// API server to refuse.
pub(super) fn put(object: &mut Value, field: &str, key: &str, items: &[Value], position: Position) {
    let Some(object) = object.as_object_mut().filter(|_| !items.is_empty()) else { return };
    match object.entry(field).or_insert(Value::Null) {
        missing @ Value::Null => *missing = items.into(),
        Value::Array(list) => {
            list.retain(|old| items.iter().all(|item| old[key] != item[key]));
            let at = match position {
                Position::First => 0,
                Position::Second => list.len().min(1),
                Position::Last => list.len(),
            };
            list.splice(at..at, items.iter().cloned());
        }
        _ => {}
    }
}

/// Removes items from the list `field`, and the list with its last item.
pub(super) fn remove(object: &mut Value, field: &str, is_unwanted: impl Fn(&Value) -> bool) {
    let Some(object) = object.as_object_mut() else { return };
    let Some(Value::Array(list)) = object.get_mut(field) else { return };
    let before = list.len();
    list.retain(|item| !is_unwanted(item));
    if list.is_empty() && before > 0 {
        object.remove(field);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sidecar() -> SidecarStatus {
        serde_json::from_value(json!({
            "pods": 0, "outdatedPods": 0, "missingPods": 0, "hash": "1234", "container": { "name": "overlay-sidecar" },
            "volumes": [{ "name": "v" }], "imagePullSecrets": [{ "name": "s" }], "env": [{ "name": "E", "value": "1" }],
            "volumeMounts": [{ "name": "v", "mountPath": "/v" }],
        }))
        .unwrap()
    }

    fn pod(spec: &Value) -> Value {
        json!({ "metadata": { "labels": { labels::SIDECAR: "mesh" } }, "spec": spec })
    }

    #[test]
    fn every_container_but_the_sidecar_gets_token_and_environment() {
        let mut pod = pod(&json!({
            "containers": [{ "name": "a" }, { "name": "b", "env": [{ "name": "X", "value": "2" }] }, "no container"],
            "initContainers": [{ "name": "i" }], "volumes": [{ "name": "w" }],
        }));
        add(&mut pod, &sidecar()).unwrap();
        let env = json!({ "name": "E", "value": "1" });
        let mounts = json!([{ "name": "v", "mountPath": "/v" }]);
        assert_eq!(
            pod["spec"],
            json!({
                "containers": [
                    { "name": "a", "env": [env], "volumeMounts": mounts },
                    { "name": "b", "env": [env, { "name": "X", "value": "2" }], "volumeMounts": mounts },
                    "no container",
                ],
                "initContainers": [{ "name": "overlay-sidecar" }, { "name": "i", "env": [env], "volumeMounts": mounts }],
                "volumes": [{ "name": "w" }, { "name": "v" }], "imagePullSecrets": [{ "name": "s" }],
            })
        );
        assert_eq!(pod["metadata"]["annotations"], json!({ labels::SIDECAR_STATUS: "1234" }));
    }

    #[test]
    fn an_older_sidecar_is_replaced() {
        let mut fresh = pod(&json!({ "containers": [{ "name": "a" }], "initContainers": [{ "name": "i" }] }));
        let mut older = sidecar();
        older.hash = "old".into();
        older.container.image = Some("old".into());
        older.env[0].value = Some("0".into());
        let mut replaced = fresh.clone();
        add(&mut replaced, &older).unwrap();
        assert_eq!(take_sidecar(&mut replaced).unwrap()["image"], "old");
        add(&mut replaced, &sidecar()).unwrap();
        add(&mut fresh, &sidecar()).unwrap();
        assert_eq!(replaced, fresh);
    }
}
