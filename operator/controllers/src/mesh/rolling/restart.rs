//! Replaces the pods of a mesh one at a time, each when the [gate](super::gate) finds that it is safe to stop.
//!
//! A StatefulSet with the policy `Parallel` doesn't do that by itself. Kubernetes 1.37 replaces all unready pods at once,
//! although an overloaded daemon is unready and still holds messages. In earlier versions of Kubernetes, unready pods can
//! block the very update that would repair them.
//!
//! The operator therefore paces a restart with the StatefulSet's `partition`, below which Kubernetes updates no pod. In a
//! mesh of three, it writes a new pod template together with partition 3. When the gate allows it, the operator lowers
//! the partition to 2 and deletes the pod with that ordinal. Then it does the same for 1 and 0.
//!
//! Between restarts the partition is normally 0, so that `kubectl rollout restart` works even without an operator. In
//! such a *foreign restart*, Kubernetes waits for each new pod to be ready, which implies that it has its sessions. The
//! operator raises the partition only for risks that readiness doesn't cover, because `kubectl rollout status` reports
//! success as soon as an update reaches the partition.
//!
//! Draining a node stops pods too. So `pace` also tightens the PodDisruptionBudget while an eviction could lose data,
//! even if no restart is under way.
//!
//! A pod is *outdated* if it has an old template, or a certificate that must be renewed.
//!
//! This file reads and writes the Kubernetes objects, and `order` makes the decisions.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use overlay_api::build::{Objects, labels};
use overlay_api::key_secrets::CaRenewal;
use overlay_api::resource::OverlayNode;
use serde_json::json;

use self::order::Restart;
use super::growth;
use super::notes::Notes;
use super::survey;
use super::survey::Member;
use super::value_gate::ValueSettings;
use crate::dereference::{PodCounts, Reader};
use crate::k8s::foreign_fields;
use crate::k8s::kind::ObjectKind;
use crate::mesh::poll::Answers;
use crate::mesh::{stateful_set, template_record};
use crate::problem::Problem;

mod order;

/// The annotation of a StatefulSet during a foreign restart.
const FOREIGN_RESTART: &str = "overlay.rustyonions.io/foreign-restart";
/// How often the operator checks a restart, or a mesh of one daemon, while the StatefulSet doesn't change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// What is left to do after the StatefulSet is applied.
#[derive(Default)]
pub(crate) struct Step {
    /// The outdated pods to delete now.
    pub delete: Vec<Pod>,
    /// The messages for the status and the events, and when to reconcile again.
    pub notes: Notes,
    /// The template is about to change, or an existing pod is outdated. A missing pod alone is no restart.
    is_restarting: bool,
    /// The number of ready daemons, if they were surveyed.
    ready: Option<i32>,
}

impl Step {
    /// Corrects the counts of the StatefulSet. Those don't show a restart for a new CA. They also count its last pod as
    /// ready while that terminates, so the restart would seem to be over, and that daemon to be lost afterwards.
    pub(crate) fn correct(&self, pods: &mut PodCounts) {
        pods.is_at_rest &= !self.is_restarting;
        pods.ready = pods.ready.min(self.ready.unwrap_or(pods.ready));
    }
}

/// Decides the next step of a restart, and writes it into the desired `objects`: the partition of the StatefulSet, and
/// whether the disruption budget allows an eviction.
pub(crate) async fn pace(
    reader: &Reader,
    node: &OverlayNode,
    cached: Option<&StatefulSet>,
    budget: Option<&PodDisruptionBudget>,
    renewal: Option<CaRenewal<'_>>,
    values: &Answers,
    objects: &mut Objects,
) -> Result<Step, Problem> {
    let pacer = Pacer {
        reader,
        node,
        desired_replicas: stateful_set::replicas(&objects.stateful_set),
        template_digest: template_record::digest(&objects.stateful_set).unwrap_or_default().to_owned(),
        renewal,
        values,
        value_settings: ValueSettings::of(node),
        blocked_evictions: budget.is_some_and(is_blocking),
    };
    let plan = pacer.plan(cached).await?;
    pacer.write_stateful_set(&plan, &mut objects.stateful_set);
    pacer.write_budget(&plan, &mut objects.disruption_budget);
    Ok(plan.step)
}

