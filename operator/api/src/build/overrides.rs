//! `spec.podOverrides`: settings that are merged into the pod, after all others.

use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::{AppArmorProfile, ContainerPort, PodSpec};
use serde_json::{Map, Value};

/// The overrides cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {message}")]
pub struct OverrideError {
    /// The path of the field in the OverlayNode.
    pub field: String,
    /// What is wrong with it.
    pub message: String,
}

impl OverrideError {
    fn new(path: &str, message: impl Into<String>) -> Self {
        Self { field: format!("spec.podOverrides.spec{path}"), message: message.into() }
    }
}

/// Merges `overrides` into `pod`. Lists are merged by the keys of Kubernetes' strategic merge patch.
///
/// # Errors
/// They contain something that is unknown, or change what [`fixed`] contains.
pub(super) fn merge(mut pod: PodSpec, overrides: &Map<String, Value>) -> Result<PodSpec, OverrideError> {
    let overrides = parse(overrides)?;
    let fixed = fixed(pod.clone());
    let mut merged = fixed.clone();
    merge_into(&mut merged, overrides.clone());
    if let Some(path) = first_difference(&to_json(&fixed)?, &to_json(&merged)?) {
        let message = "cannot be changed here: use its own field in spec, if there is one";
        return Err(OverrideError::new(&path, message));
    }
    merge_into(&mut pod, overrides);
    Ok(pod)
}

fn merge_into(pod: &mut PodSpec, mut overrides: PodSpec) {
    for container in &mut pod.containers {
        let same_name = overrides.containers.iter_mut().find(|other| other.name == container.name);
        // `DeepMerge` compares ports by number alone, but TCP and UDP have their own.
        for port in same_name.and_then(|other| other.ports.take()).into_iter().flatten() {
            let key = |port: &ContainerPort| (port.container_port, port.protocol.clone().unwrap_or("TCP".to_owned()));
            let ports = container.ports.get_or_insert_default();
            match ports.iter_mut().find(|existing| key(existing) == key(&port)) {
                Some(existing) => existing.merge_from(port),
                None => ports.push(port),
            }
        }
    }
    pod.merge_from(overrides);
}

/// What overrides cannot change: everything that the operator sets, and defaults without which the pod would
/// not have its identity or not meet the restricted Pod Security Standard.
fn fixed(mut pod: PodSpec) -> PodSpec {
    pod.restart_policy = Some("Always".to_owned());
    pod.service_account.clone_from(&pod.service_account_name);
    pod.host_network = Some(false);
    pod.host_pid = Some(false);
    pod.host_ipc = Some(false);
    let shared = pod.security_context.get_or_insert_default();
    let user = shared.run_as_user;
    let seccomp = shared.seccomp_profile.clone();
    let app_armor = Some(AppArmorProfile { type_: "RuntimeDefault".to_owned(), localhost_profile: None });
    shared.app_armor_profile.clone_from(&app_armor);
    shared.sysctls.get_or_insert_default();
    shared.supplemental_groups.get_or_insert_default();
    shared.windows_options.get_or_insert_default().host_process = Some(false);
    shared.se_linux_options.get_or_insert_default().type_.get_or_insert_default();
    for container in &mut pod.containers {
        let security = container.security_context.get_or_insert_default();
        security.privileged = Some(false);
        security.run_as_non_root = Some(true);
        security.run_as_user = user;
        security.seccomp_profile.clone_from(&seccomp);
        security.app_armor_profile.clone_from(&app_armor);
        security.capabilities.get_or_insert_default().add = Some(Vec::new());
        security.proc_mount = Some("Default".to_owned());
        security.se_linux_options.get_or_insert_default().type_.get_or_insert_default();
        // A variable has a value or a source, never both.
        for variable in container.env.iter_mut().flatten() {
            variable.value.get_or_insert_default();
        }
    }
    pod
}

