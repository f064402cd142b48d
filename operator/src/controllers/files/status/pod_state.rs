//! Decides for each pod of an application whether it has applied the version that a key has. Performs no I/O.
//!
//! The pod's *follower*, the container that writes the files, reports that. But its report is not enough. For example,
//! the program may crash just after the follower has reported success, or may mount a file with `subPath` and never see
//! the update.
//!
//! So the pod's health, its report and its mounts can each raise an [`Objection`]. The worst objection decides, and a
//! pod without any has applied the version.
//!
//! A *revision* is one pod template of one workload. A report's `selection` has the versions with which the pod has
//! started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_client::ObjectName;
use overlay_files::rollout::{PROGRESS_DEADLINE, State};
use overlay_files::status::{FollowerState, FollowerStatus};
use overlay_files::{follower_name, short_name};

use crate::api::{FileChange, FileEntry, PodBehind};
use crate::build::{labels, names};
use crate::controllers::files::observed::health::Health;
use crate::controllers::files::observed::revision::{Revision, superseded};
use crate::controllers::files::observed::{ListedPod, Pods, reports_by_name};
use crate::controllers::files::plan::{Plan, PlannedApplication};

/// The pod templates that have a healthy pod.
///
/// A program that survives a reload may still be unable to start with the version. Only a pod that has started after
/// the change, and has run for a while, proves that it can. Each template maps to the earliest time of such a proof, or
/// to None if all its healthy pods have started before the change.
type HealthyRevisions<'a> = BTreeMap<&'a Revision, Option<Timestamp>>;

/// The state of one version in one pod, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodFileState {
    Applied,
    /// The program does not have the version yet, or its health is not known yet.
    Pending,
    /// The program has crashed or turned unready, probably because of the version.
    Unhealthy,
    /// The follower reports that the version was refused.
    Refused,
}

impl PodFileState {
    pub(super) fn is_failure(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Refused)
    }
}

/// A pod that counts in the status of a key.
pub(super) struct CountedPod {
    pub(super) state: PodFileState,
    /// Whether its workload already has pods of a later template.
    pub(super) is_being_replaced: bool,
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
    pub(super) entry: &'a FileEntry,
    pub(super) pods: &'a Pods,
    /// The reports about the key, from all applications.
    pub(super) reports: &'a [FollowerStatus],
    /// The version to judge, and when it came. None if the key has no value.
    pub(super) change: Option<&'a FileChange>,
    /// With a rollout, its state. The key then has the stable version.
    pub(super) rollout: Option<&'a State>,
    pub(super) now: Timestamp,
}

/// A reason why a pod does not count as having applied the version.
struct Objection {
    state: PodFileState,
    /// The rest of a sentence that begins with the pod's name.
    reason: String,
}

impl Objection {
    fn pending(reason: impl Into<String>) -> Self {
        Self { state: PodFileState::Pending, reason: reason.into() }
    }

    fn unhealthy(reason: impl Into<String>) -> Self {
        Self { state: PodFileState::Unhealthy, reason: reason.into() }
    }
}