/// The inputs of one call of [`pace`].
struct Pacer<'a> {
    reader: &'a Reader,
    node: &'a OverlayNode,
    desired_replicas: usize,
    /// The digest of the desired pod template.
    template_digest: String,
    /// A rotation of the CA, for which older pods have to be replaced.
    renewal: Option<CaRenewal<'a>>,
    /// What the daemons said about their values in the last poll.
    values: &'a Answers,
    /// The spec's settings for values, with which a replacement would start.
    value_settings: ValueSettings,
    /// The existing disruption budget allows no eviction.
    blocked_evictions: bool,
}

/// What to write into the desired objects. The default is right for a mesh that needs no restart and has nothing at risk.
#[derive(Default)]
struct Plan {
    partition: usize,
    is_foreign: bool,
    /// The disruption budget must allow no eviction, because an eviction could lose objects or values.
    blocks_evictions: bool,
    /// Every ordinal has a pod, and none of these pods is outdated.
    is_complete: bool,
    step: Step,
}

impl Pacer<'_> {
    /// Decides how far the restart may go now. The `cached` StatefulSet only tells whether there may be work. The plan
    /// is made from the live one, because the cache may not show the previous step yet.
    async fn plan(&self, cached: Option<&StatefulSet>) -> Result<Plan, Problem> {
        // Only a survey of the daemons can show that evictions are safe again, so a plan without one keeps the block.
        let idle = Plan { blocks_evictions: self.blocked_evictions, ..Plan::default() };
        if !cached.is_some_and(|set| self.needs_attention(set)) {
            return Ok(idle);
        }
        // A StatefulSet that is gone is created anew, and has no restart to pace.
        let Some(set) = stateful_set::get_live(self.reader, self.node).await? else { return Ok(idle) };

        // Pods that this reconciliation adds or removes need no restart.
        let replicas = stateful_set::replicas(&set).min(self.desired_replicas);
        let notes = Notes { next: Some(POLL_INTERVAL), ..Notes::default() };
        if self.will_change_template(&set) {
            // A restart begins, with a partition that protects every pod.
            return Ok(Plan {
                partition: replicas,
                step: Step { notes, is_restarting: true, ..Step::default() },
                ..idle
            });
        }

        let partition = stateful_set::partition(&set).min(replicas);
        let is_foreign = is_in_foreign_restart(&set);
        let revision = stateful_set::latest_revision(&set);
        let members = survey::members(self.reader, self.node, replicas).await?;
        let mut pods = members.iter().take(replicas).filter_map(|member| member.pod.as_ref());
        // Kubernetes deletes the first pod of a foreign restart before it reports the new revision.
        let may_be_foreign = revision.is_none() && pods.clone().any(|pod| pod.metadata.deletion_timestamp.is_some());
        let ready = members.iter().filter(|member| member.is_ready).count();
        let step = Step {
            delete: Vec::new(),
            notes,
            is_restarting: pods.any(|pod| self.is_outdated(pod, revision)),
            ready: if may_be_foreign { None } else { ready.try_into().ok() },
        };
        // The revision is unknown until the StatefulSet's controller has seen the latest spec. No pod is deleted before.
        if revision.is_none() {
            return Ok(Plan { partition, is_foreign, step, ..idle });
        }

        let is_updated = |(ordinal, member): (usize, &Member)| match &member.pod {
            Some(pod) => !self.is_outdated(pod, revision),
            // The partition decides which template a missing pod comes back with.
            None => ordinal >= partition,
        };
        let restart = Restart {
            members: &members,
            // `members` also has the pods that a scale-down has yet to remove.
            updated: members.iter().enumerate().take(replicas).map(is_updated).collect(),
            partition,
            is_foreign,
            blocked_evictions: self.blocked_evictions,
            has_storage: self.node.spec.storage.is_some(),
            fanout: self.node.spec.gossip.fanout,
            first_newcomer: growth::stored_first_newcomer(&set),
            value_settings: &self.value_settings,
            stop_regardless: self.node.spec.stop_regardless,
        };
        Ok(plan_next_step(&restart, &set, &step))
    }

    /// Whether the mesh has to be surveyed. Most reconciliations can tell from the cache that it doesn't.
    ///
    /// The first three conditions mean that pods may have to be replaced. The others mean that evictions may have to be
    /// blocked, or allowed again.
    fn needs_attention(&self, set: &StatefulSet) -> bool {
        self.will_change_template(set)
            || is_restarting(set)
            || self.renewal.is_some()
            || self.blocked_evictions
            || may_have_only_copies(set)
            || self.runs_without_ready_daemon(set)
            || self.may_lose_values(set)
    }

    /// Whether daemons answer although none is ready, as under overload. They still have their objects.
    fn runs_without_ready_daemon(&self, set: &StatefulSet) -> bool {
        PodCounts::of(set).ready == 0 && !self.values.reports.is_empty()
    }

    /// Whether applying the desired StatefulSet may change the pod template of `set`. That includes the removal of fields
    /// which somebody else has added.
    fn will_change_template(&self, set: &StatefulSet) -> bool {
        if template_record::digest(set) != Some(self.template_digest.as_str()) {
            return true;
        }
        let object = json!({ "metadata": set.metadata });
        foreign_fields::taken_over(ObjectKind::StatefulSet, &object).is_some()
    }

    /// Whether the mesh has values that no program would write again, and the last poll doesn't show that any one
    /// daemon can be replaced.
    fn may_lose_values(&self, set: &StatefulSet) -> bool {
        if !self.values.has_values_without_source() {
            return false;
        }
        let is_redundant = self.desired_replicas > 1 && PodCounts::of(set).ready > 1;
        let reports = &self.values.reports;
        let are_all_complete = reports.iter().all(|report| report.is_complete());
        // A replacement starts with the limits of the current spec, which may be too low for the existing values.
        let do_all_fit = reports.iter().all(|report| self.value_settings.check_room(report).is_none());
        let is_safe = is_redundant && are_all_complete && do_all_fit;
        !is_safe
    }

    /// Whether a pod is known to have an old template, or a certificate that has to be renewed.
    fn is_outdated(&self, pod: &Pod, latest_revision: Option<&str>) -> bool {
        let revision = pod.labels().get(labels::POD_REVISION).map(String::as_str);
        let has_old_template = latest_revision.is_some() && revision != latest_revision;
        // A pod gets its certificate when it starts, so one from before `renew_before` may have that of an older CA.
        let has_old_certificate = match (self.renewal, pod.creation_timestamp()) {
            (Some(renewal), Some(created)) => created.0 < renewal.renew_before,
            _ => false,
        };
        has_old_template || has_old_certificate
    }

    /// Sets the partition, and the annotations that later reconciliations read. Sends no request.
    fn write_stateful_set(&self, plan: &Plan, set: &mut StatefulSet) {
        let annotations = set.annotations_mut();
        // The operator's own restarts begin with a raised partition, so outdated pods at partition 0 show a foreign
        // restart. The annotation remembers that while the operator has raised the partition.
        if plan.is_foreign {
            annotations.insert(FOREIGN_RESTART.to_owned(), "true".to_owned());
        }
        // The rotation of the CA waits for this annotation on each affected mesh before it drops the old CA early.
        if let Some(renewal) = self.renewal
            && plan.is_complete
        {
            annotations.insert(labels::CERTIFIED_BY.to_owned(), renewal.signing_ca.to_owned());
        }
        if let Some(strategy) = set.spec.as_mut().and_then(|spec| spec.update_strategy.as_mut()) {
            let partition = i32::try_from(plan.partition).ok();
            strategy.rolling_update = Some(RollingUpdateStatefulSetStrategy { partition, max_unavailable: None });
        }
    }

    /// Tightens the disruption budget, so that draining a node does not evict a daemon whose data would be lost.
    fn write_budget(&self, plan: &Plan, budget: &mut PodDisruptionBudget) {
        let Some(spec) = &mut budget.spec else { return };
        if plan.blocks_evictions {
            spec.max_unavailable = Some(IntOrString::Int(0));
        }
        // An unready daemon still has its data, so the budget has to protect unready pods too. For values it does that
        // all the time, because overload makes all daemons unready at once, before the operator could react. A daemon
        // that doesn't answer may have values without a source.
        let may_have_values = self.values.has_values_without_source() || self.values.has_silent_daemon;
        let protects_values = may_have_values && !self.node.spec.stop_regardless;
        if plan.blocks_evictions || protects_values {
            spec.unhealthy_pod_eviction_policy = Some("IfHealthyBudget".to_owned());
        }
    }
}

