//! Turns the watched pods and their reports into the facts for a rollout's decision. Performs no I/O.
//!
//! The *latest* version is the version in the user's ConfigMap. Reports lag behind it. For example, just after the user
//! has corrected a bad version, the canaries still report a refusal, which must not roll back the correction. So
//! reports count only once the operator has written the latest version to the mesh, and has read it back.
//!
//! Terms:
//!
//! - The *stable* version is the last one that was rolled out successfully. *Canaries* are the pods that try the latest
//!   version first.
//! - A *follower* is the container that writes a key's files in a pod. Its *report* says which version the pod has. The
//!   report's `selection` has the version at the pod's start (`initial`), and any version that the pod keeps instead of
//!   the stable version (`pinned`).
//! - The *list of templates* is a ConfigMap that names the pod templates which start with the stable version. Only
//!   `newTemplates: Latest` needs it. A pod that mounts this list also mounts the latest version.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_client::{ObjectName, TopicFilter};
use overlay_files::follower_name;
use overlay_files::rollout::{Phase, Pod, PodReport, Template};
use overlay_files::status::{FollowerState, FollowerStatus};
use overlay_files::target::FollowerId;

use crate::build::names;
use crate::controllers::files::observed::revision::superseded;
use crate::controllers::files::observed::{ListedPod, Observed, Pods, reports_by_name};
use crate::controllers::files::plan::{Plan, PlannedApplication, PlannedConfigMap};

/// Why there are no reports about the latest version.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoReports {
    #[error("the mesh does not have the new content yet")]
    NotWritten,
    /// The write has failed, or the mesh may not be current.
    #[error("{0}")]
    MeshTrouble(String),
}

/// Returns the reports about this `resource_version` of the user's ConfigMap.
pub(super) fn reports_about_latest<'a>(
    plan: &Plan,
    key: &TopicFilter,
    resource_version: Option<&str>,
    observed: &'a Observed,
) -> Result<&'a [FollowerStatus], NoReports> {
    // The operator reads back only keys that an application follows. For other keys, it would wait forever.
    if !plan.followed_keys().contains(key) {
        return Ok(&[]);
    }
    // `key` keeps the stable version, so the latest version goes to a second key. `source` is the result of the
    // operator's write to that key, and `read_back` is what the operator sees there.
    let new_version_key = TopicFilter::from(&plan.new_version_key(key).ok_or(NoReports::NotWritten)?);
    let source = observed.sources.get(&new_version_key).ok_or(NoReports::NotWritten)?;
    let read_back = observed.keys.get(&new_version_key).ok_or(NoReports::NotWritten)?;
    if let Some(trouble) = source.failure.as_ref().or(read_back.doubt.as_ref()) {
        return Err(NoReports::MeshTrouble(trouble.clone()));
    }

    // The write must come from this `resource_version`, and the mesh must show that write and not an earlier one.
    let written = source.written.as_ref().ok_or(NoReports::NotWritten)?;
    let is_latest = resource_version == Some(written.stamp.as_str());
    let is_read_back = !written.is_ahead_of(&new_version_key, read_back)
        && written.contents.get(new_version_key.as_str()) == read_back.content.as_ref();
    if is_latest && is_read_back { Ok(&read_back.followers) } else { Err(NoReports::NotWritten) }
}

/// The inputs from which the facts about pods are computed.
pub(super) struct RolloutEvidence<'a> {
    pub(super) plan: &'a Plan,
    pub(super) config_map: &'a PlannedConfigMap,
    pub(super) latest: ObjectName,
    /// The pods' reports, compared with the latest version.
    pub(super) about_latest: &'a [FollowerStatus],
    /// The same reports, compared with the stable version.
    pub(super) about_stable: &'a [FollowerStatus],
    pub(super) now: Timestamp,
}

