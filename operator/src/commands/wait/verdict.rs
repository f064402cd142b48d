//! Judges by the status of OverlayNodes whether all pods have applied one version of a ConfigMap. Performs no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::identity::TopicFilter;

use crate::api::{
    ConfigMapState, ConfigMapStatus, FileEntry, FileState, FileStatus, OverlayNode, OverlayNodeStatus, RolloutState,
    RolloutStatus, ways_on,
};
use crate::build::{self, InvalidFile, names};

/// What the command waits for.
pub(super) struct Goal<'a> {
    /// The name of the ConfigMap.
    pub(super) name: &'a str,
    pub(super) resource_version: &'a str,
    /// The names of its entries.
    pub(super) entries: &'a [&'a str],
    /// The least number of pods that must have each key.
    pub(super) pods: u32,
}

/// Whether the goal is reached, in words for the user. The variants are in the order in which they win over each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Refused(String),
    /// A step of a rollout is being observed.
    Observing(String),
    Pending(String),
    Applied(String),
}

impl Verdict {
    /// A status that may be stale decides nothing.
    pub(super) fn in_doubt(self, doubt: &str) -> Self {
        match self {
            Self::Applied(_) => Self::Pending(doubt.to_owned()),
            Self::Refused(said) | Self::Observing(said) | Self::Pending(said) => {
                Self::Pending(format!("{doubt}. The status says: {said}"))
            }
        }
    }
}

