//! Reports the conditions and the findings in the status of an OverlayNode.
//!
//! A condition's reason decides the level and the remedy. For example, `Progressing` is a warning until it has lasted
//! too long, whereas `CrashLooping` is an error at once. An operator of another version may write a reason that this
//! program doesn't know. That is an error, with a general remedy.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use overlay_api::build::{labels, names};
use overlay_api::reason::Reason;
use overlay_api::resource::{OverlayNode, OverlayNodeStatus};

use super::report::Report;

/// A mesh that is not ready for this long is stuck, even if its status reports progress.
const STUCK_AFTER: SignedDuration = SignedDuration::from_hours(1);
/// Pods restart one at a time, so a mesh gets this long for each pod if that adds up to more.
const STUCK_AFTER_PER_POD: SignedDuration = SignedDuration::from_secs(30);

/// The remedy for pods that are stuck in terminating.
pub(super) const FREE_STUCK_PODS: &str = "bring their nodes back; or, once a machine is known to be off, run `kubectl taint node NODE \
    node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`: see \"A node is down\" in charts/overlay-operator/RUNBOOK.md";

/// Reports the conditions `Ready` and `TrustReady` if they are not true, or if the mesh is paused.
///
/// A paused mesh is reported even if it is ready, because no change of its spec is applied.
pub(super) fn conditions(node: &OverlayNode, status: &OverlayNodeStatus, now: Timestamp, report: &mut Report) {
    let conditions = ["Ready", "TrustReady"].into_iter().filter_map(|kind| status.condition(kind));
    let is_paused = |condition: &Condition| Reason::parse(&condition.reason) == Some(Reason::Paused);
    let mut notable: Vec<_> =
        conditions.filter(|condition| condition.status != "True" || is_paused(condition)).collect();
    // One cause, such as a missing CA, may show in both conditions.
    notable.dedup_by_key(|condition| condition.reason.clone());

    let stuck_after = STUCK_AFTER.max(STUCK_AFTER_PER_POD.saturating_mul(node.spec.replicas));
    for condition in notable {
        let message = format!("{}: {}: {}", names::mesh_id(node), condition.reason, condition.message);
        let is_stuck = now.duration_since(condition.last_transition_time.0) > stuck_after;
        match Reason::parse(&condition.reason) {
            Some(Reason::Paused) => report.warning(message, "remove spec.paused when the repair is done"),
            Some(Reason::Progressing | Reason::ConfigPending | Reason::WaitingForMesh | Reason::AwaitingCollection)
                if is_stuck =>
            {
                report.error(format!("{message}; not ready for over an hour"), remedy(node, condition));
            }
            // This wait may not end by itself, for example if no other daemon has room for the data.
            Some(Reason::WaitingForMesh) => report.warning(message, format!("wait, or {}", remedy(node, condition))),
            Some(Reason::Progressing | Reason::ConfigPending | Reason::AwaitingCollection) => {
                report.warning(message, "wait, and check again")
            }
            _ => report.error(message, remedy(node, condition)),
        }
    }
}

/// Reports the findings about links, zones and the entries of ConfigMaps, during which `Ready` may be true.
pub(super) fn findings(node: &OverlayNode, status: &OverlayNodeStatus, report: &mut Report) {
    for finding in status.findings.iter().filter(|finding| !finding.kind.is_about_values()) {
        // A partition lacks a remedy if nothing points to its cause.
        let remedy = finding.remedy.as_deref().unwrap_or("check DNS, network policies and spec.peers.static");
        report.warning(format!("{}: {}", names::mesh_id(node), finding.problem), remedy);
    }
}

/// What the user can do about a condition that is not true.
fn remedy(node: &OverlayNode, condition: &Condition) -> String {
    let reason = &condition.reason;
    let namespace = names::namespace(node);
    let pods = format!("-n {namespace} -l {}={}", labels::NAME, names::name(node));
    let has_volume_claims = node.spec.storage.as_ref().is_some_and(|storage| storage.storage_class_name.is_some());
    match Reason::parse(reason) {
        Some(Reason::ImagePullFailed) => "correct spec.image, the chart's daemonImage or spec.imagePullSecrets".to_owned(),
        Some(Reason::QuotaExceeded) => {
            format!("raise what `kubectl describe quota -n {namespace}` shows, or change spec.resources")
        }
        // A pod is also unschedulable while its PersistentVolumeClaim gets no volume.
        Some(Reason::Unschedulable) if has_volume_claims => {
            format!("`kubectl describe pvc -n {namespace}` shows whether spec.storage gets volumes; if so, add nodes")
        }
        Some(Reason::Unschedulable) => {
            "uncordon or add nodes, or ask for less in spec.resources, nodeSelector and affinity".to_owned()
        }
        // The condition's message says what the wait protects: stored objects, values, or sessions between daemons.
        Some(Reason::WaitingForMesh) => {
            "for objects add a replica or capacity, or remove some; for values do what the message says; for sessions check the network"
                .to_owned()
        }
        Some(Reason::StuckTerminating) => FREE_STUCK_PODS.to_owned(),
        Some(Reason::CrashLooping) => format!("`kubectl logs {pods} --previous` shows the error"),
        // The daemons run and say that they are not ready. The "failed condition" is one of their readiness checks.
        Some(Reason::NotReady) => format!("`kubectl logs {pods} --tail=100` names the failed condition"),
        Some(Reason::Progressing | Reason::DaemonsNotReady | Reason::VolumeNotMounted | Reason::ContainerNotCreated) => {
            format!("`kubectl describe pods {pods}` shows why")
        }
        _ => format!("mend what the message names: see {reason} in charts/overlay-operator/docs/troubleshooting.md"),
    }
}
