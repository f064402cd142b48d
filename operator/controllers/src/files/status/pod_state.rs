//! Decides for each pod of an application whether it has applied the version that a key has. Performs no I/O.
//!
//! The follower's report is not enough. For example, the program may crash just after the follower has reported
//! success, or may mount a file with `subPath` and never see the update.
//!
//! So the pod's health, its report and its mounts can each raise an [`Objection`]. The worst objection decides, and a
//! pod without any has applied the version.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_api::build::{labels, names};
use overlay_api::resource::{FileChange, FileEntry, PodBehind};
use overlay_client::ObjectName;
use overlay_files::rollout::{PROGRESS_DEADLINE, State};
use overlay_files::status::{FollowerState, FollowerStatus};
use overlay_files::{follower_name, short_name};

use super::objection::{Objection, PodFileState};
use super::pod_health::HealthEvidence;
use crate::files::observed::revision::{Revision, superseded};
use crate::files::observed::{ListedPod, Pods, reports_by_name};
use crate::files::plan::{Plan, PlannedApplication};

/// A pod that counts in the status of a key.
pub(super) struct CountedPod {
    pub(super) state: PodFileState,
    /// Whether its workload already has pods of a later template.
    pub(super) is_being_replaced: bool,
    /// The health of a Job's pod is not judged, so its state can't show that a version has stopped causing crashes.
    pub(super) is_job: bool,
    /// Whether the program is notified of a version, and so can refuse it.
    pub(super) can_refuse: bool,
    /// The pod's name and the reason, for the status. None if the pod has applied the version.
    pub(super) behind: Option<PodBehind>,
}

/// The inputs for judging one item of one application's `files`.
pub(super) struct Evidence<'a> {
    pub(super) plan: &'a Plan,
    pub(super) application: &'a PlannedApplication,
    /// The item of `files`, which names the key.
    pub(super) entry: &'a FileEntry,
    /// The application's pods, by name.
    pub(super) pods: &'a Pods,
    /// The reports about the key, from all applications.
    pub(super) reports: &'a [FollowerStatus],
    /// The version to judge, and when it came. None if the key has no value.
    pub(super) change: Option<&'a FileChange>,
    /// With a rollout, its state. The key then has the stable version.
    pub(super) rollout: Option<&'a State>,
    pub(super) now: Timestamp,
}