impl RolloutEvidence<'_> {
    /// Describes the pods whose programs would get a change. None until the pods of all applications are listed.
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
        // A pod is being replaced if its workload has pods of a later revision. `|_| false` counts stuck revisions too.
        let live = listed.values().filter(|pod| !pod.has_failed);
        let superseded = superseded(live.map(|pod| (&pod.revision, pod.created)), |_| false);
        let qualified = |name: &str| names::application(self.plan.namespace(), &application.namespace, name);
        let time_since = |time| Duration::try_from(self.now.duration_since(time)).unwrap_or_default();
        let template_list = self.plan.template_list(self.config_map);

        let mut pods = Vec::new();
        // Pods that are meant to end, such as those of a Job, take no part in a rollout.
        for (name, pod) in listed.iter().filter(|(_, pod)| !pod.runs_to_completion) {
            let follower = follower_name(name);
            let latest_report = about_latest.get(follower.as_str()).copied();
            // This report is available even before the mesh has the latest version.
            let stable_report = about_stable.get(follower.as_str()).copied();
            let revision = &pod.revision;
            // The pods of an application that have no controller count as one workload.
            let workload =
                qualified(if revision.workload.is_empty() { &application.service_account } else { &revision.workload });
            let facts = Pod {
                name: qualified(name),
                uid: pod.uid.clone(),
                follower: FollowerId::of(&application.name, &follower),
                template: Template::new(&revision.kind, &workload, &revision.template),
                workload,
                mounts_latest: pod.rollout_volumes.contains(&template_list),
                age: time_since(pod.created),
                is_being_replaced: superseded.contains(revision),
                phase: phase(pod, stable_report),
                ready_since: pod.vitals.ready_since.map(|time| time.as_second()),
                downtime: pod.availability.down_since.map(time_since).unwrap_or_default(),
                was_ready: pod.availability.was_ready,
                is_hanging: pod.is_hanging,
                restarts: pod.vitals.restarts,
                probe_time: pod.vitals.probe_time.unsigned_abs(),
                report: PodReport::of(latest_report),
                applied: stable_report.and_then(|report| report.content),
                pinned: stable_report.and_then(|report| report.selection.pinned),
            };
            pods.extend(self.adjust_for_mounts(facts, pod, latest_report));
        }
        pods
    }

    /// Adjusts `facts` to the way in which the pod mounts the files. None if its program cannot get the latest version.
    fn adjust_for_mounts(&self, facts: Pod, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Pod> {
        let started_with_latest =
            facts.mounts_latest && report.is_some_and(|report| report.selection.initial == Some(self.latest));
        match pod.uses.get(&self.config_map.destination) {
            // The pod was created before the application's `files` got their present item for this key. It counts only
            // if it reports, which means that it follows the key through an earlier item.
            None => report.is_some().then_some(facts),
            // The usual case: the program mounts the follower's volume, so it has the files that the follower reports.
            Some(volume) if !volume.is_unmounted => Some(facts),
            // The program lacks the follower's volume, but mounts the ConfigMap itself with subPath. It keeps the
            // version from the pod's start, here the latest, whatever the follower reports later. So `report` and
            // `pinned` say that it runs the latest version. `applied` is the version in the follower's volume, which
            // this program never sees, so it is cleared.
            Some(volume) if volume.has_sub_path && started_with_latest => {
                Some(Pod { report: PodReport::Applied, applied: None, pinned: Some(self.latest), ..facts })
            }
            Some(_) => None,
        }
    }
}

/// The pod's phase for the decision. A pod whose init container keeps crashing on the stable version counts as running,
/// so that it can get the corrected version.
fn phase(pod: &ListedPod, about_stable: Option<&FollowerStatus>) -> Phase {
    if pod.availability.has_lost_node {
        Phase::Lost
    } else if pod.has_failed {
        Phase::Failed
    } else if !pod.is_running && pod.vitals.last_crash.is_none() {
        // The program cannot start while the follower refuses the stable version, as for a missing key of `items`.
        let is_blocked = about_stable.is_some_and(|report| report.state == FollowerState::Refused);
        if is_blocked { Phase::Blocked } else { Phase::Pending }
    } else if pod.vitals.is_starting() {
        Phase::Starting
    } else {
        Phase::Running
    }
}
