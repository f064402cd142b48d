//! Reduces a pod to the facts that the status and rollouts need. Performs no I/O.
//!
//! The operator keeps these facts for every pod with files, and whole pods would take too much memory.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use overlay_api::build::labels;
use overlay_api::k8s::pods;
use overlay_api::volume_use::{Safeguards, VolumeUse, overridden_isolation};
use overlay_client::TopicFilter;

use super::availability::Availability;
use super::revision::Revision;
use super::vitals::{Vitals, follower_was_oom_killed};
use crate::files::plan::{Plan, PlannedApplication};

/// The pods that are starting, running or have failed, by their names.
pub(crate) type Pods = BTreeMap<String, ListedPod>;

/// The facts that the operator keeps about an application's pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListedPod {
    // Identity.
    pub(crate) uid: String,
    pub(crate) created: Timestamp,
    pub(crate) revision: Revision,
    /// Whether the containers are meant to end, as those of a Job are. Such a pod takes no part in a rollout.
    pub(crate) runs_to_completion: bool,

    // Files.
    /// The annotation that records which sidecar and which items of `files` were injected. Empty if it is missing.
    pub(crate) annotation: String,
    /// How the containers mount the files of each key that was injected.
    pub(crate) uses: BTreeMap<TopicFilter, VolumeUse>,
    /// The ConfigMaps in the pod's volumes that may be the operator's, such as a rollout's copy of the stable version.
    /// They show under which rollout settings the pod was created.
    pub(crate) rollout_volumes: Vec<String>,

    // Health.
    /// Whether the phase is `Running`.
    pub(crate) is_running: bool,
    /// Whether the phase is `Failed`. Only a rollout looks at such a pod.
    pub(crate) has_failed: bool,
    pub(crate) vitals: Vitals,
    pub(crate) availability: Availability,
    /// Whether the kubelet is stopping a container that has failed its liveness probe. At first only an event shows
    /// that, so `of` leaves this false. `rollout/hanging.rs` sets it, just before a step of a rollout passes.
    pub(crate) is_hanging: bool,
    /// Whether the follower's container last ended for lack of memory.
    pub(crate) follower_was_oom_killed: bool,
}

impl ListedPod {
    pub(super) fn of(pod: &Pod, plan: &Plan, application: &PlannedApplication) -> Self {
        let annotation = pod.annotations().get(labels::SIDECAR_STATUS).cloned().unwrap_or_default();
        let restart_policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        Self {
            uid: pod.uid().unwrap_or_default(),
            uses: volume_uses(pod, &annotation, plan, application),
            annotation,
            has_failed: pods::phase(pod) == Some("Failed"),
            is_running: pods::is_running(pod),
            created: pod.creation_timestamp().map(|time| time.0).unwrap_or_default(),
            revision: Revision::of(pod),
            runs_to_completion: restart_policy.is_some_and(|policy| policy != "Always"),
            rollout_volumes: rollout_volumes(pod, plan),
            vitals: Vitals::of(pod),
            availability: Availability::of(pod),
            is_hanging: false,
            follower_was_oom_killed: follower_was_oom_killed(pod),
        }
    }
}

/// The names of the ConfigMaps in the pod's volumes, without those that cannot be the operator's.
fn rollout_volumes(pod: &Pod, plan: &Plan) -> Vec<String> {
    let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
    let names = volumes.filter_map(|volume| Some(&volume.config_map.as_ref()?.name));
    // The names of the operator's ConfigMaps begin with the name of the mesh.
    names.filter(|name| name.starts_with(&plan.node.name)).cloned().collect()
}

/// Finds out how the pod mounts each item of the application's `files`, and collects the warnings about that.
fn volume_uses(
    pod: &Pod,
    annotation: &str,
    plan: &Plan,
    application: &PlannedApplication,
) -> BTreeMap<TopicFilter, VolumeUse> {
    // The checks take JSON, because they also run on manifests.
    let json = serde_json::json!({ "metadata": { "annotations": pod.annotations() }, "spec": pod.spec });
    let mut uses = BTreeMap::new();
    for (index, entry) in application.entries.iter().enumerate() {
        // A pod from an earlier spec may lack the item, or have it at another position.
        let Some(index_in_pod) = entry.index_in(annotation) else { continue };
        let takeover = application.takeovers.iter().find(|takeover| takeover.entry == index);
        let safeguards = Safeguards { has_rollout: plan.has_rollout(&entry.key), can_refuse: entry.notify };
        let mut volume = VolumeUse::of(&json, index_in_pod, takeover, safeguards);
        volume.warnings.extend(overridden_isolation(&json));
        uses.insert(entry.key.clone(), volume);
    }
    uses
}
