//! Maintains `lastChange` of a key: when its version came, and which applications have failed on it. Performs no I/O.
//!
//! Counting the present pods is not enough. For example, if the only pod crashes on a version and is then deleted, "0
//! of 0 pods" would look like success. So a failure is remembered until another pod disproves it, or the version
//! changes. `lastChange` is a part of the status, so it outlasts the pods, the mesh and the operator.
//!
//! A pod *fails* on a version in one of two ways: it refuses the files, or its program becomes unhealthy with them.
//! A `FileFailure` records one such pod for each application, and its `refused` says which way it was. A pod of the
//! same application *disproves* the failure by applying the version, while no other pod fails.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::{FileChange, FileFailure, PodBehind};
use overlay_files::status::KeyStatus;

use super::objection::PodFileState;
use super::pod_state::CountedPod;

/// Returns the key's new `lastChange`, given the `previous` one and the key's `present` value in the mesh.
///
/// - `present` is None if the key has no value, no daemon has answered, or the mesh does not show the operator's last
///   write yet. The previous change then stays, with its failures.
/// - If the same files were written again, the previous change stays too.
/// - Different files are a new change, which begins without failures.
///
/// Returns None until the key has first had a value.
pub(super) fn last_change(previous: Option<&FileChange>, present: Option<&KeyStatus>) -> Option<FileChange> {
    let Some(write) = present.and_then(latest_write) else { return previous.cloned() };
    match previous {
        Some(previous) if previous.is_to(&write.content) => {
            Some(FileChange { content: write.content, ..previous.clone() })
        }
        Some(_) | None => Some(write),
    }
}

/// Describes the last write of `value`. Its time is cut to whole seconds, like the times in a pod's status.
/// None if the key is absent or unknown.
fn latest_write(value: &KeyStatus) -> Option<FileChange> {
    let written_at = value.version?;
    let seconds = i64::try_from(written_at.unix_ms() / 1_000).ok()?;
    let time = Time(Timestamp::from_second(seconds).ok()?);
    Some(FileChange { content: value.content?.to_string(), time, failures: Vec::new() })
}

/// Returns the failure to remember for an application with these `pods`. None if it has not failed, or has recovered.
///
/// A pod that fails now replaces the `remembered` failure. Otherwise, that failure stays until a pod disproves it.
pub(super) fn failure_to_remember(
    application: &str,
    remembered: Option<&FileFailure>,
    pods: &[CountedPod],
) -> Option<FileFailure> {
    // Only one failure is kept, so prefer an unhealthy pod, whose failure is harder to disprove than a refusal. While
    // such a failure is remembered, `pod_health` counts a pod that has only just started as `Pending`, because that pod
    // may yet crash too. A pending pod disproves nothing.
    let first_in = |state| pods.iter().find(|pod| pod.state == state);
    if let Some(failed) = first_in(PodFileState::Unhealthy).or_else(|| first_in(PodFileState::Refused)) {
        return describe_failure(application, failed);
    }
    let remembered = remembered?;
    let is_disproved = pods.iter().any(|pod| disproves(pod, remembered));
    if is_disproved { None } else { Some(remembered.clone()) }
}

/// Builds the status entry for a pod that has failed. The message is the pod's name, followed by the reason.
fn describe_failure(application: &str, failed: &CountedPod) -> Option<FileFailure> {
    // `behind` is set for every pod that has not applied the version, so this never returns None for a failed pod.
    let PodBehind { pod, reason } = failed.behind.as_ref()?;
    Some(FileFailure {
        application: application.to_owned(),
        refused: failed.state == PodFileState::Refused,
        message: format!("{pod} {reason}"),
    })
}

/// Whether `pod` shows that the version works after all. The pod of a Job can disprove only a refusal. Its health is
/// not judged, because its containers end and are retried by design.
fn disproves(pod: &CountedPod, failure: &FileFailure) -> bool {
    pod.state == PodFileState::Applied && (failure.refused || !pod.is_job)
}
