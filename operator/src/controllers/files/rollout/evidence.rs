//! Turns what a link has seen into the facts of a rollout. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_client::{ObjectName, TopicFilter};
use overlay_files::follower_name;
use overlay_files::rollout::{OtherRollout, Phase, Pod, PodReport, Template};
use overlay_files::status::{FollowerState, FollowerStatus};
use overlay_files::target::FollowerId;

use crate::build::names;
use crate::controllers::files::observed::revision::superseded;
use crate::controllers::files::observed::{ListedPod, Observed, Pods};
use crate::controllers::files::plan::{Plan, PlannedApplication, PlannedConfigMap};
use crate::controllers::files::status::pod_state::reports_by_name;

/// The reports about this version of the ConfigMap, or why there are none. Those about an earlier attempt must not count.
pub(crate) fn reports<'a>(
    plan: &Plan,
    key: &TopicFilter,
    resource_version: Option<&str>,
    observed: &'a Observed,
) -> Result<&'a [FollowerStatus], String> {
    if !plan.followed_keys().contains(key) {
        return Ok(&[]);
    }
    let unwritten = || "the mesh does not have the new content yet".to_owned();
    let key = TopicFilter::from(&plan.candidate_key(key).ok_or_else(unwritten)?);
    let (source, surveyed) = observed.sources.get(&key).zip(observed.keys.get(&key)).ok_or_else(unwritten)?;
    if let Some(trouble) = source.failure.as_ref().or(surveyed.doubt.as_ref()) {
        return Err(trouble.clone());
    }
    let is_shown = source.written.as_ref().is_some_and(|written| {
        resource_version == Some(&written.resource_version)
            && !written.is_ahead_of(&key, surveyed)
            && written.contents.get(key.as_str()) == surveyed.content.as_ref()
    });
    if is_shown { Ok(&surveyed.followers) } else { Err(unwritten()) }
}

/// The applications that follow `key`.
pub(crate) fn applications<'a>(plan: &'a Plan, key: &TopicFilter) -> Vec<&'a PlannedApplication> {
    plan.applications.iter().filter(|application| application.entries.iter().any(|entry| entry.key == *key)).collect()
}

/// What the facts about pods are made from.
pub(crate) struct Sources<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) config_map: &'a PlannedConfigMap,
    pub(crate) latest: ObjectName,
    /// The followers' reports, judged against the latest version and against the stable one.
    pub(crate) about_latest: &'a [FollowerStatus],
    pub(crate) about_stable: &'a [FollowerStatus],
    pub(crate) now: Timestamp,
}

impl Sources<'_> {
    /// The pods whose programs would get a change. None until those of all applications are listed.
    pub(crate) fn pods(&self, listed: &BTreeMap<String, Pods>) -> Option<Vec<Pod>> {
        let mut pods = Vec::new();
        for application in applications(self.plan, &self.config_map.target) {
            pods.extend(self.pods_of(application, listed.get(&application.name)?));
        }
        Some(pods)
    }

    fn pods_of(&self, application: &PlannedApplication, listed: &Pods) -> Vec<Pod> {
        let about_latest = reports_by_name(self.about_latest, &application.name);
        let about_stable = reports_by_name(self.about_stable, &application.name);
        let live = listed.values().filter(|pod| !pod.has_failed);
        let superseded = superseded(live.map(|pod| (&pod.revision, pod.created)), |_| false);
        let qualified = |name: &str| names::application(self.plan.namespace(), &application.namespace, name);
        let since = |time| Duration::try_from(self.now.duration_since(time)).unwrap_or_default();
        let template_list = self.plan.template_list(self.config_map);

        let mut pods = Vec::new();
        for (name, pod) in listed.iter().filter(|(_, pod)| !pod.runs_to_completion) {
            let follower = follower_name(name);
            let report = about_latest.get(follower.as_str()).copied();
            // Unlike the verdict on the latest version, this is known before the mesh has that version.
            let last_report = about_stable.get(follower.as_str()).copied();
            let revision = &pod.revision;
            // The bare pods of an application count as one workload.
            let workload =
                qualified(if revision.workload.is_empty() { &application.service_account } else { &revision.workload });
            let facts = Pod {
                name: qualified(name),
                uid: pod.uid.clone(),
                follower: FollowerId::of(&application.name, &follower),
                template: Template::new(&revision.kind, &workload, &revision.template),
                workload,
                mounts_latest: pod.rollout_volumes.contains(&template_list),
                age: since(pod.created),
                is_being_replaced: superseded.contains(revision),
                phase: phase(pod, last_report),
                ready_since: pod.vitals.ready_since.map(|time| time.as_second()),
                downtime: pod.availability.down_since.map(since).unwrap_or_default(),
                was_ready: pod.availability.was_ready,
                is_hanging: pod.is_hanging,
                restarts: pod.vitals.restarts,
                probe_time: pod.vitals.probe_time.unsigned_abs(),
                report: PodReport::of(report),
                applied: last_report.and_then(|report| report.content),
                pinned: last_report.and_then(|report| report.guidance.pinned),
            };
            pods.extend(self.by_mounts(facts, pod, report));
        }
        pods
    }

    /// Drops a pod whose program can't get the latest version.
    fn by_mounts(&self, facts: Pod, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Pod> {
        let started_with_latest =
            facts.mounts_latest && report.is_some_and(|report| report.guidance.initial == Some(self.latest));
        match pod.uses.get(&self.config_map.target) {
            // A pod that is older than its entry may follow the key by an earlier one.
            None => report.is_some().then_some(facts),
            Some(found) if !found.is_unmounted => Some(facts),
            // A mount with subPath keeps what the user's ConfigMap had at the pod's start, whatever the follower does.
            Some(found) if found.has_sub_path && started_with_latest => {
                Some(Pod { report: PodReport::Applied, applied: None, pinned: Some(self.latest), ..facts })
            }
            Some(_) => None,
        }
    }
}

