//! Tells the sidecar its share of a pod-level memory limit.
//!
//! In such a pod, the sidecar's container has no limit of its own, which would change the pod's class or its admission. The
//! container inherits the pod's whole limit, and the sidecar can't tell that from its own. So it gets a variable.
//!
//! The admission policy in `charts/overlay-operator/templates/injection.yaml` does the same: change both.

use overlay_api::k8s::pod_json::list;
use overlay_api::resource::quantity_units;
use serde_json::{Value, json};

use super::pod::{self, Position};
use super::pod_limits::{self, NANOS_PER_UNIT};
use super::undo::{self, MEMORY_LIMIT};

/// The sidecar may take this fraction of the pod's limit, however little the other containers leave.
const MIN_SHARE_DIVISOR: u64 = 8;
/// In a small pod it may take more, since it hardly works with less than this.
const MIN_SHARE_BYTES: u64 = 16 << 20;
/// Of what the other containers may take too, the sidecar gets at most this fraction of the pod's limit.
const MAX_SHARE_DIVISOR: u64 = 2;

/// The bytes that the sidecar may take in the pod `spec`, which does not have it yet. None without a pod-level limit.
///
/// The sidecar gets what the limits of the pod's running containers and the follower's request leave. `chosen` is the
/// limit in `spec.sidecar.resources`, which can lower that share. It can raise the share only if the user has left
/// it open: a container has no limit, or the pod's is derived.
pub(super) fn share(spec: &Value, chosen: Option<u64>, follower_request: u64) -> Option<u64> {
    let native_sidecars =
        list(&spec["initContainers"]).iter().filter(|container| container["restartPolicy"] == "Always");
    let running = list(&spec["containers"]).iter().chain(native_sidecars);
    let limits: Vec<_> = running.map(limit).collect();
    let pod_limit = limit(spec).or_else(|| derived_limit(spec))?;
    let of_others = limits.iter().map(|limit| limit.unwrap_or(pod_limit)).fold(follower_request, u64::saturating_add);
    let max_share = pod_limit / MAX_SHARE_DIVISOR;
    let min_share = (pod_limit / MIN_SHARE_DIVISOR).max(MIN_SHARE_BYTES).min(max_share);
    let rest = pod_limit.saturating_sub(of_others).max(min_share);
    let Some(chosen) = chosen.filter(|bytes| *bytes > 0) else { return Some(rest) };
    let are_all_stated = limit(spec).is_some() && limits.iter().all(Option::is_some);
    let ceiling = if are_all_stated { rest } else { rest.max(max_share) };
    Some(chosen.min(ceiling))
}

/// The pod-level limit that Kubernetes may derive for `spec`, in bytes.
fn derived_limit(spec: &Value) -> Option<u64> {
    let bytes = pod_limits::derive(spec, "memory")? / NANOS_PER_UNIT;
    u64::try_from(bytes).ok().filter(|bytes| *bytes > 0)
}

/// The memory limit of a pod's spec or of a container. To the kubelet, 0 is no limit.
fn limit(owner: &Value) -> Option<u64> {
    quantity_units(&pod::stated_amount(owner, "limits", "memory")?).filter(|bytes| *bytes > 0)
}

/// Gives the pod's sidecar a share of so many bytes, and records that for the next run.
pub(super) fn set(pod: &mut Value, bytes: u64) {
    let value = bytes.to_string();
    pod::for_each_container(pod, |container| {
        if pod::is_sidecar(container) {
            let variable = json!({ "name": MEMORY_LIMIT, "value": value });
            pod::upsert(container, "env", "name", &[variable], Position::Last);
        }
    });
    undo::record_memory_share(pod, value);
}