impl Evidence<'_> {
    /// Counts the running pods, and those that don't get to run because they fail on their first version.
    pub(super) fn count_pods(&self) -> Vec<CountedPod> {
        let reports = reports_by_name(self.reports, &self.application.name);
        let superseded = self.superseded_revisions();
        let healthy = self.healthy_revisions();

        let mut counted = Vec::new();
        for (name, pod) in self.pods.iter().filter(|(_, pod)| !pod.has_failed) {
            let report = reports.get(follower_name(name).as_str()).copied();
            let objections =
                [self.judge_health(pod, &healthy), self.judge_report(pod, report), self.judge_mounts(pod, report)];
            // Of two equally bad objections, the later wins.
            let worst = objections.into_iter().flatten().max_by_key(|objection| objection.state);
            let objection = worst.map(|objection| self.excuse_new_version(pod, report, objection));
            let state = objection.as_ref().map_or(PodFileState::Applied, |objection| objection.state);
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

    fn healthy_revisions(&self) -> HealthyRevisions<'_> {
        let mut healthy = HealthyRevisions::new();
        for pod in self.pods.values().filter(|pod| pod.is_running && self.is_proven_healthy(pod)) {
            let proven_at = self.change.and_then(|change| pod.vitals.start_is_proven_at(change.time.0));
            let earliest = healthy.entry(&pod.revision).or_default();
            *earliest = [proven_at, *earliest].into_iter().flatten().min();
        }
        healthy
    }

    fn live_pods(&self) -> impl Iterator<Item = &ListedPod> {
        self.pods.values().filter(|pod| !pod.has_failed)
    }

    /// Objects if the program does not see the follower's updates, which the report cannot show.
    fn judge_mounts(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Objection> {
        let volume = pod.uses.get(&self.entry.key)?;
        if let Some(obstacle) = &volume.obstacle {
            return Some(Objection::pending(obstacle));
        }

        // Some programs keep the version from the pod's start, which matters only once the key has another version.
        let report = report?;
        let change = self.change?;
        let is_outdated = |version: ObjectName| version.to_string() != change.content;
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

        // After a revert, such a pod still shows the crashes of the version with which it has started.
        let is_newer_than_stable = self.change.is_some_and(|change| change.time.0 < pod.created);
        let started_with_other = first_version(report).is_some_and(|first| first != rollout.stable());
        if is_newer_than_stable && started_with_other && objection.state == PodFileState::Unhealthy {
            return Objection::pending("has started with another version, and has yet to recover");
        }
        objection
    }

    /// Objects unless the follower reports that the version is applied.
    fn judge_report(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Objection> {
        // The pod's status still shows the kill after the follower has recovered. So it only explains a missing result.
        if pod.follower_was_oom_killed && report.is_none_or(|report| report.state == FollowerState::Pending) {
            let reason = "has too little memory for overlay-files: raise maxSize in files, and restart the pod";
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

    /// None if the pod's health says nothing about the version. The containers of a Job end and are retried by design.
    fn health<'p>(&self, pod: &'p ListedPod) -> Option<Health<'p>> {
        let change = self.change?;
        if !self.entry.is_in(&pod.annotation) || pod.revision.is_job() {
            return None;
        }
        Some(pod.vitals.health(change.time.0, self.now))
    }

    /// Whether the pod is healthy, and has run long enough if an earlier pod has crashed on this version. The successor
    /// of a pod in a crash loop looks healthy until its own first crash.
    fn is_proven_healthy(&self, pod: &ListedPod) -> bool {
        let failure = self.change.and_then(|change| change.failure_of(&self.application.name));
        let is_suspect = failure.is_some_and(|failure| !failure.refused) && pod.vitals.has_just_started(self.now);
        self.health(pod) == Some(Health::Healthy) && !is_suspect
    }

    /// Objects if the version may have harmed the program.
    ///
    /// Trouble that may have another cause is excused only if other pods are `healthy`. Otherwise the second of two
    /// harmful changes would count as applied, because all pods were already down before it.
    fn judge_health(&self, pod: &ListedPod, healthy: &HealthyRevisions<'_>) -> Option<Objection> {
        let has_healthy_replica = healthy.contains_key(&pod.revision);
        let proven_at = healthy.get(&pod.revision).copied().flatten();
        // The version is not to blame if a replica had proven it before this pod was created.
        if proven_at.is_some_and(|proven_at| proven_at <= pod.created) {
            return None;
        }
        let pending = |reason: &str| Some(Objection::pending(reason));
        let unhealthy = |reason: &str| Some(Objection::unhealthy(reason));
        match self.health(pod)? {
            Health::Healthy if self.is_proven_healthy(pod) => None,
            Health::Healthy => pending("has only just started, and an earlier pod has failed with it"),
            Health::Starting | Health::NeverReady | Health::StillCrashing(_) if has_healthy_replica => None,
            Health::Crashing(container) | Health::StillCrashing(container) => {
                unhealthy(&format!("has crashed since the change: read the previous log of its container {container}"))
            }
            // The pod's init containers are still running.
            _ if !pod.is_running => None,
            Health::Starting => pending("is not ready yet"),
            Health::NeverReady | Health::TurnedUnready => unhealthy("is unready since the change"),
            Health::OtherwiseUnready if healthy.is_empty() => pending("is unready, and no other pod is healthy"),
            Health::OtherwiseUnready => None,
        }
    }
}

/// The version that the pod's init containers have read.
fn first_version(report: &FollowerStatus) -> Option<ObjectName> {
    // `initial` was in the kubelet's volume at the pod's start. The follower sets `first` only if it differs.
    report.selection.first.or(report.selection.initial)
}

/// Explains why a pod with this annotation lacks an item of `files`.
fn why_not_injected(annotation: &str) -> &'static str {
    if annotation == labels::NO_SIDECAR_ON_HOST_NETWORK {
        "gets no files, because it uses hostNetwork: remove that, or the label"
    } else {
        "needs a restart, since it is older than its entry in files. If its manifest came from inject, run that again first"
    }
}
