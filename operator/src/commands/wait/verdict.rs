//! Decides by the status of OverlayNodes whether all pods have applied one version of a ConfigMap. Performs no I/O.
//!
//! Just after `kubectl apply`, the status still says that all pods have applied the *previous* version. So the counts
//! of pods matter only after two other checks:
//!
//! 1. The operator has applied the latest spec, so that the status lists the right ConfigMaps and files.
//! 2. The operator has written this `resourceVersion` of the ConfigMap into the mesh, and any rollout has ended.
//!
//! A ConfigMap may be written to several keys and meshes. Each gets a [`Verdict`], and the worst verdict counts.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::build::{self, InvalidFile, names};
use overlay_api::resource::{
    ConfigMapState, ConfigMapStatus, FileEntry, FileState, FileStatus, OverlayNode, OverlayNodeStatus, RolloutState,
    RolloutStatus, ways_on,
};
use overlay_protocol::identity::TopicFilter;

/// A canary may need six minutes to fail, which is more than the default timeout. This margin covers the difference.
const ROLLOUT_MARGIN_SECONDS: u64 = 120;

/// The version of a ConfigMap that the command waits for.
pub(super) struct Goal<'a> {
    /// The name of the ConfigMap.
    pub(super) name: &'a str,
    pub(super) resource_version: &'a str,
    /// The names of the files in the ConfigMap.
    pub(super) entries: &'a [&'a str],
    /// The least number of pods that must have each key.
    pub(super) pods: u32,
}

/// Whether the goal is reached, with a message for the user. The variants are ordered from worst to best.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// A pod has refused the version, its rollout was rolled back, or it can't be delivered as configured.
    Refused(String),
    /// A rollout is observing its canaries.
    Observing(String),
    Pending(String),
    Applied(String),
}

impl Verdict {
    /// Turns any verdict into `Pending`, because the status may be stale. `doubt` says why.
    pub(super) fn in_doubt(self, doubt: &str) -> Self {
        match self {
            Self::Applied(_) => Self::Pending(doubt.to_owned()),
            Self::Refused(summary) | Self::Observing(summary) | Self::Pending(summary) => {
                Self::Pending(format!("{doubt}. The status says: {summary}"))
            }
        }
    }
}