impl Goal<'_> {
    /// The verdict on every mesh that has the ConfigMap. None if there is no such mesh.
    pub(super) fn judge(&self, nodes: &[OverlayNode]) -> Option<Verdict> {
        let verdicts = nodes.iter().flat_map(|node| self.judge_mesh(node));
        verdicts.reduce(|first, second| match (first, second) {
            (Verdict::Applied(first), Verdict::Applied(second)) => Verdict::Applied(format!("{first}\n{second}")),
            (first, second) => first.min(second),
        })
    }

    /// The status decides which keys there are, since a paused mesh goes on with the spec that was applied last.
    fn judge_mesh(&self, node: &OverlayNode) -> Vec<Verdict> {
        let mesh = names::name(node);
        let status = node.status.clone().unwrap_or_default();
        let in_force = self.in_force(node);
        let is_in_spec = build::config_maps(node).iter().any(|source| source.name == self.name);
        if !is_in_spec && in_force.is_empty() {
            return Vec::new();
        }
        if status.observed_generation != node.metadata.generation {
            return vec![Verdict::Pending(format!("no operator has seen the latest spec of OverlayNode {mesh}"))];
        }
        let gives_files = status.sidecar.is_some() || build::file_mounts(node).next().is_none();
        let is_applied = status.applied_generation == node.metadata.generation && gives_files;
        if in_force.is_empty() || !is_applied && !node.spec.paused {
            let reason =
                format!("the spec of OverlayNode {mesh} is not in force yet: `kubectl get overlaynode` says why");
            return vec![Verdict::Pending(reason)];
        }
        if let Some(file) = build::invalid_files(node).find(|file| self.fails_for(node, file)) {
            return vec![Verdict::Refused(file.problem())];
        }
        in_force.into_iter().flat_map(|config_map| self.judge_config_map(mesh, &status, config_map)).collect()
    }

    /// The entries of `configMaps` that are in force for the ConfigMap.
    fn in_force<'a>(&self, node: &'a OverlayNode) -> Vec<&'a ConfigMapStatus> {
        let config_maps = node.status.iter().flat_map(|status| &status.config_maps);
        config_maps.filter(|config_map| config_map.name == self.name).collect()
    }

    /// Whether an invalid entry of `files` fails the wait. A paused mesh is judged without its spec.
    fn fails_for(&self, node: &OverlayNode, file: &InvalidFile<'_>) -> bool {
        !node.spec.paused && self.in_force(node).into_iter().any(|config_map| file.concerns(config_map))
    }

    /// A verdict for each followed key of one entry of `configMaps`, or one for the entry as a whole.
    fn judge_config_map(&self, mesh: &str, status: &OverlayNodeStatus, config_map: &ConfigMapStatus) -> Vec<Verdict> {
        let name = self.name;
        if let Some(trial) = config_map.trial() {
            return vec![self.judge_trial(trial, status.files.iter().find(|file| file.key == config_map.target))];
        }
        if !self.is_written(config_map) {
            return vec![Verdict::Pending(config_map.problem())];
        }
        let applications = status.sidecar.iter().flat_map(|sidecar| &sidecar.applications);
        let entries = applications.flat_map(|application| &application.files).flat_map(|files| &files.entries);
        let mut keys = BTreeSet::new();
        for FileEntry { key, optional, .. } in entries.filter(|entry| config_map.target.covers(&entry.key)) {
            if self.has_key(&config_map.target, key) {
                keys.insert(key);
            } else if !optional {
                return vec![Verdict::Refused(format!(
                    "pods need {key} as a file, and ConfigMap {name} has no entry for it"
                ))];
            }
        }
        if keys.is_empty() {
            return vec![Verdict::Applied(format!(
                "OverlayNode {mesh} has ConfigMap {name}, and no pod gets it as files"
            ))];
        }
        let judge_key = |key: &TopicFilter| match status.files.iter().find(|file| file.key == *key) {
            Some(file) => self.judge_file(file),
            None => Verdict::Pending(format!("the operator has not counted the pods with {key} yet")),
        };
        keys.into_iter().map(judge_key).collect()
    }

    fn judge_trial(&self, trial: &RolloutStatus, stable: Option<&FileStatus>) -> Verdict {
        if trial.resource_version.as_deref() != Some(self.resource_version) {
            return Verdict::Pending(format!("the operator has not read this version of ConfigMap {} yet", self.name));
        }
        let mut message = trial.message.clone().unwrap_or_default();
        match trial.state {
            RolloutState::RolledBack => {
                if let Some(FileStatus { applied, pods, .. }) = stable {
                    message += &format!(". {applied} of {pods} pods have the stable {}", trial.short_stable());
                }
                Verdict::Refused(format!("{message}\n{}", ways_on()))
            }
            RolloutState::Observing => Verdict::Observing(message),
            RolloutState::Waiting | RolloutState::Stable => Verdict::Pending(message),
        }
    }

    /// How much longer than a plain change its rollouts may take. A pod may need six minutes to fail.
    pub(super) fn rollout_time(&self, nodes: &[OverlayNode]) -> Duration {
        let config_maps = nodes.iter().flat_map(|node| &node.status).flat_map(|status| &status.config_maps);
        let trials = config_maps.filter(|config_map| config_map.name == self.name).filter_map(ConfigMapStatus::trial);
        let seconds = |trial: &RolloutStatus| {
            120 + trial.settings.policy().steps.len() as u64 * u64::from(trial.observe_seconds.unwrap_or(0))
        };
        Duration::from_secs(trials.map(seconds).max().unwrap_or(0))
    }

    /// Why programs may lack the change although the wait succeeds.
    pub(super) fn warnings(&self, nodes: &[OverlayNode]) -> Vec<String> {
        let mut warnings = Vec::new();
        for node in nodes {
            let in_force = self.in_force(node);
            if !in_force.is_empty() {
                // A mistyped key may be meant for any ConfigMap.
                let others = build::invalid_files(node).filter(|file| !self.fails_for(node, file));
                warnings.extend(others.map(|file| file.warning()));
            }
            for config_map in in_force {
                let files = node.status.iter().flat_map(|status| &status.files);
                for file in files.filter(|file| config_map.target.covers(&file.key)) {
                    warnings.extend_from_slice(&file.warnings);
                }
            }
        }
        warnings
    }

    /// Whether the mesh has this version. Otherwise the counts of pods may be about the previous one.
    fn is_written(&self, config_map: &ConfigMapStatus) -> bool {
        let is_this_version = config_map.resource_version.as_deref() == Some(self.resource_version);
        config_map.state == ConfigMapState::Written && is_this_version
    }

    /// Whether the ConfigMap gives a value to `key`, which `target` covers.
    fn has_key(&self, target: &TopicFilter, key: &TopicFilter) -> bool {
        match target.prefix() {
            Some(prefix) => key.as_str().strip_prefix(prefix).is_some_and(|entry| self.entries.contains(&entry)),
            None => true,
        }
    }

    fn judge_file(&self, file: &FileStatus) -> Verdict {
        match file.state {
            FileState::Refused => Verdict::Refused(file.summary()),
            FileState::Pending => Verdict::Pending(file.summary()),
            FileState::Applied if file.pods.unsigned_abs() < self.pods => {
                Verdict::Pending(format!("{} running pods have {}, and --expect is {}", file.pods, file.key, self.pods))
            }
            FileState::Applied => Verdict::Applied(file.summary()),
        }
    }
}

#[cfg(test)]
mod tests;