/// Parses the overrides. The CRD's schema lets some values through that a pod can't have.
fn parse(overrides: &Map<String, Value>) -> Result<PodSpec, OverrideError> {
    let overrides = Value::Object(overrides.clone());
    let pod: PodSpec = serde_path_to_error::deserialize(&overrides)
        .map_err(|error| OverrideError::new(&format!(".{}", error.path()), error.inner().to_string()))?;
    // Parsing skips unknown fields.
    match first_difference(&overrides, &to_json(&pod)?) {
        None => Ok(pod),
        Some(path) => {
            let message = "is unknown, or has no value: see `kubectl explain pod.spec`";
            Err(OverrideError::new(&path, message))
        }
    }
}

fn to_json(pod: &PodSpec) -> Result<Value, OverrideError> {
    serde_json::to_value(pod).map_err(|error| OverrideError::new("", error.to_string()))
}

/// The path of the first field of `expected` that `actual` lacks, or has with another value. Merging only
/// appends to lists of objects, so their elements are compared by position.
fn first_difference(expected: &Value, actual: &Value) -> Option<String> {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => expected.iter().find_map(|(key, expected)| {
            let inner =
                actual.get(key).map_or_else(|| Some(String::new()), |actual| first_difference(expected, actual));
            inner.map(|path| format!(".{key}{path}"))
        }),
        (Value::Array(expected), Value::Array(actual)) if expected.iter().any(Value::is_object) => {
            expected.iter().enumerate().find_map(|(index, expected)| {
                let path = first_difference(expected, actual.get(index).unwrap_or(&Value::Null))?;
                let name = expected["name"].as_str().map_or_else(|| index.to_string(), str::to_owned);
                Some(format!("[{name}]{path}"))
            })
        }
        // Parsing turns quantities into text.
        (Value::Number(_), Value::String(_)) => None,
        _ => (expected != actual).then(String::new),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn base() -> PodSpec {
        let pod = json!({
            "serviceAccountName": "mesh",
            "securityContext": { "runAsUser": 65_532, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{
                "name": "overlay-daemon", "args": ["run"],
                "env": [{ "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } }],
                "ports": [{ "containerPort": 9500, "protocol": "TCP" }, { "containerPort": 9500, "protocol": "UDP" }],
                "livenessProbe": { "httpGet": { "port": "overlay-admin" } },
                "securityContext": { "capabilities": { "drop": ["ALL"] } },
                "volumeMounts": [{ "name": "config", "mountPath": "/etc/overlay/config" }],
            }],
            "volumes": [{ "name": "config", "configMap": { "name": "mesh-config" } }],
        });
        serde_json::from_value(pod).unwrap()
    }

    fn merge_json(overrides: &Value) -> Result<Value, OverrideError> {
        merge(base(), overrides.as_object().unwrap()).map(|pod| serde_json::to_value(pod).unwrap())
    }

    #[test]
    fn overrides_are_merged_by_the_keys_of_kubernetes() {
        let overrides = json!({
            "runtimeClassName": "kata",
            "hostNetwork": false,
            "containers": [
                { "name": "proxy", "image": "proxy:1", "securityContext": { "privileged": true } },
                {
                    "name": "overlay-daemon",
                    "env": [{ "name": "TZ", "value": "UTC" }],
                    "ports": [{ "containerPort": 9500, "protocol": "UDP", "hostPort": 9500 }, { "containerPort": 53 }],
                    "livenessProbe": { "initialDelaySeconds": 5 },
                    "resources": { "limits": { "cpu": 0.5 } },
                    "securityContext": { "runAsGroup": 1_000 },
                    "volumeMounts": [{ "name": "more", "mountPath": "/more" }],
                },
            ],
            "volumes": [{ "name": "more", "emptyDir": {} }],
        });
        let mut want = serde_json::to_value(base()).unwrap();
        want["runtimeClassName"] = json!("kata");
        want["hostNetwork"] = json!(false);
        let containers = want["containers"].as_array_mut().unwrap();
        containers.push(overrides["containers"][0].clone());
        let daemon = &mut containers[0];
        daemon["env"].as_array_mut().unwrap().push(json!({ "name": "TZ", "value": "UTC" }));
        daemon["ports"][1]["hostPort"] = json!(9500);
        daemon["ports"].as_array_mut().unwrap().push(json!({ "containerPort": 53 }));
        daemon["livenessProbe"]["initialDelaySeconds"] = json!(5);
        daemon["resources"] = json!({ "limits": { "cpu": "0.5" } });
        daemon["securityContext"]["runAsGroup"] = json!(1_000);
        daemon["volumeMounts"].as_array_mut().unwrap().push(json!({ "name": "more", "mountPath": "/more" }));
        want["volumes"].as_array_mut().unwrap().push(json!({ "name": "more", "emptyDir": {} }));
        assert_eq!(merge_json(&overrides), Ok(want));
        assert_eq!(merge_json(&json!({})), Ok(serde_json::to_value(base()).unwrap()));
    }

    #[test]
    fn what_the_operator_sets_cannot_be_changed() {
        let daemon = |fields: Value| {
            let mut container = json!({ "name": "overlay-daemon" });
            container.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            json!({ "containers": [container] })
        };
        for (overrides, field) in [
            (json!({ "hostNetwork": true }), "hostNetwork"),
            (json!({ "serviceAccountName": "admin" }), "serviceAccountName"),
            (json!({ "serviceAccount": "admin" }), "serviceAccount"),
            (json!({ "restartPolicy": "Never" }), "restartPolicy"),
            (json!({ "securityContext": { "runAsUser": 0 } }), "securityContext.runAsUser"),
            (json!({ "securityContext": { "supplementalGroups": [0] } }), "securityContext.supplementalGroups"),
            (
                json!({ "volumes": [{ "name": "config", "configMap": { "name": "mine" } }] }),
                "volumes[config].configMap.name",
            ),
            (daemon(json!({ "args": ["run", "--more"] })), "containers[overlay-daemon].args"),
            (
                daemon(json!({ "env": [{ "name": "POD_NAME", "value": "x" }] })),
                "containers[overlay-daemon].env[POD_NAME].value",
            ),
            (
                daemon(json!({ "livenessProbe": { "httpGet": { "port": 80 } } })),
                "containers[overlay-daemon].livenessProbe.httpGet.port",
            ),
            (
                daemon(json!({ "volumeMounts": [{ "name": "other", "mountPath": "/etc/overlay/config" }] })),
                "containers[overlay-daemon].volumeMounts[config].name",
            ),
            (
                daemon(json!({ "securityContext": { "runAsUser": 0 } })),
                "containers[overlay-daemon].securityContext.runAsUser",
            ),
            (
                daemon(json!({ "securityContext": { "privileged": true } })),
                "containers[overlay-daemon].securityContext.privileged",
            ),
            (
                daemon(json!({ "securityContext": { "capabilities": { "add": ["NET_ADMIN"] } } })),
                "containers[overlay-daemon].securityContext.capabilities.add",
            ),
            (
                daemon(json!({ "securityContext": { "seccompProfile": { "type": "Unconfined" } } })),
                "containers[overlay-daemon].securityContext.seccompProfile.type",
            ),
            (
                daemon(json!({ "securityContext": { "procMount": "Unmasked" } })),
                "containers[overlay-daemon].securityContext.procMount",
            ),
            (
                daemon(json!({ "securityContext": { "seLinuxOptions": { "type": "spc_t" } } })),
                "containers[overlay-daemon].securityContext.seLinuxOptions.type",
            ),
        ] {
            let error = merge_json(&overrides).unwrap_err();
            assert_eq!(error.field, format!("spec.podOverrides.spec.{field}"));
            assert!(error.message.starts_with("cannot be changed"), "{error}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        for (overrides, want) in [
            (json!({ "tolerationz": [] }), "tolerationz: is unknown"),
            (json!({ "runtimeClassName": null }), "runtimeClassName: is unknown, or has no value"),
            (json!({ "containers": [{ "name": "a", "img": "b" }] }), "containers[a].img: is unknown"),
            (
                json!({ "containers": [{ "name": "a", "tty": "yes" }] }),
                "containers[0].tty: invalid type: string \"yes\"",
            ),
        ] {
            let error = merge_json(&overrides).unwrap_err().to_string();
            assert!(error.starts_with(&format!("spec.podOverrides.spec.{want}")), "{error}");
        }
    }
}
