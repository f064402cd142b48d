//! Decides for each pod of an application whether it has applied a content, by its report and its health. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use overlay_client::ObjectName;
use overlay_files::rollout::Decision;
use overlay_files::status::{FollowerState, FollowerStatus};
use overlay_files::{follower_name, short_name};

use crate::api::{FileChange, FileEntry, PodBehind};
use crate::build::{labels, names};
use crate::controllers::files::observed::health::Health;
use crate::controllers::files::observed::revision::{Revision, superseded};
use crate::controllers::files::observed::{ListedPod, Pods};
use crate::controllers::files::plan::{Plan, PlannedApplication};

/// The default of `progressDeadlineSeconds`.
const PROGRESS_DEADLINE: SignedDuration = SignedDuration::from_mins(10);

/// The revisions that have a healthy pod, each with the time from which the content is known to let its program start.
type HealthyRevisions<'a> = BTreeMap<&'a Revision, Option<Timestamp>>;

/// How a pod stands to a content, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    Applied,
    Pending,
    Unhealthy,
    Refused,
}

/// A pod that should have a key.
pub(crate) struct CountedPod {
    pub(crate) standing: Standing,
    /// Whether its workload already has pods of a later template.
    pub(crate) is_being_replaced: bool,
    pub(crate) is_job: bool,
    /// Whether its program can refuse a content.
    pub(crate) is_asked: bool,
    /// None if it has applied the content.
    pub(crate) behind: Option<PodBehind>,
}

/// What is known about one entry of one application.
pub(crate) struct Evidence<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) application: &'a PlannedApplication,
    pub(crate) entry: &'a FileEntry,
    pub(crate) pods: &'a Pods,
    /// Those of all applications.
    pub(crate) reports: &'a [FollowerStatus],
    /// None if the key has no content.
    pub(crate) change: Option<&'a FileChange>,
    pub(crate) rollout: Option<&'a Decision>,
    pub(crate) now: Timestamp,
}

/// Why a pod has not applied the content.
struct Objection {
    standing: Standing,
    reason: String,
}

