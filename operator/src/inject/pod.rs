//! Adds a sidecar to a pod or pod template. `charts/overlay-operator/templates/injection.yaml` does the same: change
//! both.

use serde_json::{Map, Value, json};

use crate::api::SidecarStatus;
use crate::build::{labels, names};

/// What happened to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It has the sidecar now.
    Added,
    /// It has the latest one already, or one that was written by hand, and is unchanged.
    Unchanged,
    /// It gets none, because it uses the network of its node.
    HostNetwork,
}

/// The pods and pod templates in `object`, each with its namespace if it is known.
pub(super) fn pods<'a>(
    object: &'a mut Value,
    namespace: Option<&str>,
    found: &mut Vec<(Option<String>, &'a mut Value)>,
) {
    let own = object.pointer("/metadata/namespace").and_then(Value::as_str).map(str::to_owned);
    let namespace = own.as_deref().or(namespace);
    if object.pointer("/spec/containers").is_some_and(Value::is_array) {
        return found.push((namespace.map(str::to_owned), object));
    }
    match object {
        Value::Object(fields) => fields.values_mut().for_each(|field| pods(field, namespace, found)),
        Value::Array(items) => items.iter_mut().for_each(|item| pods(item, namespace, found)),
        _ => {}
    }
}

/// The OverlayNode whose sidecar the pod asks for.
pub(super) fn mesh(pod: &Value) -> Option<&str> {
    pod["metadata"]["labels"][labels::SIDECAR].as_str()
}

/// The ServiceAccount that the pod runs as.
pub(super) fn service_account(pod: &Value) -> &str {
    let named = |field| pod["spec"][field].as_str().filter(|name| !name.is_empty());
    named("serviceAccountName").or_else(|| named("serviceAccount")).unwrap_or("default")
}

/// The sidecar of the application `name`, or else the one that the mesh's own namespace shares, if any.
pub(super) fn sidecar_of(sidecar: &SidecarStatus, name: &str, is_beside_mesh: bool) -> Option<SidecarStatus> {
    match sidecar.applications.iter().find(|application| application.name == name) {
        Some(own) => Some(SidecarStatus { hash: own.hash.clone(), volumes: own.volumes.clone(), ..sidecar.clone() }),
        None => (is_beside_mesh && !sidecar.volumes.is_empty()).then(|| sidecar.clone()),
    }
}

/// Adds the sidecar to `pod`, or replaces an older one.
///
/// # Errors
/// None in practice: every field can be written as JSON.
pub(super) fn inject(pod: &mut Value, sidecar: &SidecarStatus) -> Result<Outcome, serde_json::Error> {
    let is_sidecar = |container: &Value| container["name"] == names::SIDECAR_CONTAINER;
    let has_one = pod["spec"]["initContainers"].as_array().is_some_and(|containers| containers.iter().any(is_sidecar));
    let version = pod["metadata"]["annotations"][labels::SIDECAR_STATUS].as_str();
    if has_one && version.is_none_or(|version| version == sidecar.hash) {
        return Ok(Outcome::Unchanged);
    }
    if pod["spec"]["hostNetwork"] == true {
        annotate(pod, labels::NO_SIDECAR_ON_HOST_NETWORK);
        return Ok(Outcome::HostNetwork);
    }
    annotate(pod, &sidecar.hash);
    let (env, mounts) = (serde_json::to_value(&sidecar.env)?, serde_json::to_value(&sidecar.volume_mounts)?);
    let spec = &mut pod["spec"];
    for kind in ["containers", "initContainers"] {
        for container in spec.get_mut(kind).and_then(Value::as_array_mut).into_iter().flatten() {
            append(container, "env", &env);
            append(container, "volumeMounts", &mounts);
        }
    }
    append(spec, "volumes", &serde_json::to_value(&sidecar.volumes)?);
    append(spec, "imagePullSecrets", &serde_json::to_value(&sidecar.image_pull_secrets)?);
    let mut containers = json!([sidecar.container]);
    if let (Some(containers), Some(others)) = (containers.as_array_mut(), spec["initContainers"].as_array_mut()) {
        containers.extend(others.drain(..).filter(|other| !is_sidecar(other)));
    }
    spec["initContainers"] = containers;
    Ok(Outcome::Added)
}

