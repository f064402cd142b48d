//! Gives a pod the pod-level limits that Kubernetes would derive for it without a sidecar.
//!
//! Since 1.37, the API server completes a pod that has some pod-level resources. If all containers have a limit of cpu or
//! memory, the pod gets their sum as its limit, or its own request if that is higher. This happens after admission, so the
//! injected containers would count. Since 1.38, their limit of zero would even leave the pod without a limit.
//!
//! The admission policies in `charts/overlay-operator/templates/injection.yaml` do the same: change both.

use std::collections::BTreeMap;

use overlay_api::k8s::pod_json::list;
use overlay_api::resource::quantity_nanos;
use serde_json::Value;

use super::pod::stated_amount;
use super::undo;

pub(super) const NANOS_PER_UNIT: i128 = 1_000_000_000;

/// Pod-level limits by the name of their resource, in billionths.
#[derive(Debug, Default)]
pub(super) struct DerivedLimits(BTreeMap<&'static str, i128>);

impl DerivedLimits {
    /// The limits of the pod `spec`, which has its containers' defaults, but no sidecar yet.
    ///
    /// Versions of Kubernetes disagree about a container of the user with a limit of zero, so that is left to them.
    pub(super) fn of(spec: &Value) -> Self {
        let mut limits = BTreeMap::new();
        for name in ["cpu", "memory"] {
            let has_zero = all_containers(spec).any(|container| amount(container, "limits", name) == Some(0));
            if !has_zero && let Some(limit) = derive(spec, name) {
                limits.insert(name, limit);
            }
        }
        Self(limits)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Raises each limit to the requests of the containers in `spec`, which now has the injected ones too. A LimitRange may
    /// have given these a request, and a pod that requests more than its limit is invalid.
    pub(super) fn cover_requests(&mut self, spec: &Value) {
        for (name, limit) in &mut self.0 {
            *limit = aggregate(spec, "requests", name).max(*limit);
        }
    }

    pub(super) fn write(&self, spec: &mut Value) {
        for (name, limit) in &self.0 {
            // The API server reports `limits` that are no map.
            if let limits @ (Value::Null | Value::Object(_)) = &mut spec["resources"]["limits"] {
                limits[name] = quantity(*limit).into();
            }
        }
    }

    /// Records the limits in the pod, so that the next run derives them anew.
    pub(super) fn record(&self, pod: &mut Value) {
        let limits = self.0.iter().map(|(name, limit)| ((*name).to_owned(), quantity(*limit)));
        undo::record_pod_limits(pod, limits.collect());
    }
}

/// Whether the containers share pod-level resources. Pod-level limits of swap or of processes don't count.
pub(super) fn has_pod_level_resources(spec: &Value) -> bool {
    let maps = ["requests", "limits"].into_iter().filter_map(|kind| spec["resources"][kind].as_object());
    maps.flatten().any(|(name, _)| name == "cpu" || name == "memory" || name.starts_with("hugepages-"))
}

/// The limit of the resource `name` that Kubernetes 1.37 derives for the pod `spec`, in billionths.
pub(super) fn derive(spec: &Value, name: &str) -> Option<i128> {
    let is_stated = amount(spec, "limits", name).is_some();
    let all_have_limits = all_containers(spec).all(|container| amount(container, "limits", name).is_some());
    if is_stated || !all_have_limits || !has_pod_level_resources(spec) {
        return None;
    }
    let request = amount(spec, "requests", name).unwrap_or_default();
    Some(aggregate(spec, "limits", name).max(request))
}

/// The highest sum of the `requests` or `limits` of containers that run at the same time. An init container runs beside
/// the native sidecars before it.
fn aggregate(spec: &Value, kind: &str, name: &str) -> i128 {
    let of = |container| amount(container, kind, name).unwrap_or_default();
    let mut sidecars: i128 = 0;
    let mut peak = 0;
    for container in list(&spec["initContainers"]) {
        let running = sidecars.saturating_add(of(container));
        peak = peak.max(running);
        if container["restartPolicy"] == "Always" {
            sidecars = running;
        }
    }
    list(&spec["containers"]).iter().map(of).fold(sidecars, i128::saturating_add).max(peak)
}

fn all_containers(spec: &Value) -> impl Iterator<Item = &Value> {
    list(&spec["containers"]).iter().chain(list(&spec["initContainers"]))
}

/// An amount in the `requests` or `limits` of a pod's spec or of a container, in billionths.
fn amount(owner: &Value, kind: &str, name: &str) -> Option<i128> {
    quantity_nanos(&stated_amount(owner, kind, name)?)
}

/// Writes billionths as a quantity, rounded up to thousandths as the API server stores it.
fn quantity(nanos: i128) -> String {
    const MEBI: u128 = 1_000 << 20;
    let thousandths = nanos.unsigned_abs().div_ceil(1_000_000);
    if thousandths.is_multiple_of(MEBI) {
        format!("{}Mi", thousandths / MEBI)
    } else if thousandths.is_multiple_of(1_000) {
        (thousandths / 1_000).to_string()
    } else {
        format!("{thousandths}m")
    }
}
