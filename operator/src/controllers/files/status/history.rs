//! Keeps `lastChange` of a key, which is all that one census takes over from the previous one. Performs no I/O.
//!
//! It is a part of the status, so it outlasts the pods, the mesh and the operator.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use overlay_files::status::KeyStatus;

use super::pod_state::{CountedPod, Standing};
use crate::api::{FileChange, FileFailure};

/// The change that has led to the `present` value. Writing the same content again is no change.
pub(crate) fn last_change(previous: Option<&FileChange>, present: Option<&KeyStatus>) -> Option<FileChange> {
    let is_new = |write: &FileChange| previous.is_none_or(|previous| previous.content != write.content);
    present.and_then(latest_write).filter(is_new).or_else(|| previous.cloned())
}

/// The time has whole seconds, as those of pods do.
fn latest_write(value: &KeyStatus) -> Option<FileChange> {
    let seconds = i64::try_from(value.version?.unix_ms() / 1_000).ok()?;
    let time = Time(Timestamp::from_second(seconds).ok()?);
    Some(FileChange { content: value.content?.to_string(), time, failures: Vec::new() })
}

/// The failure to remember for an application. It is forgotten only once a pod has applied the content and none fails.
pub(crate) fn failure(application: &str, known: Option<&FileFailure>, pods: &[CountedPod]) -> Option<FileFailure> {
    let failing = pods.iter().filter(|pod| pod.standing > Standing::Pending);
    // A crash comes before a refusal, since it also casts doubt on the pods that follow.
    let Some(failed) = failing.min_by_key(|pod| pod.standing) else {
        return known.filter(|known| !pods.iter().any(|pod| disproves(pod, known))).cloned();
    };
    let behind = failed.behind.as_ref()?;
    Some(FileFailure {
        application: application.to_owned(),
        refused: failed.standing == Standing::Refused,
        message: format!("{} {}", behind.pod, behind.reason),
    })
}

/// The health of a Job is not judged, so it says nothing about a crash.
fn disproves(pod: &CountedPod, failure: &FileFailure) -> bool {
    pod.standing == Standing::Applied && (failure.refused || !pod.is_job)
}
