//! Decides whether a key's version is to blame for the crashes or the unreadiness of a pod. Performs no I/O.
//!
//! The *change* is the write that gave the key this version. Trouble after it may have another cause, such as a bad
//! node. So a pod is compared with its *replicas*: the pods of the same [`Revision`].

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::{FileChange, FileEntry};

use super::objection::Objection;
use crate::files::observed::health::Health;
use crate::files::observed::revision::Revision;
use crate::files::observed::{ListedPod, Pods};

/// The pod templates that have a healthy pod.
///
/// A program that survives a reload may still be unable to start with the version. Only a pod that has started after
/// the change, and has run for a while, proves that it can. Each template maps to the earliest time of such a proof, or
/// to None if all its healthy pods have started before the change.
pub(super) type HealthyRevisions<'a> = BTreeMap<&'a Revision, Option<Timestamp>>;

/// The inputs for judging the health of one application's pods.
///
/// Call [`Self::healthy_revisions`] once, and pass its result to [`Self::judge`] for each pod.
pub(super) struct HealthEvidence<'a> {
    pub(super) application: &'a str,
    /// The item of the application's `files` that follows the key.
    pub(super) entry: &'a FileEntry,
    pub(super) pods: &'a Pods,
    /// The time of the change, and the applications whose pods have failed on it. None if the key has no value.
    pub(super) change: Option<&'a FileChange>,
    pub(super) now: Timestamp,
}

impl HealthEvidence<'_> {
    /// Finds the revisions that have a healthy, running pod.
    pub(super) fn healthy_revisions(&self) -> HealthyRevisions<'_> {
        let mut healthy = HealthyRevisions::new();
        for pod in self.pods.values().filter(|pod| pod.is_running && self.is_proven_healthy(pod)) {
            // This time is in the future if the pod has not run long enough yet.
            let proven_at = self.change.and_then(|change| pod.vitals.start_is_proven_at(change.time.0));
            let earliest = healthy.entry(&pod.revision).or_default();
            *earliest = [proven_at, *earliest].into_iter().flatten().min();
        }
        healthy
    }

    /// The pod's health since the change. None if that says nothing about the version: the key has no value, the pod
    /// does not get the key, or the pod belongs to a Job, whose containers end and are retried by design.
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
        let failure = self.change.and_then(|change| change.failure_of(self.application));
        let is_suspect = failure.is_some_and(|failure| !failure.refused) && pod.vitals.has_just_started(self.now);
        self.health(pod) == Some(Health::Healthy) && !is_suspect
    }

    /// Objects if the version may have harmed the program.
    ///
    /// Trouble that may have another cause is excused only if other pods are `healthy`. Otherwise the second of two
    /// harmful changes would count as applied, because all pods were already down before it.
    pub(super) fn judge(&self, pod: &ListedPod, healthy: &HealthyRevisions<'_>) -> Option<Objection> {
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
            // A healthy replica excuses a pod that has not been ready since its start, or since before the change.
            // A pod that has turned unready or begun to crash since the change gets no such excuse.
            Health::Starting | Health::NeverReady | Health::StillCrashing(_) if has_healthy_replica => None,
            // Such a pod has not worked before the change either, and a container that cannot be started has no log.
            Health::Crashing(container) | Health::StillCrashing(container) if !pod.availability.was_ready => {
                unhealthy(&format!(
                    "has never been ready, and its container {container} has failed: read its previous log, or \
                     `kubectl describe pod` if it has none"
                ))
            }
            Health::Crashing(container) | Health::StillCrashing(container) => {
                unhealthy(&format!("has crashed since the change: read the previous log of its container {container}"))
            }
            // The phase is not `Running`, for example because init containers still run, so unreadiness is normal.
            // Crashes are matched first, because the crash of an init container does count.
            _ if !pod.is_running => None,
            Health::Starting => pending("is not ready yet"),
            Health::NeverReady | Health::TurnedUnready => unhealthy("is unready since the change"),
            Health::OtherwiseUnready if healthy.is_empty() => pending("is unready, and no other pod is healthy"),
            Health::OtherwiseUnready => None,
        }
    }
}
