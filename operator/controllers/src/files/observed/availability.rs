//! Reads from a pod's conditions since when it is down, and whether its node is to blame. Performs no I/O.
//!
//! A canary whose node loses power turns unready, but that must not roll back a good version. The pod itself shows the
//! difference: on an unreachable node, `Ready` is false while `ContainersReady` stays true.
//! Only the kubelet sets `ContainersReady`. When the kubelet stops answering, Kubernetes' node controller clears only
//! `Ready`.
//!
//! A pod is *down* while unready.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use overlay_api::k8s::pods::{condition, is_ready, is_true};

use super::vitals::transition_time;

/// The kubelet sets a pod's start time and its first conditions together, and both are rounded to seconds.
/// So two times that differ by no more than this may be the same moment.
const ROUNDING: SignedDuration = SignedDuration::from_secs(1);
/// The values of `status.reason` for pods that the kubelet stops, or does not admit, while its node shuts down.
const SHUTDOWN_REASONS: [&str; 2] = ["Terminated", "NodeShutdown"];

/// The facts about a pod's readiness from which a rollout decides whether a new version is to blame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Availability {
    /// When the pod turned unready, or started if it was never ready. None while the pod is ready.
    pub(crate) down_since: Option<Timestamp>,
    /// Whether the pod has ever been ready. This tells a pod that has stopped working from one that never worked.
    pub(crate) was_ready: bool,
    /// Whether the pod's node is unreachable or shuts down. A rollout replaces such a canary with another pod.
    pub(crate) has_lost_node: bool,
}

impl Availability {
    pub(crate) fn of(pod: &Pod) -> Self {
        let status = pod.status.as_ref();
        if is_ready(pod) {
            return Self { down_since: None, was_ready: true, has_lost_node: false };
        }
        // A pod that no kubelet has started yet has no start time, and may have no `Ready` condition. Its creation time
        // stands in for both.
        let created = pod.creation_timestamp().map(|time| time.0).unwrap_or_default();
        let started = status.and_then(|status| status.start_time.as_ref()).map_or(created, |time| time.0);
        let down_since = condition(pod, "Ready").and_then(transition_time).unwrap_or(created);

        // A kubelet clears `Ready` only for an unready container or readiness gate. If there is neither, the node
        // controller has cleared it.
        let mut gates = pod.spec.iter().flat_map(|spec| &spec.readiness_gates).flatten();
        let is_unreachable = is_true(pod, "ContainersReady") && gates.all(|gate| is_true(pod, &gate.condition_type));
        // A node that shuts down gracefully stops the containers first, so only the pod's reason shows the cause.
        let is_shut_down =
            status.and_then(|status| status.reason.as_deref()).is_some_and(|reason| SHUTDOWN_REASONS.contains(&reason));
        Self {
            down_since: Some(down_since),
            // In a pod that was never ready, the condition still has the time of the pod's start.
            was_ready: down_since.duration_since(started) > ROUNDING,
            has_lost_node: is_unreachable || is_shut_down,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unready_pod_is_told_from_one_on_a_lost_node() {
        for (case, minute, containers, gate, reason, was_ready, has_lost_node) in [
            ("it is starting", 0, "False", "False", None, false, false),
            ("its probe fails", 5, "False", "True", None, true, false),
            ("its load balancer finds it unhealthy", 5, "True", "False", None, true, false),
            ("it has used too much memory", 5, "False", "True", Some("Evicted"), true, false),
            ("its node does not answer", 5, "True", "True", None, true, true),
            ("its node shuts down", 5, "False", "True", Some("Terminated"), true, true),
        ] {
            let conditions = json!([
                { "type": "Ready", "status": "False", "lastTransitionTime": format!("2026-01-01T00:0{minute}:00Z") },
                { "type": "ContainersReady", "status": containers },
                { "type": "gate", "status": gate },
            ]);
            let pod = json!({
                "spec": { "containers": [], "readinessGates": [{ "conditionType": "gate" }] },
                "status": { "startTime": "2026-01-01T00:00:00Z", "reason": reason, "conditions": conditions },
            });
            let found = Availability::of(&serde_json::from_value(pod).unwrap());
            assert_eq!((found.was_ready, found.has_lost_node), (was_ready, has_lost_node), "{case}");
        }
    }
}
