//! Finds the daemons that are missing, and judges how unusual their absence is. Performs no I/O.
//!
//! Pods are missing in every start and restart, and are unschedulable while an autoscaler adds nodes. GitOps tools fail
//! a release as soon as the mesh is `Degraded`, so these times leave room for that.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use overlay_api::build::names;
use overlay_api::k8s::pods::{condition, is_ready, is_stuck_terminating, is_terminating};
use overlay_api::resource::OverlayNode;

use crate::mesh::daemons::container_status;

/// How long an established daemon may lack a node, or be unready after it was ready.
const REPLACEMENT_TIME: SignedDuration = SignedDuration::from_secs(90);
/// How long any daemon may take to start. A Deployment's deadline for progress is the same.
const START_DEADLINE: SignedDuration = SignedDuration::from_mins(10);

/// A daemon that is not ready, or whose pod is stuck.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissingDaemon {
    pub name: String,
    pub ordinal: u32,
    pub absence: Absence,
    /// If it has no pod, the first diagnosis that found none.
    pub without_pod_since: Option<Timestamp>,
}

/// How long a daemon has been missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// No longer than a start or a restart may take.
    Ordinary,
    /// Too long for a daemon that has been ready before, but not for a new one.
    Prolonged,
    /// Too long for any daemon.
    Overdue,
}

/// The missing ones of the first `replicas` daemons, and any further ones that a scale-down has not got rid of.
/// `previous` is the result of the last diagnosis.
pub(super) fn missing_daemons(
    node: &OverlayNode,
    pods: &[Pod],
    replicas: i32,
    previous: &[MissingDaemon],
    now: Timestamp,
) -> Vec<MissingDaemon> {
    let by_ordinal: BTreeMap<u32, &Pod> = pods.iter().filter_map(|pod| Some((ordinal(pod)?, pod))).collect();
    let without_pod: BTreeMap<u32, Timestamp> =
        previous.iter().filter_map(|daemon| Some((daemon.ordinal, daemon.without_pod_since?))).collect();
    let replicas = replicas.unsigned_abs();
    let surplus = by_ordinal.range(replicas..).map(|(ordinal, _)| *ordinal);
    let mut missing = Vec::new();
    for ordinal in (0..replicas).chain(surplus) {
        let pod = by_ordinal.get(&ordinal);
        let without_pod_since = pod.is_none().then(|| without_pod.get(&ordinal).copied().unwrap_or(now));
        let absence = match pod {
            None if without_pod_since.is_some_and(|since| now.duration_since(since) >= START_DEADLINE) => {
                Some(Absence::Overdue)
            }
            None => Some(Absence::Ordinary),
            // Nobody waits for a surplus pod to get ready.
            Some(pod) if ordinal >= replicas && !is_terminating(pod) => absence(pod, now).and(Some(Absence::Ordinary)),
            Some(pod) => absence(pod, now),
        };
        if let Some(absence) = absence {
            missing.push(MissingDaemon { name: names::daemon(node, ordinal), ordinal, absence, without_pod_since });
        }
    }
    missing
}

fn ordinal(pod: &Pod) -> Option<u32> {
    pod.name_any().rsplit_once('-')?.1.parse().ok()
}

/// None for a pod that serves.
fn absence(pod: &Pod, now: Timestamp) -> Option<Absence> {
    // A daemon is unready for its whole drain, which may be long.
    if is_terminating(pod) {
        return Some(if is_stuck_terminating(pod, now) { Absence::Overdue } else { Absence::Ordinary });
    }
    if is_ready(pod) {
        return None;
    }
    let turned_unready = condition(pod, "Ready").and_then(|ready| ready.last_transition_time.as_ref());
    let since = turned_unready.or(pod.metadata.creation_timestamp.as_ref()).map_or(now, |time| time.0);
    let is_unschedulable = condition(pod, "PodScheduled").is_some_and(|scheduled| scheduled.status == "False");
    // A new pod is unready from before the start of its container.
    let was_ready = running_since(pod).is_some_and(|started| started < since);
    Some(match now.duration_since(since) {
        unready if unready >= START_DEADLINE => Absence::Overdue,
        unready if unready >= REPLACEMENT_TIME && (is_unschedulable || was_ready) => Absence::Prolonged,
        _ => Absence::Ordinary,
    })
}

