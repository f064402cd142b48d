//! Names the pods that stay `Terminating`, with their nodes and zones.
//!
//! Only a pod's kubelet confirms its end, so a pod on a dead node stays, and the StatefulSet can't replace it. The
//! operator never forces that: the node may only be cut off, and two daemons would then have one name.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use overlay_api::k8s::placement::Placement;
use overlay_api::k8s::pods::is_stuck_terminating;
use overlay_api::reason::Reason;
use overlay_api::short_list::short_list;

use crate::mesh::zones::NodeZones;
use crate::problem::Problem;

/// The most pods that the message names.
const MAX_NAMES: usize = 5;

/// The problem, if any of the `pods` is stuck.
pub(super) async fn cause(pods: &[Pod], node_zones: &NodeZones, now: Timestamp) -> Option<Problem> {
    let stuck: Vec<&Pod> = pods.iter().filter(|pod| is_stuck_terminating(pod, now)).collect();
    if stuck.is_empty() {
        return None;
    }
    let mut named = Vec::new();
    for pod in stuck {
        named.push(format!("{}{}", pod.name_any(), placement(pod, node_zones).await));
    }
    let message = format!("stuck in Terminating, as on a node that is down: {}", short_list(&named, MAX_NAMES));
    Some(Problem { reason: Reason::StuckTerminating, message })
}

async fn placement(pod: &Pod, node_zones: &NodeZones) -> Placement {
    let mut placement = Placement::of(pod);
    if placement.zone.is_none()
        && let Some(name) = &placement.node
    {
        placement.zone = node_zones.get().await.get(name).and_then(|node| node.zone.clone());
    }
    placement
}
