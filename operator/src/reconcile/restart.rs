//! Replaces the pods of a mesh one at a time.
//!
//! A StatefulSet with `Parallel` doesn't do that by itself. Kubernetes 1.37 replaces all unready pods at once, although
//! an overloaded daemon is unready and still holds messages. In earlier versions, unready pods can block the update that
//! would mend them. So a new pod template is written with a `partition` that covers no pod. The operator lowers it pod
//! by pod, and deletes the pod whose turn it is.
//!
//! Otherwise the partition is 0, so that `kubectl rollout restart` and `status` work as usual, also without an operator.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::json;

use super::dereference::{PodCounts, Reader};
use super::diff::digest;
use super::foreign_fields;
use super::kind::ObjectKind;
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
    let is_changed = |set: &StatefulSet| set.annotations().get(TEMPLATE_DIGEST) != Some(&template) || is_edited(set);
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
            let pods: BTreeMap<String, Pod> = pods.into_iter().map(|pod| (pod.name_any(), pod)).collect();
            let pod = |ordinal| pods.get(&format!("{name}-{ordinal}"));
            let now = Timestamp::now();
            let states: Vec<_> = (0..count).map(|n| PodState::new(pod(n), revision, n >= partition, now)).collect();
            let due = due(&states);
            // Only within the partition that Kubernetes knows, or the pod would come back as it was.
            step.delete = due.iter().filter(|n| **n >= partition).filter_map(|n| pod(*n)).cloned().collect();
            let is_done = states.iter().all(|state| state.is_updated);
            partition = if is_done { 0 } else { due.into_iter().fold(partition, usize::min) };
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

/// Whether it has fields of others, whose removal may change the pods too.
fn is_edited(set: &StatefulSet) -> bool {
    foreign_fields::taken_over(ObjectKind::StatefulSet, &json!({ "metadata": set.metadata })).is_some()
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

/// The ordinals of the outdated pods to replace now: those that are down, or else the highest one.
fn due(pods: &[PodState]) -> Vec<usize> {
    let outdated = || pods.iter().enumerate().filter(|(_, pod)| !pod.is_updated);
    // The partition then includes the pods above it. Kubernetes spares those only if they are ready.
    let may_go_first = |(ordinal, pod): &(usize, &PodState)| {
        let mut above = outdated().filter(|(other, state)| other > ordinal && state.is_running);
        !pod.is_running && above.all(|(_, above)| above.is_ready && !pod.is_changing)
    };
    let down: Vec<usize> = outdated().filter(may_go_first).map(|(ordinal, _)| ordinal).collect();
    let (Some((ordinal, pod)), true) = (outdated().next_back(), down.is_empty()) else { return down };
    // Updated daemons that aren't ready may be waiting for this one, if that isn't ready either.
    let is_done = |other: &PodState| other.is_ready || other.is_running && !pod.is_ready;
    let mut others = pods.iter().enumerate().filter(|(other, _)| *other != ordinal);
    let is_its_turn = others.all(|(_, other)| !other.is_changing && (!other.is_updated || is_done(other)));
    is_its_turn.then_some(ordinal).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each pod: ready, unready, starting or down. Capitals are updated.
    fn next(pods: &str) -> Vec<usize> {
        let state = |letter: char| PodState {
            is_updated: letter.is_ascii_uppercase(),
            is_running: !"dD".contains(letter),
            is_ready: "rR".contains(letter),
            is_changing: "sS".contains(letter),
        };
        due(&pods.chars().map(state).collect::<Vec<_>>())
    }

    #[test]
    fn running_daemons_are_replaced_one_at_a_time() {
        for (pods, expected, case) in [
            ("rrr", Some(2), "the highest begins"),
            ("rrS", None, "it starts"),
            ("rrR", Some(1), "it is ready"),
            ("uuu", Some(2), "all are overloaded"),
            ("uuS", None, "the others became unready meanwhile"),
            ("srr", None, "another pod has just restarted"),
            ("rrD", None, "the new template doesn't start"),
            ("Drr", None, "the same, in a pod that was down before"),
            ("uuD", None, "the same, under load"),
            ("rrU", None, "the new template doesn't become ready"),
        ] {
            assert_eq!(next(pods), expected.as_slice(), "{case}");
        }
    }

    #[test]
    fn broken_pods_go_first_and_do_not_block_what_would_mend_them() {
        for (pods, expected) in [
            ("ddd", &[0, 1, 2][..]),
            ("ddU", &[0, 1]),
            ("uuU", &[1]),
            ("dr", &[0]),
            ("Rr", &[1]),
            ("duu", &[2]),
            ("", &[]),
        ] {
            assert_eq!(next(pods), expected, "{pods}");
        }
    }
}
