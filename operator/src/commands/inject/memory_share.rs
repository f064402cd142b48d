//! Tells the sidecar its share of a pod-level memory limit.
//!
//! In such a pod, the sidecar's container has no limit of its own, which would change the pod's class or its admission. The
//! container inherits the pod's whole limit, and the sidecar can't tell that from its own. So it gets a variable.
//!
//! The admission policy in `charts/overlay-operator/templates/injection.yaml` does the same: change both.

use serde_json::{Value, json};

use super::pod::{self, Position};
use crate::api::quantity_units;
use crate::k8s::pod_json::list;

const VARIABLE: &str = "OVERLAY_MEMORY_LIMIT";
/// The sidecar always gets this fraction of the pod's limit.
const MIN_SHARE_DIVISOR: u64 = 8;

/// The bytes that the sidecar may take in the pod `spec`, which does not have it yet. None without a pod-level limit.
///
/// `chosen` is the limit in `spec.sidecar.resources`. Without one, the sidecar gets what the limits of the pod's running
/// containers and the follower's request leave.
pub(super) fn share(spec: &Value, chosen: Option<u64>, follower_request: u64) -> Option<u64> {
    let pod_limit = limit(spec)?;
    let native_sidecars =
        list(&spec["initContainers"]).iter().filter(|container| container["restartPolicy"] == "Always");
    let running = list(&spec["containers"]).iter().chain(native_sidecars);
    let of_others =
        running.map(|container| limit(container).unwrap_or(pod_limit)).fold(follower_request, u64::saturating_add);
    let rest = pod_limit.saturating_sub(of_others).max(pod_limit / MIN_SHARE_DIVISOR);
    Some(chosen.filter(|bytes| *bytes > 0).unwrap_or(rest))
}

/// The memory limit of a pod's spec or of a container. To the kubelet, 0 is no limit.
fn limit(owner: &Value) -> Option<u64> {
    let bytes = match &owner["resources"]["limits"]["memory"] {
        Value::Number(number) => quantity_units(&number.to_string()),
        other => quantity_units(other.as_str()?),
    };
    bytes.filter(|bytes| *bytes > 0)
}

/// Gives the pod's sidecar this share, in place of that of an earlier injection.
pub(super) fn set(pod: &mut Value, share: Option<u64>) {
    pod::for_each_container(pod, |container| {
        if pod::is_sidecar(container) {
            pod::remove(container, "env", |variable| variable["name"] == VARIABLE);
            if let Some(bytes) = share {
                let variable = json!({ "name": VARIABLE, "value": bytes.to_string() });
                pod::upsert(container, "env", "name", &[variable], Position::Last);
            }
        }
    });
}
