//! Simple questions about the state of a pod. For questions about its spec, see [`super::pod_json`].

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// How long after the grace period a busy kubelet may take to remove a pod.
const CLEANUP_TIME: SignedDuration = SignedDuration::from_secs(60);

/// The pod's condition of this type, such as `PodScheduled`.
pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == type_)
}

/// Whether the pod's condition of this type exists and is true.
pub fn is_true(pod: &Pod, type_: &str) -> bool {
    condition(pod, type_).is_some_and(|condition| condition.status == "True")
}

/// Whether the condition `Ready` is true. A terminating pod may still be ready.
pub fn is_ready(pod: &Pod) -> bool {
    is_true(pod, "Ready")
}

/// The pod's `status.phase`, such as `Pending`.
pub fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// Whether the phase is `Running`. That includes a pod whose containers crash and restart.
pub fn is_running(pod: &Pod) -> bool {
    phase(pod) == Some("Running")
}

/// Whether the pod is being deleted. Its containers may run until the grace period ends.
pub fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Whether the pod should have been gone for a while. `deletionTimestamp` is the end of its grace period.
pub fn is_stuck_terminating(pod: &Pod, now: Timestamp) -> bool {
    pod.metadata.deletion_timestamp.as_ref().is_some_and(|due| now.duration_since(due.0) > CLEANUP_TIME)
}
