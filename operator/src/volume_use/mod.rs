//! Finds out whether a pod's program sees the files of an entry, and what in the pod a change does not reach. Performs no I/O.
//!
//! It reads a pod that already has its follower, so `inject` and the status say the same. Each text is the rest of a sentence
//! about the pod.

mod nested_mounts;
mod safeguards;

use serde_json::Value;

pub(crate) use self::safeguards::{Safeguards, rollout_warnings};
use self::safeguards::{checksum, is_confirmed};
use crate::api::Takeover;
use crate::build::{FILES_VOLUME_PREFIX, files_volume, labels, latest_volume, original_volume};
use crate::k8s::pod_json::{
    ConfigMapVolume, containers, has_sub_path, lasting_containers, list, mounts, program_mounts, sources, text,
};

/// Kustomize adds ten of these characters to the name of a ConfigMap that it generates.
const KUSTOMIZE_HASH: &str = "bcdfghkmt2456789";

/// How one pod uses one entry of `files`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeUse {
    /// Whether no program sees the follower's files.
    pub(crate) is_unmounted: bool,
    /// Whether a program keeps files of the pod's start, by a mount with `subPath`.
    pub(crate) has_sub_path: bool,
    /// Whether only init containers that run to completion see the follower's files.
    pub(crate) is_read_only_at_start: bool,
    /// Why neither the follower nor a restart gives it a content that we know.
    pub(crate) obstacle: Option<String>,
    pub(crate) warnings: Vec<String>,
}

impl VolumeUse {
    /// `index` is that of the entry in this pod.
    pub(crate) fn of(pod: &Value, index: usize, takeover: Option<&Takeover>, safeguards: Safeguards) -> Self {
        let sees_files = |container: &Value| program_mounts(container, &files_volume(index)).next().is_some();
        let is_unmounted = !containers(pod).any(sees_files);
        let is_read_only_at_start = !is_unmounted && !lasting_containers(pod).any(sees_files);
        let mut found = Self { is_unmounted, is_read_only_at_start, ..Self::default() };
        if let Some(takeover) = takeover {
            found.note_kubelet_mounts(pod, index, takeover);
            found.note_restarts(pod, index, takeover, safeguards);
        } else if is_unmounted {
            found.obstacle = Some("has no folder for it: set mountPath in files".to_owned());
        }
        found.warnings.extend(nested_mounts::warnings(pod, index));
        found
    }

    /// Notes the mounts of the ConfigMap that the follower has not taken over.
    fn note_kubelet_mounts(&mut self, pod: &Value, index: usize, takeover: &Takeover) {
        let name = takeover.config_map.as_str();
        let volumes = list(&pod["spec"]["volumes"]);
        let original = config_map_of(pod, &original_volume(index));
        let names = [Some(name), Some(takeover.original.as_str()), original, config_map_of(pod, &latest_volume(index))];
        let users_volumes = volumes.iter().filter(|volume| !text(&volume["name"]).starts_with(FILES_VOLUME_PREFIX));
        for volume in users_volumes.filter(|volume| config_maps(volume).any(|own| names.contains(&Some(own)))) {
            for mount in mounts(pod).filter(|mount| mount["name"] == volume["name"]) {
                let path = text(&mount["mountPath"]);
                if has_sub_path(mount) && original.is_some() {
                    self.has_sub_path = true;
                    self.warnings
                        .push(format!("mounts {path} with subPath, so each change needs a restart: mount the folder"));
                } else {
                    let advice = advice(pod, volume, takeover, original);
                    self.warnings.push(format!("gets {path} from the kubelet, late and untracked: {advice}"));
                }
            }
        }
        self.warnings.extend(hashed_name(volumes, name));
        if self.is_unmounted && !self.has_sub_path {
            let missing = format!("does not mount ConfigMap {name}: give it that volume, or set mountPath in files");
            self.obstacle = Some(self.warnings.pop().unwrap_or(missing));
        }
    }

    /// Notes what else needs a restart, and what causes one.
    fn note_restarts(&mut self, pod: &Value, index: usize, takeover: &Takeover, safeguards: Safeguards) {
        let name = &takeover.config_map;
        self.warnings.extend(outdated_volumes(pod, index, takeover, safeguards));
        if self.is_read_only_at_start {
            self.warnings.push(format!(
                "mounts the folder of ConfigMap {name} only in init containers, so each change needs a restart"
            ));
        }
        let variables = variables(pod, name);
        let needs_restarts =
            self.is_unmounted || self.has_sub_path || self.is_read_only_at_start || variables.is_some();
        self.warnings.extend(variables);

        // With `newTemplates: Latest`, the restart tries the change as it would without a rollout.
        if takeover.template_list.is_none()
            && let Some(annotation) = checksum(pod)
        {
            let advice = if !needs_restarts && is_confirmed(pod, index, safeguards) {
                "turn it off, as operator/docs/helm-charts.md#the-checksum-annotation describes"
            } else if safeguards.has_rollout {
                "keep it, and set rollout.newTemplates to Latest, or they restart with the previous version"
            } else if needs_restarts {
                "keep it for as long as a change needs a restart"
            } else {
                "keep it, unless the program can refuse a version by notify, or its readinessProbe checks the files"
            };
            self.warnings.push(format!(
                "has the annotation {annotation}. If that covers the ConfigMap, each change restarts all pods: {advice}"
            ));
        }
    }
}

/// The warning for a pod whose follower has other volumes than that of a new pod.
fn outdated_volumes(pod: &Value, index: usize, takeover: &Takeover, safeguards: Safeguards) -> Option<String> {
    let original = config_map_of(pod, &original_volume(index))?;
    let has_latest = config_map_of(pod, &latest_volume(index)).is_some();
    let problem = if original != takeover.original && !safeguards.lacks_stable_copy(takeover) {
        "started before rollout or the ConfigMap's name was changed, or before the stable copy existed, and gets no changes in an outage"
    } else if has_latest != takeover.template_list.is_some() {
        "started before rollout.newTemplates was changed, and needs a restart to follow it"
    } else {
        return None;
    };
    Some(format!("{problem}: restart it. If its manifest came from inject, run that again first"))
}

/// The ConfigMap of the volume with this name.
fn config_map_of<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    let volume = list(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == name)?;
    volume["configMap"]["name"].as_str()
}

/// The warning for a pod whose containers see each other's processes, although its manifest forbids that.
pub(crate) fn overridden_isolation(pod: &Value) -> Option<String> {
    let warning =
        "has shareProcessNamespace set to false, which signal in files overrides: set it to true, or use notify";
    pod["metadata"]["annotations"].get(labels::PROCESS_SHARING).map(|_| warning.to_owned())
}

/// The names of the ConfigMaps in a volume.
fn config_maps(volume: &Value) -> impl Iterator<Item = &str> {
    sources(volume).filter_map(|source| source["configMap"]["name"].as_str())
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

#[cfg(test)]
mod tests;