/// Turns the next step of `restart` into a plan, which keeps the findings in `surveyed`.
fn plan_next_step(restart: &Restart<'_>, set: &StatefulSet, surveyed: &Step) -> Plan {
    let next = restart.next_step();

    // A pod below the partition that Kubernetes has now would come back with the old template. It is deleted in a later
    // reconciliation, when the lower partition has been written.
    let deletable = next.replace.iter().filter(|ordinal| **ordinal >= restart.partition);
    let delete = deletable.filter_map(|ordinal| restart.members.get(*ordinal)?.pod.clone()).collect();

    let mut notes = next.notes;
    // A single daemon may accept an object at any time, and no Kubernetes event says that it now needs protection.
    // Nor does an event say that the gate has opened, or that evictions are safe again.
    let keeps_polling = !next.is_done || next.blocks_evictions || is_single_daemon(set);
    if keeps_polling && notes.next.is_none() {
        notes.next = Some(POLL_INTERVAL);
    }
    Plan {
        partition: next.partition,
        is_foreign: next.is_foreign,
        blocks_evictions: next.blocks_evictions,
        is_complete: next.is_done && restart.members.iter().all(|member| member.pod.is_some()),
        step: Step { delete, notes, ..*surveyed },
    }
}

/// Whether `budget` has the block that `write_budget` sets.
fn is_blocking(budget: &PodDisruptionBudget) -> bool {
    budget.spec.as_ref().is_some_and(|spec| spec.max_unavailable == Some(IntOrString::Int(0)))
}

/// Whether a restart is under way, or has left a raised partition or its annotation, which must be reset.
fn is_restarting(set: &StatefulSet) -> bool {
    let pods = PodCounts::of(set);
    stateful_set::partition(set) > 0 || pods.updated < pods.existing || is_in_foreign_restart(set)
}

fn is_in_foreign_restart(set: &StatefulSet) -> bool {
    set.annotations().contains_key(FOREIGN_RESTART)
}

/// Whether a ready daemon may have the only copy of an object, because it is alone or another daemon is missing.
fn may_have_only_copies(set: &StatefulSet) -> bool {
    let ready = usize::try_from(PodCounts::of(set).ready).unwrap_or(0);
    let is_partly_ready = 0 < ready && ready < stateful_set::replicas(set);
    is_partly_ready || is_single_daemon(set)
}

/// Whether the mesh is one ready daemon, which has the only copy of every object that it accepts.
fn is_single_daemon(set: &StatefulSet) -> bool {
    stateful_set::replicas(set) == 1 && PodCounts::of(set).ready == 1
}
