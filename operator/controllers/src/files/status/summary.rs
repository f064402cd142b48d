//! Assembles `status.configMaps` and `status.files`. Performs no I/O.
//!
//! Pipelines read both lists together, so both are computed from the same snapshot of [`Observed`].

use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::{
    ConfigMapState, ConfigMapStatus, FileState, FileStatus, Finding, FindingKind, MessageKind, OverlayNodeStatus,
    RolloutState, RolloutStatus,
};
use overlay_client::TopicFilter;

use super::entries;
use super::file::file_status;
use super::key_value::NO_ANSWER;
use super::rollout::with_rollout;
use crate::files::observed::Observed;
use crate::files::plan::{Plan, PlannedConfigMap};

/// The message of a ConfigMap or key while the operator cannot resolve the names of the mesh. `check` of version 0.12
/// looks for these words.
const LOOKUP_FAILED: &str = "the operator's DNS lookup of the mesh's Services fails";

/// The part of an OverlayNode's status that is about ConfigMaps and files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FilesStatus {
    pub config_maps: Vec<ConfigMapStatus>,
    pub files: Vec<FileStatus>,
    /// The item of `status.findings` about entries that programs may misread.
    pub doubtful_entries: Option<Finding>,
}

impl FilesStatus {
    /// Computes the status. `previous` supplies the history that cannot be observed, such as the failures of deleted
    /// pods.
    pub(crate) fn compute(plan: &Plan, observed: &Observed, previous: &Self, now: Timestamp) -> Self {
        let config_maps = plan.config_maps.iter().map(|config_map| {
            let status = config_map_status(config_map, observed);
            let Some(settings) = &config_map.rollout else { return status };
            // With a rollout, the key gets only the stable version. So `status` alone would hide a new version that is
            // being tried or was rolled back.
            with_rollout(
                status,
                settings,
                observed.rollouts.get(&config_map.destination),
                previous.config_map(config_map),
            )
        });
        let files = plan.followed_keys().into_iter().map(|key| {
            let last_change = previous.file(key).and_then(|file| file.last_change.as_ref());
            file_status(plan, key, observed, last_change, now)
        });
        let doubtful_entries = entries::finding(plan, observed, previous.doubtful_entries.as_ref());
        let mut status = Self { config_maps: config_maps.collect(), files: files.collect(), doubtful_entries };
        if observed.has_lookup_failed {
            status.name_failed_lookup(observed);
        }
        status
    }

    /// Gives the failed lookup as the reason of each ConfigMap and key that waits for the mesh.
    fn name_failed_lookup(&mut self, observed: &Observed) {
        for config_map in &mut self.config_maps {
            // The open sessions may still work, and a rollout then waits for another reason.
            let source = observed.sources.get(&config_map.target);
            let is_in_doubt = source.is_none_or(|source| source.doubt.is_some() || source.written.is_none());
            // A rollout observes its canaries only while their reports arrive.
            let is_observing = config_map.trial_state() == Some(RolloutState::Observing);
            if is_in_doubt && config_map.state == ConfigMapState::Pending && !is_observing {
                config_map.message = Some(LOOKUP_FAILED.to_owned());
                config_map.message_kind = Some(MessageKind::LookupFailed);
            }
        }
        for file in &mut self.files {
            let is_in_doubt = observed.keys.get(&file.key).is_none_or(|surveyed| surveyed.doubt.is_some());
            // Without a message, the status names pods that have failed, which is certain despite the doubt.
            if is_in_doubt && file.state == FileState::Pending && file.message.is_some() {
                file.message = Some(LOOKUP_FAILED.to_owned());
                file.message_kind = Some(MessageKind::LookupFailed);
            }
        }
    }

    fn file(&self, key: &TopicFilter) -> Option<&FileStatus> {
        self.files.iter().find(|file| file.key == *key)
    }

    fn config_map(&self, planned: &PlannedConfigMap) -> Option<&ConfigMapStatus> {
        self.config_maps.iter().find(|status| status.name == planned.name && status.target == planned.destination)
    }

    /// The status of a ConfigMap's rollout. Callers learn from it which version was stable before they started.
    pub(crate) fn rollout(&self, planned: &PlannedConfigMap) -> Option<&RolloutStatus> {
        self.config_map(planned)?.rollout.as_ref()
    }

    /// Copies it from a stored status.
    pub(crate) fn of(status: Option<&OverlayNodeStatus>) -> Self {
        let copy = |status: &OverlayNodeStatus| Self {
            config_maps: status.config_maps.clone(),
            files: status.files.clone(),
            doubtful_entries: status.finding(FindingKind::DoubtfulEntries).cloned(),
        };
        status.map(copy).unwrap_or_default()
    }

    /// The status while the operator cannot observe the mesh, for example because no daemon is ready. `reason` becomes
    /// each message, except that of a rollback.
    pub(crate) fn unknown(plan: &Plan, previous: &Self, reason: &str) -> Self {
        // An empty `Observed` has no pods, so the time does not matter.
        let mut status = Self::compute(plan, &Observed::default(), previous, Timestamp::UNIX_EPOCH);
        // Without observations, the only trials are the rollbacks that `compute` has kept from `previous`, so this
        // filter spares their messages.
        for config_map in status.config_maps.iter_mut().filter(|config_map| config_map.trial().is_none()) {
            config_map.message = Some(reason.to_owned());
        }
        for file in &mut status.files {
            file.message = Some(reason.to_owned());
        }
        status
    }

    /// Whether this status has the same version and the same [`Verdict`] for the key of `other`. Callers use this to
    /// notice a new outcome, which deserves an event or an early status update.
    pub(super) fn has_same_verdict(&self, other: &FileStatus) -> bool {
        let Some(own) = self.file(&other.key) else { return false };
        own.content == other.content && Verdict::of(own) == Verdict::of(other)
    }
}

/// The status of a key without its exact counts and messages, which change with each pod.
#[derive(PartialEq, Eq)]
struct Verdict {
    state: FileState,
    /// A key without pods counts as applied too, so `state` alone does not show that the first pod has applied it.
    has_pods: bool,
    /// Unhealthy pods have no `FileState` of their own. They leave the key pending, but are a failure to report.
    is_pending_and_unhealthy: bool,
}

impl Verdict {
    fn of(file: &FileStatus) -> Self {
        Self {
            state: file.state,
            has_pods: file.pods != 0,
            is_pending_and_unhealthy: file.state == FileState::Pending && file.unhealthy > 0,
        }
    }
}

/// The status of the write to the ConfigMap's key or prefix, without regard to a rollout.
fn config_map_status(config_map: &PlannedConfigMap, observed: &Observed) -> ConfigMapStatus {
    let source = observed.sources.get(&config_map.destination).cloned().unwrap_or_default();
    let (state, message) = match (source.failure, source.doubt) {
        (Some(failure), _) => (ConfigMapState::Failed, Some(failure)),
        (None, Some(doubt)) => (ConfigMapState::Pending, Some(doubt)),
        (None, None) if source.written.is_some() => (ConfigMapState::Written, None),
        // No write has succeeded or failed yet, so the message says that no daemon answers.
        (None, None) => (ConfigMapState::Pending, Some(NO_ANSWER.to_owned())),
    };
    ConfigMapStatus {
        name: config_map.name.clone(),
        target: config_map.destination.clone(),
        state,
        // The stamp is the written ConfigMap's `resourceVersion`. With a rollout, it identifies the stable version
        // instead, and `with_rollout` replaces it.
        resource_version: source.written.map(|written| written.stamp),
        message,
        message_kind: None,
        rollout: None,
    }
}

#[cfg(test)]
mod tests;
