//! Finds out whether a change of a file reaches a pod's program, and warns where it doesn't. Performs no I/O.
//!
//! Despite a takeover, a pod may read a ConfigMap in ways that the follower can't update. For example, a mount with
//! `subPath` and an environment variable change only with a restart.
//!
//! The input is a pod that already has its follower, so that `inject` and the status give the same warnings. Each
//! problem is a sentence without a subject, such as "has no readinessProbe". The caller puts the pod or its workload in
//! front.
//!
//! `safeguards` reads what protects a pod from a broken version, and `advice` judges that. `nested_mounts` finds mounts
//! within the files.

mod advice;
mod nested_mounts;
mod safeguards;

use serde_json::Value;

use self::safeguards::Reach;
pub use self::safeguards::Safeguards;
use crate::build::{FILES_VOLUME_PREFIX, files_volume, kubelet_volume, labels, latest_volume};
use crate::k8s::pod_json::{
    ConfigMapVolume, containers, has_sub_path, lasting_containers, list, mounts, program_mounts, sources, text,
};
use crate::resource::{Takeover, Warning, WarningKind};

/// Kustomize adds ten of these characters to the name of a ConfigMap that it generates.
const KUSTOMIZE_HASH: &str = "bcdfghkmt2456789";

/// How one pod uses one item of `files`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeUse {
    /// Whether no program sees the follower's files.
    pub is_unmounted: bool,
    /// Whether a program mounts the ConfigMap with `subPath`, and so keeps the version of the pod's start.
    pub has_sub_path: bool,
    /// Whether only init containers that run to completion see the follower's files.
    pub is_read_only_at_start: bool,
    /// Whether a container reads the ConfigMap in environment variables.
    pub(crate) has_variables: bool,
    /// Why the program never gets a version that the operator can track, not even by a restart.
    pub obstacle: Option<String>,
    /// Why a change may not reach the program, or may harm it.
    pub warnings: Vec<Warning>,
}

impl VolumeUse {
    /// Examines `pod`. `index` is the position that the item had in `files` when this pod got its follower.
    pub fn of(pod: &Value, index: usize, takeover: Option<&Takeover>, safeguards: Safeguards) -> Self {
        let sees_files = |container: &Value| program_mounts(container, &files_volume(index)).next().is_some();
        let is_unmounted = !containers(pod).any(sees_files);
        let is_read_only_at_start = !is_unmounted && !lasting_containers(pod).any(sees_files);
        let mut usage = Self { is_unmounted, is_read_only_at_start, ..Self::default() };
        if let Some(takeover) = takeover {
            usage.check_kubelet_mounts(pod, index, takeover);
            usage.check_restarts(pod, index, takeover, safeguards);
        } else if is_unmounted {
            usage.obstacle = Some("has no folder for it: set mountPath in files".to_owned());
        }
        usage.warnings.extend(nested_mounts::warnings(pod, index));
        usage.warnings.extend(safeguards::warnings(pod, index, takeover, safeguards, usage.reach()));
        usage
    }

    fn reach(&self) -> Reach {
        if self.is_unmounted || self.is_read_only_at_start {
            Reach::Nothing
        } else if self.has_sub_path || self.has_variables {
            Reach::Part
        } else {
            Reach::All
        }
    }

    /// Warns of the mounts of the ConfigMap that the follower has not taken over.
    fn check_kubelet_mounts(&mut self, pod: &Value, index: usize, takeover: &Takeover) {
        let name = takeover.config_map.as_str();
        let volumes = list(&pod["spec"]["volumes"]);
        let start_config_map = config_map_of(pod, &kubelet_volume(index));
        let latest_config_map = config_map_of(pod, &latest_volume(index));
        // A volume may name the user's ConfigMap or the operator's stable copy, by today's spec or by the pod's older one.
        let aliases = [Some(name), Some(takeover.original.as_str()), start_config_map, latest_config_map];
        for volume in volumes {
            let is_injected = text(&volume["name"]).starts_with(FILES_VOLUME_PREFIX);
            let has_config_map = config_maps(volume).any(|config_map| aliases.contains(&Some(config_map)));
            if is_injected || !has_config_map {
                continue;
            }
            for mount in mounts(pod).filter(|mount| mount["name"] == volume["name"]) {
                let path = text(&mount["mountPath"]);
                if has_sub_path(mount) && start_config_map.is_some() {
                    self.has_sub_path = true;
                    self.warnings.push(missed_changes(
                        format!("mounts {path} with subPath, so each change needs a restart"),
                        "mount the folder",
                    ));
                } else {
                    let advice = takeover_advice(pod, volume, takeover, start_config_map);
                    let problem = format!("gets {path} from the kubelet, late and untracked");
                    self.warnings.push(missed_changes(problem, advice));
                }
            }
        }
        self.warnings.extend(kustomize_warning(volumes, name));
        // If no known version reaches the program, then the last warning is the reason, and becomes the obstacle.
        if self.is_unmounted && !self.has_sub_path {
            let missing = format!("does not mount ConfigMap {name}: give it that volume, or set mountPath in files");
            self.obstacle = Some(self.warnings.pop().map_or(missing, |warning| warning.to_string()));
        }
    }