/// An init container that keeps failing on the stable version counts as running, so that it can get the cure.
fn phase(pod: &ListedPod, about_stable: Option<&FollowerStatus>) -> Phase {
    if pod.availability.has_lost_node {
        Phase::Lost
    } else if pod.has_failed {
        Phase::Failed
    } else if !pod.is_running && pod.vitals.last_crash.is_none() {
        let is_blocked = about_stable.is_some_and(|report| report.state == FollowerState::Refused);
        if is_blocked { Phase::Blocked } else { Phase::Pending }
    } else if pod.vitals.is_starting() {
        Phase::Starting
    } else {
        Phase::Running
    }
}

/// The rollouts of the mesh apart from that of `key`.
pub(crate) fn other_rollouts<'a>(plan: &Plan, key: &TopicFilter, observed: &'a Observed) -> Vec<OtherRollout<'a>> {
    let state_of = |key: &TopicFilter| Some(&observed.rollouts.get(key)?.decision.as_ref()?.state);
    let is_changing =
        |other: &TopicFilter| other == key || state_of(other).is_some_and(|state| state.candidate().is_some());
    let mut combinations = BTreeSet::new();
    for pod in observed.pods.values().flat_map(Pods::values).filter(|pod| !pod.runs_to_completion && !pod.has_failed) {
        let mounted = pod.uses.iter().filter(|(key, found)| !found.is_unmounted && is_changing(key));
        combinations.insert(mounted.map(|(key, _)| key).collect::<BTreeSet<_>>());
    }
    // If A waits for B, and B for C, then A must not go on without C either.
    let mut partners = BTreeSet::from([key]);
    while let Some(further) =
        combinations.iter().find(|keys| !keys.is_disjoint(&partners) && !keys.is_subset(&partners))
    {
        partners.extend(further);
    }

    let describe = |other: &PlannedConfigMap| {
        let policy = other.rollout.as_ref()?.policy();
        Some(OtherRollout {
            policy,
            state: state_of(&other.target)?,
            reports: observed.followers(&other.target),
            shares_pods: partners.contains(&other.target),
        })
    };
    plan.config_maps.iter().filter(|other| other.target != *key).filter_map(describe).collect()
}

/// Names a ConfigMap that shares a pod with `key`, and whose director can't say where it stands. Canaries may still have its
/// new version.
pub(crate) fn undecided_partner(plan: &Plan, key: &TopicFilter, observed: &Observed) -> Option<String> {
    let is_undecided = |other: &&PlannedConfigMap| {
        let has_decision = observed.rollouts.get(&other.target).is_some_and(|news| news.decision.is_some());
        other.rollout.is_some()
            && other.target != *key
            && !has_decision
            && observed.has_copy.get(&other.target) != Some(&false)
    };
    let shares_pod = |other: &&PlannedConfigMap| {
        observed
            .pods
            .values()
            .flat_map(Pods::values)
            .any(|pod| pod.uses.contains_key(key) && pod.uses.contains_key(&other.target))
    };
    let other = plan.config_maps.iter().filter(is_undecided).find(shares_pod)?;
    Some(format!("the same pods have ConfigMap {}, and the state of its rollout is unknown", other.name))
}
