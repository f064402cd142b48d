//! Replaces the pods of a mesh one at a time.
//!
//! A StatefulSet with `Parallel` doesn't do that by itself. Kubernetes 1.37 replaces all unready pods at once, although
//! an overloaded daemon is unready and still holds messages. In earlier versions, unready pods can block the update that
//! would mend them. So a new pod template is written with a `partition` that covers no pod. The operator lowers it pod
//! by pod, and deletes the pod whose turn it is.
//!
//! Otherwise the partition is 0, so that `kubectl rollout restart` and `status` work as usual, also without an operator.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::dereference::{PodCounts, Reader};
use super::diff::digest;
use super::problem::Problem;
use crate::build::names;

/// The annotation of a StatefulSet with the digest of the pod template that the operator wrote.
const TEMPLATE_DIGEST: &str = "overlay.rustyonions.io/template";
/// The label in which Kubernetes notes the template of a pod.
const REVISION: &str = "controller-revision-hash";
/// How long a new pod is waited for, before it counts as one that doesn't become ready by itself.
const START_TIME: SignedDuration = SignedDuration::from_secs(60);
/// How often a restart is looked at if its StatefulSet doesn't change.
const INTERVAL: Duration = Duration::from_secs(10);

/// What is left to do after the StatefulSet is applied.
#[derive(Default)]
pub(super) struct Step {
    /// Outdated pods whose turn it is.
    pub delete: Vec<Pod>,
    /// When to look again.
    pub next: Option<Duration>,
}

/// Sets the partition of `desired`.
///
/// # Errors
/// A request fails.
pub(super) async fn pace(
    reader: &Reader,
    cached: Option<&StatefulSet>,
    desired: &mut StatefulSet,
) -> Result<Step, Problem> {
    let template = serde_json::to_value(desired.spec.as_ref().map(|spec| &spec.template));
    let template = digest(&template.map_err(|error| Problem::invalid_spec(&error))?);
    let is_changed = |set: &StatefulSet| set.annotations().get(TEMPLATE_DIGEST) != Some(&template);
    let (namespace, name) = (desired.namespace().unwrap_or_default(), desired.name_any());
    let failed = |error| Problem::request_failed("StatefulSet", &name, &error);

    let (mut partition, mut step) = (0, Step::default());
    // The cache may lack the last step.
    if cached.is_some_and(|set| is_changed(set) || is_restarting(set))
        && let Some(set) = reader.get::<StatefulSet>(&namespace, &name).await.map_err(failed)?
    {
        let count = replicas(&set).min(replicas(desired));
        step.next = Some(INTERVAL);
        partition = if is_changed(&set) { count } else { partition_of(&set).min(count) };
        if let Some(revision) = latest_revision(&set).filter(|_| !is_changed(&set)) {
            let pods = reader.pods(&namespace, &name).await.map_err(failed)?;
            let pod = |ordinal| pods.iter().find(|pod| pod.name_any() == format!("{name}-{ordinal}"));
            let now = Timestamp::now();
            let states: Vec<_> = (0..count).map(|n| PodState::new(pod(n), revision, n >= partition, now)).collect();
            let lowest = lowest_replaceable(&states);
            // Only within the partition that Kubernetes knows, or the pod would come back as it was.
            let due = (lowest.max(partition)..count).filter(|ordinal| !states[*ordinal].is_updated);
            step.delete = due.filter_map(pod).cloned().collect();
            partition = partition.min(lowest);
        }
    }
    desired.annotations_mut().insert(TEMPLATE_DIGEST.to_owned(), template);
    if let Some(strategy) = desired.spec.as_mut().and_then(|spec| spec.update_strategy.as_mut()) {
        let partition = i32::try_from(partition).ok();
        strategy.rolling_update = Some(RollingUpdateStatefulSetStrategy { partition, max_unavailable: None });
    }
    Ok(step)
}

fn replicas(set: &StatefulSet) -> usize {
    set.spec.as_ref().and_then(|spec| spec.replicas?.try_into().ok()).unwrap_or(0)
}

fn partition_of(set: &StatefulSet) -> usize {
    let strategy = set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref()?.rolling_update.as_ref());
    strategy.and_then(|strategy| strategy.partition?.try_into().ok()).unwrap_or(0)
}

