//! Maintains `lastChange` of a key: when its version came, and which applications have failed on it. Performs no I/O.
//!
//! Counting the present pods is not enough. For example, if the only pod crashes on a version and is then deleted, "0
//! of 0 pods" would look like success. So a failure is remembered until another pod disproves it, or the version
//! changes. `lastChange` is a part of the status, so it outlasts the pods, the mesh and the operator.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use overlay_files::status::KeyStatus;

use super::pod_state::{CountedPod, PodFileState};
use crate::api::{FileChange, FileFailure};

/// The change that has led to the `present` value. Writing the same files again is no change.
pub(super) fn last_change(previous: Option<&FileChange>, present: Option<&KeyStatus>) -> Option<FileChange> {
    let is_new = |write: &FileChange| previous.is_none_or(|previous| previous.content != write.content);
    present.and_then(latest_write).filter(is_new).or_else(|| previous.cloned())
}

/// Describes the last write of `value`. Its time is cut to whole seconds, like the times in a pod's status.
fn latest_write(value: &KeyStatus) -> Option<FileChange> {
    let seconds = i64::try_from(value.version?.unix_ms() / 1_000).ok()?;
    let time = Time(Timestamp::from_second(seconds).ok()?);
    Some(FileChange { content: value.content?.to_string(), time, failures: Vec::new() })
}

/// The failure to remember for an application. The `known` failure is forgotten only once a pod has applied the version
/// and no pod fails.
pub(super) fn failure(application: &str, known: Option<&FileFailure>, pods: &[CountedPod]) -> Option<FileFailure> {
    let failing = pods.iter().filter(|pod| pod.state.is_failure());
    // Prefer an unhealthy pod to a refusal, because a crash also casts doubt on the pod's successors.
    let Some(failed) = failing.min_by_key(|pod| pod.state) else {
        return known.filter(|known| !pods.iter().any(|pod| disproves(pod, known))).cloned();
    };
    let behind = failed.behind.as_ref()?;
    Some(FileFailure {
        application: application.to_owned(),
        refused: failed.state == PodFileState::Refused,
        message: format!("{} {}", behind.pod, behind.reason),
    })
}

/// Whether `pod` shows that the version works after all. A Job cannot disprove a crash, because its health is not
/// judged.
fn disproves(pod: &CountedPod, failure: &FileFailure) -> bool {
    pod.state == PodFileState::Applied && (failure.refused || !pod.is_job)
}
