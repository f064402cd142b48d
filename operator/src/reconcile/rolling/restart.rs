//! Replaces the pods of a mesh one at a time, each when the gate allows it.
//!
//! A StatefulSet with `Parallel` doesn't do that by itself. Kubernetes 1.37 replaces all unready pods at once, although
//! an overloaded daemon is unready and still holds messages. In earlier versions, unready pods can block the update that
//! would mend them. So a new pod template is written with a `partition` that covers no pod. The operator lowers it pod
//! by pod, and deletes the pod whose turn it is.
//!
//! Otherwise the partition is 0, so that `kubectl rollout restart` and `status` work as usual, also without an operator.
//! Kubernetes then waits for the readiness of each new pod, which includes its sessions. The operator raises the partition
//! only for what that does not cover, since `kubectl rollout status` takes a partition that is reached for the end.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

use self::order::Restart;
use super::gate::Notes;
use super::keepers::Capacity;
use super::survey;
use crate::api::OverlayNode;
use crate::build::{Objects, labels, names};
use crate::reconcile::dereference::{PodCounts, Reader};
use crate::reconcile::diff::digest;
use crate::reconcile::foreign_fields;
use crate::reconcile::kind::ObjectKind;
use crate::reconcile::problem::Problem;
use crate::reconcile::values::Answers;

mod order;

/// The annotation of a StatefulSet with the digest of the pod template that the operator wrote.
const TEMPLATE_DIGEST: &str = "overlay.rustyonions.io/template";
/// The annotation of a StatefulSet during a restart that somebody else has begun.
const FOREIGN_RESTART: &str = "overlay.rustyonions.io/foreign-restart";
/// The label in which Kubernetes notes the template of a pod.
const REVISION: &str = "controller-revision-hash";
/// How often a restart, or a single daemon, is looked at if its StatefulSet doesn't change.
const INTERVAL: Duration = Duration::from_secs(10);

/// What is left to do after the StatefulSet is applied.
#[derive(Default)]
pub(in crate::reconcile) struct Step {
    /// Outdated pods whose turn it is.
    pub delete: Vec<Pod>,
    pub notes: Notes,
}