impl Evidence<'_> {
    /// Counts the running pods, and those that don't get to run because they fail on their first version.
    pub(super) fn count_pods(&self) -> Vec<CountedPod> {
        let reports = reports_by_name(self.reports, &self.application.name);
        let superseded = self.superseded_revisions();
        let health = HealthEvidence {
            application: &self.application.name,
            entry: self.entry,
            pods: self.pods,
            change: self.change,
            now: self.now,
        };
        let healthy = health.healthy_revisions();

        let mut counted = Vec::new();
        for (name, pod) in self.pods.iter().filter(|(_, pod)| !pod.has_failed) {
            let report = reports.get(follower_name(name).as_str()).copied();
            let objections =
                [health.judge(pod, &healthy), self.judge_report(pod, report), self.judge_mounts(pod, report)];
            // Of two equally bad objections, the later wins.
            let worst = objections.into_iter().flatten().max_by_key(|objection| objection.state);
            let objection = worst.map(|objection| self.excuse_new_version(pod, report, objection));
            let state = objection.as_ref().map_or(PodFileState::Applied, |objection| objection.state);
            // A pod that is still starting must not make the key pending.
            if !pod.is_running && !state.is_failure() {
                continue;
            }
            let is_being_replaced = superseded.contains(&pod.revision);
            let preface = if is_being_replaced && state.is_failure() { "is being replaced, and " } else { "" };
            let behind = objection.map(|objection| PodBehind {
                pod: names::application(self.plan.namespace(), &self.application.namespace, name),
                reason: format!("{preface}{}", objection.reason),
            });
            let is_job = pod.revision.is_job();
            counted.push(CountedPod { state, is_being_replaced, is_job, can_refuse: self.entry.notify, behind });
        }
        counted
    }

    /// The pod templates that a rolling update is replacing. An update is stuck, and replaces nothing, if none of its
    /// pods runs within the default deadline of a Deployment.
    fn superseded_revisions(&self) -> BTreeSet<&Revision> {
        let age = |pod: &ListedPod| Duration::try_from(self.now.duration_since(pod.created)).unwrap_or_default();
        let may_progress = |pod: &&ListedPod| pod.is_running || age(pod) <= PROGRESS_DEADLINE;
        let progressing: BTreeSet<&Revision> = self.live_pods().filter(may_progress).map(|pod| &pod.revision).collect();
        let pods = self.live_pods().map(|pod| (&pod.revision, pod.created));
        superseded(pods, |revision| !progressing.contains(revision))
    }

    /// The pods that are not in the phase `Failed`.
    fn live_pods(&self) -> impl Iterator<Item = &ListedPod> {
        self.pods.values().filter(|pod| !pod.has_failed)
    }

    /// Objects if the program does not see the follower's updates, which the report cannot show.
    fn judge_mounts(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Objection> {
        // `judge_report` objects if this key is not injected.
        let volume = pod.uses.get(&self.entry.key)?;
        if let Some(obstacle) = &volume.obstacle {
            return Some(Objection::pending(obstacle));
        }

        // Some programs keep the version from the pod's start, which matters only once the key has another version.
        // Without a report or a value, there are no two versions to compare.
        let report = report?;
        let change = self.change?;
        let is_outdated = |version: ObjectName| !change.is_to(&version.to_string());
        if volume.has_sub_path && report.selection.initial.is_some_and(is_outdated) {
            return Some(Objection::pending("needs a restart, since it mounts a file of the ConfigMap with subPath"));
        }
        // An init container that has run again may have read a later version than the pod's first.
        let has_read_once = volume.is_read_only_at_start && !pod.vitals.has_repeated_init;
        if has_read_once && first_version(report).is_some_and(is_outdated) {
            return Some(Objection::pending("needs a restart, since only an init container reads the files"));
        }
        None
    }

    /// Lowers the objection to `Pending` if the pod has, or had, a rollout's new version. The stable version is not to
    /// blame for that pod's trouble.
    fn excuse_new_version(&self, pod: &ListedPod, report: Option<&FollowerStatus>, objection: Objection) -> Objection {
        let Some(rollout) = self.rollout else { return objection };
        if rollout.is_canary(&pod.uid) {
            // After a rollback, `is_canary` holds for the canaries of that time.
            return match rollout.failed() {
                Some(_) => Objection::pending(format!("has tried the failed content, and {}", objection.reason)),
                None => Objection::pending("is a canary of the new version"),
            };
        }

        // With `newTemplates: Latest`, the pod of a new template starts with the new version, and stays pinned to it.
        let Some(report) = report else { return objection };
        if let Some(pinned) = report.selection.pinned
            && pinned != rollout.stable()
        {
            return Objection::pending(format!("has started with {}, since its template is new", short_name(pinned)));
        }

        // After the user has reverted the ConfigMap, such a pod has the stable version, but still shows the crashes of
        // the version with which it has started. `change` is the write of the stable version here.
        let is_newer_than_stable = self.change.is_some_and(|change| change.time.0 < pod.created);
        let started_with_other = first_version(report).is_some_and(|first| first != rollout.stable());
        if is_newer_than_stable && started_with_other && objection.state == PodFileState::Unhealthy {
            return Objection::pending("has started with another version, and has yet to recover");
        }
        objection
    }

    /// Objects unless the follower reports that the version is applied.
    fn judge_report(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Objection> {
        // The pod's status still shows the kill after the follower has recovered. So the kill is named only while the
        // follower has neither applied nor refused the version.
        if pod.follower_was_oom_killed && report.is_none_or(|report| report.state == FollowerState::Pending) {
            let reason = "has too little memory for overlay-files: raise it in followerResources if you have set it \
                          there, or else raise maxSize in files, and restart the pod";
            return Some(Objection::pending(reason));
        }
        // A pod without this item of `files` may report about the same key in another folder. That does not count.
        if !self.entry.is_in(&pod.annotation) {
            return Some(Objection::pending(why_not_injected(&pod.annotation)));
        }
        let Some(report) = report else {
            let reason = "has not reported: if that lasts, read the log of its container overlay-files";
            return Some(Objection::pending(reason));
        };
        let (state, situation) = match report.state {
            FollowerState::Applied => return None,
            FollowerState::Refused if report.content.is_some() => (PodFileState::Refused, "keeps the previous version"),
            FollowerState::Refused => (PodFileState::Refused, "refuses it, and has no other version"),
            FollowerState::Pending => (PodFileState::Pending, "has not applied it yet"),
        };
        let reason = report.reason.as_ref().map_or(situation.to_owned(), |reason| format!("{situation}: {reason}"));
        Some(Objection { state, reason })
    }
}

/// The version that the pod's init containers have read.
fn first_version(report: &FollowerStatus) -> Option<ObjectName> {
    report.selection.first.or(report.selection.initial)
}

/// Explains why a pod with this annotation lacks an item of `files`.
fn why_not_injected(annotation: &str) -> &'static str {
    if annotation == labels::NO_SIDECAR_ON_HOST_NETWORK {
        "gets no files, because it uses hostNetwork: remove that, or the label"
    } else {
        // `overlay-operator inject` writes the follower into the manifest, so a restart alone would not add the item.
        "needs a restart, since it was admitted before the operator had applied its entry in files. If its manifest came \
         from inject, run that again first"
    }
}