fn running_since(pod: &Pod) -> Option<Timestamp> {
    Some(container_status(pod)?.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0)
}

#[cfg(test)]
mod tests {
    use overlay_api::resource::OverlayNodeSpec;
    use serde_json::{Value, json};

    use super::Absence::{Ordinary, Overdue, Prolonged};
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    /// A pod that was created at 0.
    fn pod(ordinal: u32, deleted: Option<i64>, status: &Value) -> Pod {
        let metadata = json!({
            "name": format!("mesh-{ordinal}"), "creationTimestamp": at(0), "deletionTimestamp": deleted.map(at),
        });
        serde_json::from_value(json!({ "metadata": metadata, "status": status })).unwrap()
    }

    /// The status of a pod whose container has run since second 5.
    fn running(ready: &str, since: i64) -> Value {
        json!({
            "conditions": [{ "type": "Ready", "status": ready, "lastTransitionTime": at(since) }],
            "containerStatuses": [{ "name": names::CONTAINER, "state": { "running": { "startedAt": at(5) } } }],
        })
    }

    #[test]
    fn an_absence_grows_more_unusual_with_time() {
        let unschedulable = json!({ "conditions": [{ "type": "PodScheduled", "status": "False" }] });
        for (case, pod, now, expected) in [
            ("ready", pod(0, None, &running("True", 10)), 1_000, None),
            ("waits for an autoscaler", pod(0, None, &unschedulable), 89, Some(Ordinary)),
            ("finds no node", pod(0, None, &unschedulable), 90, Some(Prolonged)),
            ("never finds one", pod(0, None, &unschedulable), 600, Some(Overdue)),
            ("loads its data", pod(0, None, &running("False", 1)), 599, Some(Ordinary)),
            ("never gets ready", pod(0, None, &running("False", 1)), 601, Some(Overdue)),
            ("has just turned unready", pod(0, None, &running("False", 1_000)), 1_089, Some(Ordinary)),
            ("its node is down", pod(0, None, &running("False", 1_000)), 1_090, Some(Prolonged)),
            ("drains for long", pod(0, Some(2_000), &running("False", 1_000)), 2_060, Some(Ordinary)),
            ("does not terminate", pod(0, Some(2_000), &running("True", 10)), 2_061, Some(Overdue)),
        ] {
            assert_eq!(absence(&pod, at(now)), expected, "{case}");
        }
    }

    fn diagnose(pods: &[Pod], previous: &[MissingDaemon], second: i64) -> Vec<MissingDaemon> {
        missing_daemons(&OverlayNode::new("mesh", OverlayNodeSpec::default()), pods, 2, previous, at(second))
    }

    fn absences(missing: &[MissingDaemon]) -> Vec<(u32, Absence)> {
        missing.iter().map(|daemon| (daemon.ordinal, daemon.absence)).collect()
    }

    #[test]
    fn a_surplus_pod_is_overdue_only_if_it_is_stuck() {
        let ready = running("True", 10);
        let unready = running("False", 10);
        let surplus = [pod(2, None, &unready), pod(3, Some(20), &unready), pod(4, None, &ready)];
        let pods = [&[pod(0, None, &ready), pod(1, None, &ready)], &surplus[..]].concat();
        assert_eq!(absences(&diagnose(&pods, &[], 1_000)), [(2, Ordinary), (3, Overdue)]);
    }

    #[test]
    fn each_daemon_may_lack_a_pod_for_ten_minutes() {
        let first = diagnose(&[pod(0, None, &running("True", 10))], &[], 1_000);
        let later = diagnose(&[], &first, 1_599);
        assert_eq!(absences(&later), [(0, Ordinary), (1, Ordinary)]);
        assert_eq!(absences(&diagnose(&[], &later, 1_600)), [(0, Ordinary), (1, Overdue)]);
    }
}