/// Sets the partition of the StatefulSet, and whether the disruption budget allows an eviction. `renewal` is a CA, and the
/// time before which pods have a certificate of an older one.
///
/// # Errors
/// A request fails.
pub(in crate::reconcile) async fn pace(
    reader: &Reader,
    node: &OverlayNode,
    cached: Option<&StatefulSet>,
    renewal: Option<(&str, Timestamp)>,
    values: &Answers,
    Objects { stateful_set: desired, disruption_budget, .. }: &mut Objects,
) -> Result<Step, Problem> {
    let template = serde_json::to_value(desired.spec.as_ref().map(|spec| &spec.template));
    let template = digest(&template.map_err(|error| Problem::invalid_spec(&error))?);
    let is_changed = |set: &StatefulSet| set.annotations().get(TEMPLATE_DIGEST) != Some(&template) || is_edited(set);
    let namespace = names::namespace(node);
    let name = names::name(node);
    let budget = reader.caches.object(ObjectKind::PodDisruptionBudget, namespace, name);
    let mut holds_evictions = budget.is_some_and(|budget| budget["spec"]["maxUnavailable"] == 0);

    let mut partition = 0;
    let mut step = Step::default();
    let capacity = &Capacity::of(node);
    let needs_gate = |set| is_changed(set) || is_unsettled(set) || may_lose_values(set, desired, values, capacity);
    // The cache may lack the last step.
    if cached.is_some_and(|set| needs_gate(set) || renewal.is_some() || holds_evictions)
        && let Some(set) =
            reader.get(namespace, name).await.map_err(|e| Problem::request_failed("StatefulSet", name, &e))?
    {
        let count = replicas(&set).min(replicas(desired));
        let mut is_foreign = !is_changed(&set) && set.annotations().contains_key(FOREIGN_RESTART);
        partition = if is_changed(&set) { count } else { partition_of(&set).min(count) };
        step.notes.next = Some(INTERVAL);
        if let Some(revision) = latest_revision(&set).filter(|_| !is_changed(&set)) {
            let members = survey::members(reader, namespace, name, count).await?;
            let is_old = |pod: &Pod| pod.creation_timestamp().zip(renewal).is_some_and(|(at, (_, time))| at.0 < time);
            let is_updated = |pod: &Pod| pod.labels().get(REVISION).is_some_and(|it| it == revision) && !is_old(pod);
            let ordinals = members.iter().enumerate().take(count);
            let updated = ordinals.map(|(n, member)| member.pod.as_ref().map_or(n >= partition, is_updated)).collect();
            let fanout = node.spec.gossip.fanout;
            let regardless = node.spec.stop_regardless;
            let held_evictions = holds_evictions;
            let has_storage = node.spec.storage.is_some();
            let turn = Restart {
                members: &members,
                updated,
                partition,
                is_foreign,
                held_evictions,
                has_storage,
                fanout,
                capacity,
                regardless,
            }
            .turn();
            // Only within the partition that Kubernetes knows, or the pod would come back as it was.
            let due = turn.due.iter().filter(|n| **n >= partition);
            step.delete = due.filter_map(|n| members.get(*n)?.pod.clone()).collect();
            (partition, is_foreign, holds_evictions) = (turn.partition, turn.is_foreign, turn.holds_evictions);
            let looks_again = !turn.is_done || holds_evictions || is_single(&set);
            step.notes = Notes { next: turn.notes.next.or(looks_again.then_some(INTERVAL)), ..turn.notes };
            if let Some((ca, _)) = renewal.filter(|_| turn.is_done && members.iter().all(|it| it.pod.is_some())) {
                desired.annotations_mut().insert(labels::CERTIFIED_BY.to_owned(), ca.to_owned());
            }
        }
        desired.annotations_mut().extend(is_foreign.then(|| (FOREIGN_RESTART.to_owned(), "true".to_owned())));
    }
    desired.annotations_mut().insert(TEMPLATE_DIGEST.to_owned(), template);
    if let Some(strategy) = desired.spec.as_mut().and_then(|spec| spec.update_strategy.as_mut()) {
        let partition = i32::try_from(partition).ok();
        strategy.rolling_update = Some(RollingUpdateStatefulSetStrategy { partition, max_unavailable: None });
    }
    if let Some(budget) = disruption_budget.spec.as_mut() {
        if holds_evictions {
            budget.max_unavailable = Some(IntOrString::Int(0));
        }
        // A daemon that is not ready may have only copies too. Overload makes all of them unready at once, so values
        // need this beforehand.
        let may_have_values = values.has_values_without_source() || values.has_silent_daemon;
        if holds_evictions || may_have_values && !node.spec.stop_regardless {
            budget.unhealthy_pod_eviction_policy = Some("IfHealthyBudget".to_owned());
        }
    }
    Ok(step)
}

pub(super) fn replicas(set: &StatefulSet) -> usize {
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

/// Whether the mesh is one daemon that runs. Any object that it accepts is an only copy.
fn is_single(set: &StatefulSet) -> bool {
    replicas(set) == 1 && PodCounts::of(set).ready == 1
}

/// Whether pods are being replaced, or a daemon may have only copies: it is alone, or another one is missing.
fn is_unsettled(set: &StatefulSet) -> bool {
    let pods = PodCounts::of(set);
    let lacks_some = usize::try_from(pods.ready).is_ok_and(|ready| (1..replicas(set)).contains(&ready));
    partition_of(set) > 0
        || pods.updated < pods.existing
        || lacks_some
        || is_single(set)
        || set.annotations().contains_key(FOREIGN_RESTART)
}

/// Whether the mesh has values without a source, and it is not plain that any one daemon can be replaced.
fn may_lose_values(set: &StatefulSet, desired: &StatefulSet, values: &Answers, capacity: &Capacity) -> bool {
    let is_redundant = replicas(desired) > 1 && PodCounts::of(set).ready > 1;
    let are_all_well =
        values.reports.iter().all(|report| report.is_complete() && capacity.check_room(report).is_none());
    values.has_values_without_source() && !(is_redundant && are_all_well)
}

/// The revision of the pod template, once Kubernetes has seen the latest spec.
fn latest_revision(set: &StatefulSet) -> Option<&str> {
    let status = set.status.as_ref().filter(|status| status.observed_generation >= set.metadata.generation)?;
    status.update_revision.as_deref()
}