impl Goal<'_> {
    /// The combined verdict of all meshes that have the ConfigMap. None if there is no such mesh.
    pub(super) fn judge(&self, nodes: &[OverlayNode]) -> Option<Verdict> {
        let verdicts = nodes.iter().flat_map(|node| self.judge_mesh(node));
        verdicts.reduce(|first, second| match (first, second) {
            (Verdict::Applied(first), Verdict::Applied(second)) => Verdict::Applied(format!("{first}\n{second}")),
            (first, second) => first.min(second),
        })
    }

    /// The verdicts for one mesh. The keys come from the status, since a paused mesh keeps the spec that was applied
    /// last.
    fn judge_mesh(&self, node: &OverlayNode) -> Vec<Verdict> {
        let mesh = names::name(node);
        let status = node.status.clone().unwrap_or_default();
        let statuses = self.statuses_in(node);
        let is_in_spec = build::config_maps(node).iter().any(|source| source.name == self.name);
        if !is_in_spec && statuses.is_empty() {
            return Vec::new();
        }
        if !node.is_spec_observed() {
            return vec![Verdict::Pending(format!("no operator has seen the latest spec of OverlayNode {mesh}"))];
        }
        // The applications' files are listed in `status.sidecar`, which appears only when the first daemon is ready.
        let are_files_listed = status.sidecar.is_some() || build::file_mounts(node).next().is_none();
        let is_applied = node.is_spec_applied() && are_files_listed;
        if statuses.is_empty() || (!is_applied && !node.spec.paused) {
            let reason =
                format!("the spec of OverlayNode {mesh} is not in force yet: `kubectl get overlaynode` says why");
            return vec![Verdict::Pending(reason)];
        }
        if let Some(file) = build::invalid_files(node).find(|file| self.fails_wait(node, file)) {
            return vec![Verdict::Refused(file.problem())];
        }
        statuses.into_iter().flat_map(|config_map| self.judge_config_map(mesh, &status, config_map)).collect()
    }

    /// The items of `status.configMaps` for the ConfigMap: one for each key or prefix that it is written to.
    fn statuses_in<'a>(&self, node: &'a OverlayNode) -> Vec<&'a ConfigMapStatus> {
        let config_maps = node.status.iter().flat_map(|status| &status.config_maps);
        config_maps.filter(|config_map| config_map.name == self.name).collect()
    }

    /// Whether an invalid item of `files` fails the wait. It never does in a paused mesh, which ignores its spec.
    fn fails_wait(&self, node: &OverlayNode, file: &InvalidFile<'_>) -> bool {
        !node.spec.paused && self.statuses_in(node).into_iter().any(|config_map| file.concerns(config_map))
    }

    /// The verdicts for one item of `configMaps`: one for each key that pods get as files, or one for the whole item.
    fn judge_config_map(&self, mesh: &str, status: &OverlayNodeStatus, config_map: &ConfigMapStatus) -> Vec<Verdict> {
        let name = self.name;
        if let Some(rollout) = config_map.trial() {
            return vec![self.judge_rollout(rollout, status.files.iter().find(|file| file.key == config_map.target))];
        }
        if !self.is_written(config_map) {
            return vec![Verdict::Pending(config_map.problem())];
        }
        // The mesh has this version. Find the keys that pods get as files, since only these have counts of pods.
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

    /// The verdict for a rollout that has not succeeded so far. `stable` has the counts of pods, for the message after
    /// a rollback.
    fn judge_rollout(&self, rollout: &RolloutStatus, stable: Option<&FileStatus>) -> Verdict {
        if rollout.resource_version.as_deref() != Some(self.resource_version) {
            return Verdict::Pending(format!("the operator has not read this version of ConfigMap {} yet", self.name));
        }
        let mut message = rollout.message.clone().unwrap_or_default();
        match rollout.state {
            RolloutState::RolledBack => {
                if let Some(FileStatus { applied, pods, .. }) = stable {
                    message += &format!(". {applied} of {pods} pods have the stable {}", rollout.short_stable());
                }
                Verdict::Refused(format!("{message}\n{}", ways_on()))
            }
            RolloutState::Observing => Verdict::Observing(message),
            RolloutState::Waiting | RolloutState::Stable => Verdict::Pending(message),
        }
    }

    /// How much time the ConfigMap's longest rollout adds to the default timeout.
    pub(super) fn rollout_time(&self, nodes: &[OverlayNode]) -> Duration {
        let config_maps = nodes.iter().flat_map(|node| &node.status).flat_map(|status| &status.config_maps);
        let rollouts = config_maps.filter(|config_map| config_map.name == self.name).filter_map(ConfigMapStatus::trial);
        let seconds = |rollout: &RolloutStatus| {
            let steps = rollout.settings.policy().steps.len() as u64;
            ROLLOUT_MARGIN_SECONDS + steps * u64::from(rollout.observe_seconds.unwrap_or(0))
        };
        Duration::from_secs(rollouts.map(seconds).max().unwrap_or(0))
    }

    /// Why programs may lack the change although the wait succeeds.
    pub(super) fn warnings(&self, nodes: &[OverlayNode]) -> Vec<String> {
        let mut warnings = Vec::new();
        for node in nodes {
            let statuses = self.statuses_in(node);
            if !statuses.is_empty() {
                // A mistyped key may be meant for any ConfigMap.
                let others = build::invalid_files(node).filter(|file| !self.fails_wait(node, file));
                warnings.extend(others.map(|file| file.warning().to_string()));
            }
            for config_map in statuses {
                let files = node.status.iter().flat_map(|status| &status.files);
                for file in files.filter(|file| config_map.target.covers(&file.key)) {
                    warnings.extend_from_slice(&file.warnings);
                }
            }
        }
        warnings
    }

    /// The items of `status.files` for the keys to which the ConfigMap gives a value.
    pub(super) fn files_in<'a>(&self, node: &'a OverlayNode) -> Vec<&'a FileStatus> {
        let statuses = self.statuses_in(node);
        let is_own = |key| statuses.iter().any(|status| status.target.covers(key) && self.has_key(&status.target, key));
        node.status.iter().flat_map(|status| &status.files).filter(|file| is_own(&file.key)).collect()
    }

    /// The notes for a successful wait, about programs that may have ignored their files.
    pub(super) fn notes(&self, nodes: &[OverlayNode]) -> Vec<String> {
        let unconfirmed = nodes.iter().flat_map(|node| self.files_in(node)).filter(|file| file.unasked > 0);
        let note = |FileStatus { unasked, pods, key, .. }: &FileStatus| {
            format!("{unasked} of {pods} pods have not confirmed {key}: without notify, they could not have refused it")
        };
        unconfirmed.map(note).collect()
    }

    /// Whether the mesh has this version. Otherwise the counts of pods may be about the previous version.
    fn is_written(&self, config_map: &ConfigMapStatus) -> bool {
        let is_this_version = config_map.resource_version.as_deref() == Some(self.resource_version);
        config_map.state == ConfigMapState::Written && is_this_version
    }

    /// Whether the ConfigMap gives a value to `key`, which `target` covers. With the target `conf/*`, for example, the
    /// key `conf/a` needs a file `a`.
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