    /// Warns of the other reasons why the pod needs a restart.
    fn check_restarts(&mut self, pod: &Value, index: usize, takeover: &Takeover, safeguards: Safeguards) {
        let name = &takeover.config_map;
        self.warnings.extend(outdated_volumes(pod, index, takeover, safeguards));
        if self.is_read_only_at_start {
            let problem = format!(
                "mounts the folder of ConfigMap {name} only in init containers, so each change needs a restart"
            );
            self.warnings.push(Warning::without_remedy(WarningKind::MissedChanges, problem));
        }
        let variables_warning = variables_warning(pod, name);
        self.has_variables = variables_warning.is_some();
        self.warnings.extend(variables_warning);
    }
}

fn missed_changes(problem: impl Into<String>, remedy: &str) -> Warning {
    Warning::new(WarningKind::MissedChanges, problem, remedy)
}

/// Returns a warning if this pod's follower mounts other ConfigMaps than the follower of a new pod would.
fn outdated_volumes(pod: &Value, index: usize, takeover: &Takeover, safeguards: Safeguards) -> Option<Warning> {
    let start_config_map = config_map_of(pod, &kubelet_volume(index))?;
    let has_latest = config_map_of(pod, &latest_volume(index)).is_some();
    let problem = if start_config_map != takeover.original && !safeguards.lacks_stable_copy(takeover) {
        "started before rollout or the ConfigMap's name was changed, or before the stable copy existed, and gets no changes in an outage"
    } else if has_latest != takeover.template_list.is_some() {
        "started before rollout.newTemplates was changed, and needs a restart to follow it"
    } else {
        return None;
    };
    Some(missed_changes(problem, "restart it. If its manifest came from inject, run that again first"))
}

/// The ConfigMap of the volume with this name.
fn config_map_of<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    let volume = list(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == name)?;
    volume["configMap"]["name"].as_str()
}

/// The warning for a pod whose containers see each other's processes, although its manifest forbids that.
pub fn overridden_isolation(pod: &Value) -> Option<Warning> {
    pod["metadata"]["annotations"].get(labels::PROCESS_SHARING)?;
    let problem = "has shareProcessNamespace set to false, which signal in files overrides";
    Some(Warning::new(WarningKind::PodConflict, problem, "set it to true, or use notify"))
}

/// The names of the ConfigMaps in a volume.
fn config_maps(volume: &Value) -> impl Iterator<Item = &str> {
    sources(volume).filter_map(|source| source["configMap"]["name"].as_str())
}

/// Tells the user how to get `volume` taken over. `start_config_map` is the ConfigMap that the follower mounts, if any.
fn takeover_advice(pod: &Value, volume: &Value, takeover: &Takeover, start_config_map: Option<&str>) -> &'static str {
    match ConfigMapVolume::of(volume) {
        None => "give the ConfigMap a volume without other sources",
        Some(volume) if !volume.stays_readable(pod) => "set securityContext.fsGroup, or a mode such as 0644 or 0755",
        Some(_) if start_config_map.is_some() => "use one volume for all mounts of the ConfigMap",
        Some(_) if takeover.mount_path.is_some() => "remove mountPath from the entry in files",
        Some(_) => "restart the pod",
    }
}

/// Returns a warning if a volume has the ConfigMap `name` with a suffix of kustomize, as in `app-5f8k2m9b7c`.
fn kustomize_warning(volumes: &[Value], name: &str) -> Option<Warning> {
    let base = without_hash(name).unwrap_or(name);
    let hashed = volumes.iter().flat_map(config_maps).find(|mounted| without_hash(mounted) == Some(base))?;
    Some(missed_changes(
        format!("mounts ConfigMap {hashed}, which kustomize renames at each change"),
        "set generatorOptions.disableNameSuffixHash",
    ))
}

fn without_hash(name: &str) -> Option<&str> {
    let (base, hash) = name.rsplit_once('-')?;
    (hash.len() == 10 && hash.chars().all(|c| KUSTOMIZE_HASH.contains(c))).then_some(base)
}

/// Returns a warning if a container reads the ConfigMap `name` in environment variables.
fn variables_warning(pod: &Value, name: &str) -> Option<Warning> {
    let reads = |container: &Value| {
        list(&container["envFrom"]).iter().any(|source| source["configMapRef"]["name"] == name)
            || list(&container["env"]).iter().any(|variable| variable["valueFrom"]["configMapKeyRef"]["name"] == name)
    };
    let problem = format!("also reads ConfigMap {name} in variables, which change only with a restart");
    containers(pod).any(reads).then(|| Warning::without_remedy(WarningKind::MissedChanges, problem))
}

#[cfg(test)]
mod tests;