fn is_restarting(set: &StatefulSet) -> bool {
    let pods = PodCounts::of(set);
    partition_of(set) > 0 || pods.updated < pods.existing
}

/// The revision of the pod template, once Kubernetes has seen the latest spec.
fn latest_revision(set: &StatefulSet) -> Option<&str> {
    let status = set.status.as_ref().filter(|status| status.observed_generation >= set.metadata.generation)?;
    status.update_revision.as_deref()
}

/// What decides whose turn it is.
#[derive(Clone, Copy, Debug, Default)]
struct PodState {
    /// It has the latest template, or is being replaced by a pod that has.
    is_updated: bool,
    /// Its daemon runs, and may hold messages.
    is_running: bool,
    /// Its daemon is ready, which includes that it has the recent messages of its neighbours.
    is_ready: bool,
    /// It is stopping, or has just been created and isn't ready yet.
    is_changing: bool,
}

impl PodState {
    fn new(pod: Option<&Pod>, revision: &str, is_in_partition: bool, now: Timestamp) -> Self {
        let Some(pod) = pod.filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
            return Self { is_updated: is_in_partition, is_changing: pod.is_some(), ..Self::default() };
        };
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
        let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        let daemon = containers.find(|container| container.name == names::CONTAINER);
        let is_new = pod.creation_timestamp().is_some_and(|at| now.duration_since(at.0) < START_TIME);
        Self {
            is_updated: pod.labels().get(REVISION).is_some_and(|label| label == revision),
            is_running: is_ready || daemon.and_then(|daemon| daemon.state.as_ref()?.running.as_ref()).is_some(),
            is_ready,
            is_changing: is_new && !is_ready,
        }
    }
}

/// The lowest ordinal from which on all outdated pods may be replaced now. Pods take turns from the highest down.
fn lowest_replaceable(pods: &[PodState]) -> usize {
    let may_go = |ordinal: usize, pod: &PodState| {
        // Updated daemons that aren't ready may be waiting for this one, if that isn't ready either.
        let is_done = |above: &PodState| above.is_updated && (above.is_ready || above.is_running && !pod.is_ready);
        let mut others = pods.iter().enumerate().filter(|(other, _)| *other != ordinal);
        others.all(|(other, state)| !state.is_changing && (other < ordinal || is_done(state)))
    };
    let waits = |(ordinal, pod): &(usize, &PodState)| !pod.is_updated && pod.is_running && !may_go(*ordinal, pod);
    pods.iter().enumerate().rfind(waits).map_or(0, |(ordinal, _)| ordinal + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each pod: ready, unready, starting or down. Capitals are updated.
    fn lowest(pods: &str) -> usize {
        let state = |letter: char| PodState {
            is_updated: letter.is_ascii_uppercase(),
            is_running: !"dD".contains(letter),
            is_ready: "rR".contains(letter),
            is_changing: "sS".contains(letter),
        };
        lowest_replaceable(&pods.chars().map(state).collect::<Vec<_>>())
    }

    #[test]
    fn running_daemons_are_replaced_one_at_a_time() {
        for (pods, expected, case) in [
            ("rrr", 2, "the highest begins"),
            ("rrS", 2, "it starts"),
            ("rrR", 1, "it is ready"),
            ("rRR", 0, "the last one"),
            ("uuu", 2, "all are overloaded"),
            ("uuS", 2, "the others became unready meanwhile"),
            ("srr", 3, "another pod has just restarted"),
            ("rrD", 2, "the new template doesn't start"),
            ("uuD", 2, "the same, under load"),
            ("rrU", 2, "the new template doesn't become ready"),
        ] {
            assert_eq!(lowest(pods), expected, "{case}");
        }
    }

    #[test]
    fn broken_pods_do_not_block_what_would_mend_them() {
        for (pods, expected) in
            [("ddd", 0), ("ddU", 0), ("uuU", 1), ("drr", 2), ("drR", 0), ("RRd", 0), ("rrd", 2), ("", 0)]
        {
            assert_eq!(lowest(pods), expected, "{pods}");
        }
    }
}
