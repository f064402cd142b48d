//! Finds out whether a pod's program sees the files of an entry, and what in the pod a change does not reach. Performs no I/O.
//!
//! It reads a pod that already has its follower, so `inject` and the status say the same. Each text is the rest of a sentence
//! about the pod.

use serde_json::Value;

use crate::api::Takeover;
use crate::build::{files_volume, labels, names, original_volume};
use crate::pod_json::{ConfigMapVolume, containers, has_sub_path, list, mounts, text};

/// Kustomize adds ten of these characters to the name of a ConfigMap that it generates.
const KUSTOMIZE_HASH: &str = "bcdfghkmt2456789";

/// How one pod uses one entry of `files`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeUse {
    /// Whether no program sees the follower's files.
    pub(crate) is_unmounted: bool,
    /// Whether a program keeps files of the pod's start, by a mount with `subPath`.
    pub(crate) has_sub_path: bool,
    /// Why neither the follower nor a restart gives it a content that we know.
    pub(crate) obstacle: Option<String>,
    pub(crate) warnings: Vec<String>,
}

impl VolumeUse {
    /// `index` is that of the entry in this pod.
    pub(crate) fn of(pod: &Value, index: usize, takeover: Option<&Takeover>) -> Self {
        let programs = containers(pod).filter(|container| container["name"] != names::FILES_CONTAINER);
        let mut programs_mounts = programs.flat_map(|container| list(&container["volumeMounts"]));
        let is_unmounted = !programs_mounts.any(|mount| mount["name"] == files_volume(index));
        let Some(takeover) = takeover else {
            let obstacle = is_unmounted.then(|| "has no folder for it: set mountPath in files".to_owned());
            return Self { is_unmounted, obstacle, ..Self::default() };
        };
        let name = &takeover.config_map;
        let volumes = list(&pod["spec"]["volumes"]);
        let original = volumes.iter().find(|volume| volume["name"] == original_volume(index));
        let original = original.map(|volume| text(&volume["configMap"]["name"]));

        let mut found = Self { is_unmounted, ..Self::default() };
        let has_config_map = |volume: &&Value| {
            config_maps(volume).any(|own| own == name || own == takeover.original || Some(own) == original)
        };
        for volume in volumes.iter().filter(has_config_map).filter(|volume| volume["name"] != original_volume(index)) {
            for mount in mounts(pod).filter(|mount| mount["name"] == volume["name"]) {
                let path = text(&mount["mountPath"]);
                if has_sub_path(mount) && original.is_some() {
                    found.has_sub_path = true;
                    found
                        .warnings
                        .push(format!("mounts {path} with subPath, so each change needs a restart: mount the folder"));
                } else {
                    let advice = advice(pod, volume, takeover, original);
                    found.warnings.push(format!("gets {path} from the kubelet, late and untracked: {advice}"));
                }
            }
        }
        found.warnings.extend(hashed_name(volumes, name));
        if is_unmounted && !found.has_sub_path {
            let missing = format!("does not mount ConfigMap {name}: give it that volume, or set mountPath in files");
            found.obstacle = Some(found.warnings.pop().unwrap_or(missing));
        }
        if original.is_some_and(|original| original != takeover.original) {
            let warning = "started before rollout or the ConfigMap's name was changed, and gets no changes in an outage: restart it";
            found.warnings.push(warning.to_owned());
        }
        found.warnings.extend(variables(pod, name));
        found.warnings.extend(checksum(pod));
        found
    }
}

/// The warning for a pod that takes part in a rollout.
pub(crate) fn missing_probe(pod: &Value) -> Option<String> {
    let has_none = containers(pod).all(|container| container["readinessProbe"].is_null());
    has_none.then(|| "has no readinessProbe, so a rollout notices only refusals and crashes: add one".to_owned())
}

/// The warning for a pod whose containers see each other's processes, although its manifest forbids that.
pub(crate) fn overridden_isolation(pod: &Value) -> Option<String> {
    let warning =
        "has shareProcessNamespace set to false, which signal in files overrides: set it to true, or use notify";
    pod["metadata"]["annotations"].get(labels::PROCESS_SHARING).map(|_| warning.to_owned())
}

/// The names of the ConfigMaps in a volume.
fn config_maps(volume: &Value) -> impl Iterator<Item = &str> {
    let sources = list(&volume["projected"]["sources"]).iter().chain([volume]);
    sources.filter_map(|source| source["configMap"]["name"].as_str())
}

/// What it takes to have this volume taken over.
fn advice(pod: &Value, volume: &Value, takeover: &Takeover, original: Option<&str>) -> &'static str {
    match ConfigMapVolume::of(volume) {
        None => "give the ConfigMap a volume without other sources",
        Some(volume) if !volume.stays_readable(pod) => "set securityContext.fsGroup, or a mode such as 0644 or 0755",
        Some(_) if original.is_some() => "use one volume for all mounts of the ConfigMap",
        Some(_) if takeover.mount_path.is_some() => "remove mountPath from the entry in files",
        Some(_) => "restart the pod",
    }
}

fn hashed_name(volumes: &[Value], name: &str) -> Option<String> {
    let base = without_hash(name).unwrap_or(name);
    let hashed = volumes.iter().flat_map(config_maps).find(|own| without_hash(own) == Some(base))?;
    Some(format!(
        "mounts ConfigMap {hashed}, which kustomize renames at each change: set generatorOptions.disableNameSuffixHash"
    ))
}

fn without_hash(name: &str) -> Option<&str> {
    let (base, hash) = name.rsplit_once('-')?;
    (hash.len() == 10 && hash.chars().all(|c| KUSTOMIZE_HASH.contains(c))).then_some(base)
}

fn variables(pod: &Value, name: &str) -> Option<String> {
    let reads = |container: &Value| {
        list(&container["envFrom"]).iter().any(|source| source["configMapRef"]["name"] == name)
            || list(&container["env"]).iter().any(|variable| variable["valueFrom"]["configMapKeyRef"]["name"] == name)
    };
    let warning = format!("also reads ConfigMap {name} in variables, which change only with a restart");
    containers(pod).any(reads).then_some(warning)
}

fn checksum(pod: &Value) -> Option<String> {
    let mut annotations = pod["metadata"]["annotations"].as_object()?.iter();
    let is_hash = |value: &str| value.len() >= 8 && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (name, _) = annotations
        .find(|(name, value)| name.contains("checksum") && !name.contains("secret") && is_hash(text(value)))?;
    Some(format!(
        "has the annotation {name}. If that covers the ConfigMap, each change restarts all pods: turn it off, or override it with a constant"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_of_version_0_4_sees_its_files() {
        let node: Value = serde_json::from_str(include_str!("../../tests/releases/e0edebb/overlaynode.json")).unwrap();
        let files = &node["status"]["sidecar"]["applications"][0]["files"];
        let mut pod = json!({ "spec": { "initContainers": [files["container"]], "volumes": files["volumes"] } });
        assert!(VolumeUse::of(&pod, 0, None).is_unmounted);
        pod["spec"]["containers"] = json!([{ "name": "app", "volumeMounts": files["volumeMounts"] }]);
        assert_eq!(VolumeUse::of(&pod, 0, None), VolumeUse::default());
    }
}
