//! Turns the watched pods and their reports into the facts for a rollout's decision. Performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_api::build::names;
use overlay_client::ObjectName;
use overlay_files::follower_name;
use overlay_files::rollout::{Phase, Pod, PodReport, Template};
use overlay_files::status::{FollowerState, FollowerStatus};
use overlay_files::target::FollowerId;

use crate::files::observed::revision::superseded;
use crate::files::observed::{ListedPod, Pods, reports_by_name};
use crate::files::plan::{Plan, PlannedApplication, PlannedConfigMap};

/// The inputs from which the facts about pods are computed.
pub(super) struct RolloutEvidence<'a> {
    pub(super) plan: &'a Plan,
    /// The ConfigMap that is rolled out.
    pub(super) config_map: &'a PlannedConfigMap,
    pub(super) latest: ObjectName,
    /// The pods' reports, compared with the latest version: each `state` says whether the pod has applied or refused
    /// that version. Empty while that comparison is not available.
    pub(super) about_latest: &'a [FollowerStatus],
    /// The same reports, compared with the stable version.
    pub(super) about_stable: &'a [FollowerStatus],
    pub(super) now: Timestamp,
}

/// One pod, with the report of its follower compared with each version.
struct ReportingPod<'a> {
    name: &'a str,
    pod: &'a ListedPod,
    /// None if the pod has no report, and until the mesh has the latest version.
    latest_report: Option<&'a FollowerStatus>,
    stable_report: Option<&'a FollowerStatus>,
    /// Whether its workload has pods of a later pod template.
    is_being_replaced: bool,
}

/// How the latest version reaches a pod's program.
enum Delivery {
    /// The program reads the files that the follower writes. This is the usual case.
    ByFollower,
    /// The program mounts the ConfigMap only with `subPath`, which is never updated, and has started with that version.
    AtStart,
    /// The program won't see that version, so the pod says nothing about it and is left out of the rollout.
    Never,
}

impl RolloutEvidence<'_> {
    /// Describes the pods whose programs would get a change. None until the pods of all applications are listed.
    ///
    /// `listed` has the pods of each application, by the application's name.
    pub(super) fn pods(&self, listed: &BTreeMap<String, Pods>) -> Option<Vec<Pod>> {
        let mut pods = Vec::new();
        for application in self.plan.applications_with(&self.config_map.destination) {
            pods.extend(self.pods_of(application, listed.get(&application.name)?));
        }
        Some(pods)
    }

    /// Describes the pods of one application, each from its state in Kubernetes and the report of its follower.
    fn pods_of(&self, application: &PlannedApplication, listed: &Pods) -> Vec<Pod> {
        let about_latest = reports_by_name(self.about_latest, &application.name);
        let about_stable = reports_by_name(self.about_stable, &application.name);
        // No revision is stuck here: a later revision counts even if its pods never start.
        let live = listed.values().filter(|pod| !pod.has_failed);
        let superseded = superseded(live.map(|pod| (&pod.revision, pod.created)), |_| false);

        let mut pods = Vec::new();
        // Pods that are meant to end, such as those of a Job, take no part in a rollout.
        for (name, pod) in listed.iter().filter(|(_, pod)| !pod.runs_to_completion) {
            let follower = follower_name(name);
            let reporting = ReportingPod {
                name,
                pod,
                latest_report: about_latest.get(follower.as_str()).copied(),
                stable_report: about_stable.get(follower.as_str()).copied(),
                is_being_replaced: superseded.contains(&pod.revision),
            };
            let facts = self.describe(application, &reporting);
            match self.delivery(pod, reporting.latest_report) {
                Delivery::ByFollower => pods.push(facts),
                // The program keeps the latest version, whatever the follower applies. So the pod counts as having
                // applied that version, and as pinned to it.
                Delivery::AtStart => {
                    pods.push(Pod { report: PodReport::Applied, applied: None, pinned: Some(self.latest), ..facts });
                }
                Delivery::Never => {}
            }
        }
        pods
    }

    /// Describes a pod on the assumption that its program reads the follower's files.
    fn describe(&self, application: &PlannedApplication, reporting: &ReportingPod<'_>) -> Pod {
        let ReportingPod { name, pod, latest_report, stable_report, is_being_replaced } = *reporting;
        // Prefixes a name with the application's namespace, unless that is the mesh's own namespace.
        let qualified = |name: &str| names::application(self.plan.namespace(), &application.namespace, name);
        let time_since = |time| Duration::try_from(self.now.duration_since(time)).unwrap_or_default();
        let revision = &pod.revision;
        // The pods of an application that have no controller count as one workload.
        let workload =
            qualified(if revision.workload.is_empty() { &application.service_account } else { &revision.workload });
        Pod {
            name: qualified(name),
            uid: pod.uid.clone(),
            follower: FollowerId::of(&application.name, &follower_name(name)),
            template: Template::new(&revision.kind, &workload, &revision.template),
            workload,
            mounts_latest: self.mounts_latest(pod),
            age: time_since(pod.created),
            is_being_replaced,
            phase: phase(pod, stable_report),
            ready_since: pod.vitals.ready_since.map(|time| time.as_second()),
            downtime: pod.availability.down_since.map(time_since).unwrap_or_default(),
            was_ready: pod.availability.was_ready,
            is_hanging: pod.is_hanging,
            restarts: pod.vitals.restarts,
            probe_time: pod.vitals.probe_time.unsigned_abs(),
            report: PodReport::of(latest_report),
            // These two fields don't depend on the comparison, and `stable_report` exists even while
            // `latest_report` does not.
            applied: stable_report.and_then(|report| report.content),
            pinned: stable_report.and_then(|report| report.selection.pinned),
        }
    }

    /// Finds out from a pod's mounts whether its program can get the latest version.
    fn delivery(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Delivery {
        let Some(volume) = pod.uses.get(&self.config_map.destination) else {
            // The pod is older than the present item for this key in the application's `files`. If it reports, it
            // follows the key through an earlier item.
            return if report.is_some() { Delivery::ByFollower } else { Delivery::Never };
        };
        // A program that doesn't see the follower's files can get the latest version only at its start, from a
        // `subPath` mount of the ConfigMap.
        if !volume.is_unmounted {
            return Delivery::ByFollower;
        }
        let started_with_latest =
            self.mounts_latest(pod) && report.is_some_and(|report| report.selection.initial == Some(self.latest));
        if volume.has_sub_path && started_with_latest { Delivery::AtStart } else { Delivery::Never }
    }

    /// Whether the pod was created with `newTemplates: Latest`. Only such pods mount the template list.
    fn mounts_latest(&self, pod: &ListedPod) -> bool {
        pod.rollout_volumes.contains(&self.plan.template_list(self.config_map))
    }
}

/// The pod's phase for the decision.
///
/// Kubernetes calls a pod `Pending` while an init container keeps crashing, perhaps on the stable version. Here a pod
/// with a `last_crash` counts as running, so that it can get the corrected version.
fn phase(pod: &ListedPod, about_stable: Option<&FollowerStatus>) -> Phase {
    if pod.availability.has_lost_node {
        Phase::Lost
    } else if pod.has_failed {
        Phase::Failed
    } else if !pod.is_running && pod.vitals.last_crash.is_none() {
        // The program cannot start while the follower refuses the stable version, for example because that version
        // lacks a file that the pod's ConfigMap volume lists in `items`.
        let is_blocked = about_stable.is_some_and(|report| report.state == FollowerState::Refused);
        if is_blocked { Phase::Blocked } else { Phase::Pending }
    } else if pod.vitals.is_starting() {
        Phase::Starting
    } else {
        Phase::Running
    }
}