fn annotate(pod: &mut Value, text: &str) {
    let annotations = &mut pod["metadata"]["annotations"];
    if !annotations.is_object() {
        *annotations = Value::Object(Map::new());
    }
    annotations[labels::SIDECAR_STATUS] = text.into();
}

/// Appends `items` to the list `field`, which is created if it is missing. An item replaces the one with its name
/// and mount path.
fn append(object: &mut Value, field: &str, items: &Value) {
    let Some(items) = items.as_array().filter(|items| !items.is_empty()) else { return };
    match object[field].as_array_mut() {
        Some(list) => items.iter().for_each(|item| {
            match list.iter_mut().find(|old| old["name"] == item["name"] && old["mountPath"] == item["mountPath"]) {
                Some(old) => old.clone_from(item),
                None => list.push(item.clone()),
            }
        }),
        None => object[field] = items.clone().into(),
    }
}

#[cfg(test)]
mod tests {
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
            "containers": [{ "name": "a" }, { "name": "b", "env": [{ "name": "X", "value": "2" }] }],
            "initContainers": [{ "name": "i" }], "volumes": [{ "name": "w" }],
        }));
        assert_eq!(mesh(&pod), Some("mesh"));
        assert_eq!(inject(&mut pod, &sidecar()).unwrap(), Outcome::Added);
        let (env, mounts) = (json!({ "name": "E", "value": "1" }), json!([{ "name": "v", "mountPath": "/v" }]));
        assert_eq!(
            pod["spec"],
            json!({
                "containers": [
                    { "name": "a", "env": [env], "volumeMounts": mounts },
                    { "name": "b", "env": [{ "name": "X", "value": "2" }, env], "volumeMounts": mounts },
                ],
                "initContainers": [{ "name": "overlay-sidecar" }, { "name": "i", "env": [env], "volumeMounts": mounts }],
                "volumes": [{ "name": "w" }, { "name": "v" }], "imagePullSecrets": [{ "name": "s" }],
            })
        );
        assert_eq!(pod["metadata"]["annotations"], json!({ labels::SIDECAR_STATUS: "1234" }));
        let once = pod.clone();
        assert_eq!((inject(&mut pod, &sidecar()).unwrap(), pod), (Outcome::Unchanged, once));
    }

    #[test]
    fn an_older_sidecar_is_replaced() {
        let mut fresh = pod(&json!({ "containers": [{ "name": "a" }], "initContainers": [{ "name": "i" }] }));
        let mut older = sidecar();
        (older.hash, older.container.image, older.env[0].value) = ("old".into(), Some("old".into()), Some("0".into()));
        let mut replaced = fresh.clone();
        inject(&mut replaced, &older).unwrap();
        inject(&mut replaced, &sidecar()).unwrap();
        inject(&mut fresh, &sidecar()).unwrap();
        assert_eq!(replaced, fresh);
    }

    #[test]
    fn a_pod_on_the_host_network_gets_no_sidecar() {
        let spec = json!({ "hostNetwork": true, "containers": [] });
        let mut pod = pod(&spec);
        assert_eq!(inject(&mut pod, &sidecar()).unwrap(), Outcome::HostNetwork);
        assert_eq!(pod["spec"], spec);
        assert_eq!(pod["metadata"]["annotations"][labels::SIDECAR_STATUS], labels::NO_SIDECAR_ON_HOST_NETWORK);
    }

    #[test]
    fn pods_are_found_in_everything_that_has_a_template() {
        let template = || pod(&json!({ "containers": [] }));
        let mut list = json!({ "kind": "List", "items": [
            template(),
            { "kind": "Deployment", "metadata": { "namespace": "shop" }, "spec": { "template": template() } },
            { "kind": "CronJob", "spec": { "jobTemplate": { "spec": { "template": template() } } } },
            { "kind": "ConfigMap", "data": { "a": "b" } },
        ]});
        let mut found = Vec::new();
        pods(&mut list, None, &mut found);
        let namespaces: Vec<_> = found.into_iter().map(|(namespace, _)| namespace).collect();
        assert_eq!(namespaces, [None, Some("shop".to_owned()), None]);
    }
}