impl Evidence<'_> {
    /// Counts the running pods, and those that don't get to run because they fail on their first version.
    pub(crate) fn count_pods(&self) -> Vec<CountedPod> {
        let reports = reports_by_name(self.reports, &self.application.name);
        let superseded = self.superseded_revisions();
        let healthy = self.healthy_revisions();

        let mut counted = Vec::new();
        for (name, pod) in self.pods.iter().filter(|(_, pod)| !pod.has_failed) {
            let report = reports.get(follower_name(name).as_str()).copied();
            let by_report = self.judge_report(pod, report).into_iter().chain(self.judge_mounts(pod, report));
            let by_health = self.judge_health(pod, &healthy);
            // Of two equally bad ones, the last is kept.
            let objection = by_health.into_iter().chain(by_report).max_by_key(|objection| objection.standing);
            let objection = objection.map(|objection| self.excuse_new_version(pod, report, objection));
            let standing = objection.as_ref().map_or(Standing::Applied, |objection| objection.standing);
            if !pod.is_running && standing <= Standing::Pending {
                continue;
            }
            let is_being_replaced = superseded.contains(&pod.revision);
            let preface =
                if is_being_replaced && standing > Standing::Pending { "is being replaced, and " } else { "" };
            let behind = objection.map(|objection| PodBehind {
                pod: names::application(self.plan.namespace(), &self.application.namespace, name),
                reason: format!("{preface}{}", objection.reason),
            });
            let is_job = pod.revision.is_job();
            counted.push(CountedPod { standing, is_being_replaced, is_job, is_asked: self.entry.notify, behind });
        }
        counted
    }

    /// A release whose pods have not come to run within the default deadline of a Deployment replaces nobody.
    fn superseded_revisions(&self) -> BTreeSet<&Revision> {
        let may_progress =
            |pod: &&ListedPod| pod.is_running || self.now.duration_since(pod.created) <= PROGRESS_DEADLINE;
        let progressing: BTreeSet<&Revision> = self.live_pods().filter(may_progress).map(|pod| &pod.revision).collect();
        let pods = self.live_pods().map(|pod| (&pod.revision, pod.created));
        superseded(pods, |revision| !progressing.contains(revision))
    }

    fn healthy_revisions(&self) -> HealthyRevisions<'_> {
        let mut healthy = HealthyRevisions::new();
        for pod in self.pods.values().filter(|pod| pod.is_running && self.is_proven_healthy(pod)) {
            let proven_at = self.change.and_then(|change| pod.vitals.start_is_proven_at(change.time.0));
            let earliest = healthy.entry(&pod.revision).or_default();
            *earliest = proven_at.into_iter().chain(*earliest).min();
        }
        healthy
    }

    fn live_pods(&self) -> impl Iterator<Item = &ListedPod> {
        self.pods.values().filter(|pod| !pod.has_failed)
    }

    /// The follower's report says nothing about files that the program gets from the kubelet.
    fn judge_mounts(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Objection> {
        let found = pod.uses.get(&self.entry.key)?;
        let guidance = report.map(|report| report.guidance).unwrap_or_default();
        let is_old = |version: Option<ObjectName>| {
            version.zip(self.change).is_some_and(|(own, now)| own.to_string() != now.content)
        };
        let reason = if let Some(obstacle) = &found.obstacle {
            obstacle.clone()
        } else if found.has_sub_path && is_old(guidance.initial) {
            "needs a restart, since it mounts a file of the ConfigMap with subPath".to_owned()
        } else if found.is_read_only_at_start
            && !pod.vitals.has_repeated_init
            && is_old(guidance.first.or(guidance.initial))
        {
            "needs a restart, since only an init container reads the files".to_owned()
        } else {
            return None;
        };
        Some(Objection { standing: Standing::Pending, reason })
    }

    /// What a new version does to a pod is no fault of the stable one.
    fn excuse_new_version(&self, pod: &ListedPod, report: Option<&FollowerStatus>, objection: Objection) -> Objection {
        let Some(Decision { state, .. }) = self.rollout else { return objection };
        let pinned = report.and_then(|report| report.guidance.pinned).filter(|pinned| *pinned != state.stable());
        // After a revert, the pod of a new template still shows the crashes of the version with which it has started.
        let first = report.and_then(|report| report.guidance.first.or(report.guidance.initial));
        let is_newer_than_stable = self.change.is_some_and(|change| change.time.0 < pod.created);
        let has_started_otherwise = is_newer_than_stable && first.is_some_and(|first| first != state.stable());
        let reason = match (state.is_canary(&pod.uid), state.failed(), pinned) {
            (true, Some(_), _) => format!("has tried the failed content, and {}", objection.reason),
            (true, None, _) => "is a canary of the new version".to_owned(),
            (false, _, Some(pinned)) => format!("has started with {}, since its template is new", short_name(pinned)),
            (false, _, None) if has_started_otherwise && objection.standing == Standing::Unhealthy => {
                "has started with another version, and has yet to recover".to_owned()
            }
            (false, _, None) => return objection,
        };
        Objection { standing: Standing::Pending, reason }
    }

    fn judge_report(&self, pod: &ListedPod, report: Option<&FollowerStatus>) -> Option<Objection> {
        if pod.follower_was_oom_killed && report.is_none_or(|report| report.state == FollowerState::Pending) {
            let reason =
                "has too little memory for overlay-files: raise maxSize in files, and restart the pod".to_owned();
            return Some(Objection { standing: Standing::Pending, reason });
        }
        let Some(report) = report.filter(|_| self.entry.is_in(&pod.annotation)) else {
            let reason = why_without_report(self.entry, &pod.annotation).to_owned();
            return Some(Objection { standing: Standing::Pending, reason });
        };
        let situation = match report.state {
            FollowerState::Applied => return None,
            FollowerState::Refused if report.content.is_some() => "keeps the previous version",
            FollowerState::Refused => "refuses it, and has no other version",
            FollowerState::Pending => "has not applied it yet",
        };
        let reason = report.reason.as_ref().map_or(situation.to_owned(), |reason| format!("{situation}: {reason}"));
        Some(Objection { standing: reported_standing(report), reason })
    }

    /// None if the pod's health says nothing about the content. The containers of a Job end and are retried by design.
    fn health<'p>(&self, pod: &'p ListedPod) -> Option<Health<'p>> {
        let change = self.change.filter(|_| self.entry.is_in(&pod.annotation) && !pod.revision.is_job())?;
        Some(pod.vitals.health(change.time.0, self.now))
    }

    /// The successor of a pod in a crash loop looks healthy until its own first crash.
    fn is_proven_healthy(&self, pod: &ListedPod) -> bool {
        let failure = self.change.and_then(|change| change.failure_of(&self.application.name));
        let is_suspect = failure.is_some_and(|failure| !failure.refused) && pod.vitals.has_just_started(self.now);
        self.health(pod) == Some(Health::Healthy) && !is_suspect
    }

    /// Trouble that may have another cause is excused only if other pods are `healthy`. Otherwise the second of two harmful
    /// changes would count as applied.
    fn judge_health(&self, pod: &ListedPod, healthy: &HealthyRevisions<'_>) -> Option<Objection> {
        let has_healthy_replica = healthy.contains_key(&pod.revision);
        let proven_at = healthy.get(&pod.revision).copied().flatten();
        if proven_at.is_some_and(|proven_at| proven_at <= pod.created) {
            return None;
        }
        let pending = |reason: &str| Some(Objection { standing: Standing::Pending, reason: reason.to_owned() });
        let unhealthy = |reason: &str| Some(Objection { standing: Standing::Unhealthy, reason: reason.to_owned() });
        match self.health(pod)? {
            Health::Healthy if self.is_proven_healthy(pod) => None,
            Health::Healthy => pending("has only just started, and an earlier pod has failed with it"),
            Health::Starting | Health::NeverReady | Health::StillCrashing(_) if has_healthy_replica => None,
            Health::Crashing(container) | Health::StillCrashing(container) => {
                unhealthy(&format!("has crashed since the change: read the previous log of its container {container}"))
            }
            // Its init containers are still at work.
            _ if !pod.is_running => None,
            Health::Starting => pending("is not ready yet"),
            Health::NeverReady | Health::TurnedUnready => unhealthy("is unready since the change"),
            Health::OtherwiseUnready if healthy.is_empty() => pending("is unready, and no other pod is healthy"),
            Health::OtherwiseUnready => None,
        }
    }
}

/// The application may run a follower of its own for the same key. The worse report comes later, and so it is kept.
pub(crate) fn reports_by_name<'a>(
    reports: &'a [FollowerStatus],
    application: &str,
) -> BTreeMap<&'a str, &'a FollowerStatus> {
    let mut own: Vec<_> = reports.iter().filter(|report| report.application == application).collect();
    own.sort_by_key(|report| reported_standing(report));
    own.into_iter().map(|report| (&*report.name, report)).collect()
}

fn reported_standing(report: &FollowerStatus) -> Standing {
    match report.state {
        FollowerState::Applied => Standing::Applied,
        FollowerState::Pending => Standing::Pending,
        FollowerState::Refused => Standing::Refused,
    }
}

fn why_without_report(entry: &FileEntry, annotation: &str) -> &'static str {
    if entry.is_in(annotation) {
        "has not reported: if that lasts, read the log of its container overlay-files"
    } else if annotation == labels::NO_SIDECAR_ON_HOST_NETWORK {
        "gets no files, because it uses hostNetwork: remove that, or the label"
    } else {
        "needs a restart, since it is older than its entry in files. If its manifest came from inject, run that again first"
    }
}
