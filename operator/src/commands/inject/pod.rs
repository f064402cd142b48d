//! Adds a sidecar to a pod, or removes it.
//!
//! The sidecar becomes the first init container. Every other container gets the variables and the token with which a
//! program uses the sidecar. All these are copied from `SidecarStatus`, a part of the OverlayNode's status. The pod is
//! edited as JSON, so that unknown and invalid fields pass through unchanged.
//!
//! The admission policy in `charts/overlay-operator/templates/injection.yaml` adds the same: change both.

use overlay_api::build::{APPLICATION_VARIABLES, SIDECAR_VOLUMES, labels, names};
use overlay_api::k8s::pod_json::list;
use overlay_api::resource::SidecarStatus;
use serde_json::{Map, Value};

/// The ServiceAccount that the pod runs as.
pub(super) fn service_account(pod: &Value) -> &str {
    let named = |field| pod["spec"][field].as_str().filter(|name| !name.is_empty());
    // `serviceAccount` is a deprecated alias that Kubernetes still accepts.
    named("serviceAccountName").or_else(|| named("serviceAccount")).unwrap_or("default")
}

pub(super) fn is_sidecar(container: &Value) -> bool {
    container["name"] == names::SIDECAR_CONTAINER
}

/// Removes and returns the sidecar of an earlier injection, and removes the annotation that `annotate` has set. If the
/// pod lacks that annotation, then the user wrote the container, and it stays.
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

/// Removes the variables, mounts and volumes that came with a sidecar. Pull secrets stay, since other images may need
/// them. Only a pod that gets no new sidecar needs this, because `add` replaces these fields itself.
pub(super) fn remove_variables_and_volumes(pod: &mut Value) {
    let names_sidecar_volume = |item: &Value| SIDECAR_VOLUMES.iter().any(|name| item["name"] == *name);
    for_each_container(pod, |container| {
        remove(container, "env", |variable| APPLICATION_VARIABLES.iter().any(|name| variable["name"] == *name));
        remove(container, "volumeMounts", names_sidecar_volume);
    });
    remove(&mut pod["spec"], "volumes", names_sidecar_volume);
}

/// Adds the sidecar to a pod that has none. Its variables, mounts and volumes replace any with the same name or path.
///
/// # Errors
/// None in practice: every field can be written as JSON.
pub(super) fn add(pod: &mut Value, sidecar: &SidecarStatus) -> Result<(), serde_json::Error> {
    annotate(pod, &sidecar.hash);
    let env = serde_json::to_value(&sidecar.env)?;
    let mounts = serde_json::to_value(&sidecar.volume_mounts)?;
    for_each_container(pod, |container| {
        // Our variables go first, so that the user's can refer to them: Kubernetes expands $(OVERLAY_URL) only in later
        // variables.
        upsert(container, "env", "name", list(&env), Position::First);
        upsert(container, "volumeMounts", "mountPath", list(&mounts), Position::Last);
    });
    let spec = &mut pod["spec"];
    upsert(spec, "volumes", "name", list(&serde_json::to_value(&sidecar.volumes)?), Position::Last);
    for secret in list(&serde_json::to_value(&sidecar.image_pull_secrets)?) {
        // `upsert` alone would move a secret that the pod already has to the end.
        if !list(&spec["imagePullSecrets"]).contains(secret) {
            upsert(spec, "imagePullSecrets", "name", std::slice::from_ref(secret), Position::Last);
        }
    }
    // Add the sidecar only now, so that the loop above doesn't give it the application's variables and mounts.
    upsert(spec, "initContainers", "name", &[serde_json::to_value(&sidecar.container)?], Position::First);
    Ok(())
}

/// Sets the annotation that has the hash of the pod's sidecar, or the reason why the pod has no sidecar.
pub(super) fn annotate(pod: &mut Value, text: &str) {
    let annotations = &mut pod["metadata"]["annotations"];
    if !annotations.is_object() {
        *annotations = Value::Object(Map::new());
    }
    annotations[labels::SIDECAR_STATUS] = text.into();
}

/// Calls `change` for all containers, including init containers.
pub(super) fn for_each_container(pod: &mut Value, mut change: impl FnMut(&mut Value)) {
    for kind in ["containers", "initContainers"] {
        for container in list_mut(pod["spec"].get_mut(kind)) {
            change(container);
        }
    }
}

/// Points every volume that has the ConfigMap `from` at the ConfigMap `to`.
pub(super) fn replace_config_map(pod: &mut Value, from: &str, to: &str) {
    let replace = |source: &mut Value| {
        if let Some(name) = source.pointer_mut("/configMap/name").filter(|name| *name == from) {
            *name = to.into();
        }
    };
    for volume in list_mut(pod.pointer_mut("/spec/volumes")) {
        replace(volume);
        for source in list_mut(volume.pointer_mut("/projected/sources")) {
            replace(source);
        }
    }
}

/// The items of a list. A missing list, or a value of another type, has none.
pub(super) fn list_mut(value: Option<&mut Value>) -> &mut [Value] {
    match value {
        Some(Value::Array(items)) => items,
        _ => &mut [],
    }
}

/// Where in a list new items go.
#[derive(Clone, Copy)]
pub(super) enum Position {
    First,
    /// For the follower, which starts right after the sidecar.
    Second,
    Last,
}

/// Adds `items` to the list `object[field]`, and removes existing items that have the same value of `key`.
///
/// A missing list is created. A field of another type stays, for the API server to refuse.
pub(super) fn upsert(object: &mut Value, field: &str, key: &str, items: &[Value], position: Position) {
    if items.is_empty() {
        return;
    }
    let Some(object) = object.as_object_mut() else { return };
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

/// Removes items from the list `object[field]`. If that empties the list, the field is removed too.
pub(super) fn remove(object: &mut Value, field: &str, is_unwanted: impl Fn(&Value) -> bool) {
    let Some(object) = object.as_object_mut() else { return };
    let Some(Value::Array(list)) = object.get_mut(field) else { return };
    let before = list.len();
    list.retain(|item| !is_unwanted(item));
    if list.is_empty() && before > 0 {
        object.remove(field);
    }
}

/// The quantity of the resource `name` in the `requests` or `limits` of a pod's spec or of a container.
pub(super) fn stated_amount(owner: &Value, kind: &str, name: &str) -> Option<String> {
    match &owner["resources"][kind][name] {
        Value::Number(number) => Some(number.to_string()),
        other => other.as_str().map(str::to_owned),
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
