//! Finds the HorizontalPodAutoscalers that never scale out because of the injected containers.
//!
//! A metric of the type `Resource` divides a pod's usage by the requests of all its containers and native sidecars. The
//! injected containers are nearly idle, so they lower the utilization that the pod can reach.
//!
//! For example, a program has a request and a limit of 500m, and the injected containers request 400m. At its limit,
//! the pod counts as 55 %, and never reaches a target of 70 %. An autoscaler is reported only if the pod could reach
//! the target without the injected containers.

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use kube::api::DynamicObject;
use overlay_api::build::names;
use overlay_api::k8s::owners;
use overlay_api::k8s::pod_json::{list, text};
use overlay_api::resource::quantity_nanos;

use super::report::Report;

/// By default, Kubernetes ignores a utilization that is within this fraction of the target.
const DEFAULT_TOLERANCE: f64 = 0.1;

/// A HorizontalPodAutoscaler.
pub(super) struct Autoscaler {
    namespace: String,
    name: String,
    workload_kind: String,
    workload_name: String,
    /// The autoscaler scales out only if the utilization exceeds a target by more than this fraction of the target.
    tolerance: f64,
    /// The targets for the utilization of whole pods. Other metrics are left out.
    targets: Vec<Target>,
}

struct Target {
    resource: String,
    percent: f64,
}

impl Autoscaler {
    /// Reads an autoscaler. The object is untyped, since the oldest supported API has no `tolerance`. None if the
    /// object has no namespace.
    pub(super) fn new(object: DynamicObject) -> Option<Self> {
        let spec = &object.data["spec"];
        let targets = list(&spec["metrics"]).iter().filter_map(|metric| {
            let percent = metric["resource"]["target"]["averageUtilization"].as_f64()?;
            Some(Target { resource: text(&metric["resource"]["name"]).to_owned(), percent })
        });
        Some(Self {
            namespace: object.namespace()?,
            name: object.name_any(),
            workload_kind: text(&spec["scaleTargetRef"]["kind"]).to_owned(),
            workload_name: text(&spec["scaleTargetRef"]["name"]).to_owned(),
            tolerance: amount(text(&spec["behavior"]["scaleUp"]["tolerance"])).unwrap_or(DEFAULT_TOLERANCE),
            targets: targets.collect(),
        })
    }

    /// Whether `pod` belongs to the autoscaler's workload. A Deployment or a similar kind owns its pods through a
    /// ReplicaSet with the name `WORKLOAD-HASH`.
    fn scales(&self, pod: &ScaledPod) -> bool {
        let is_owner = pod.owner_kind == self.workload_kind && pod.owner_name == self.workload_name;
        // Those two kinds own their pods directly, so a ReplicaSet with a similar name is not theirs.
        let owns_replica_set = pod.owner_kind == "ReplicaSet"
            && !["ReplicaSet", "StatefulSet"].contains(&self.workload_kind.as_str())
            && pod.owner_name.rsplit_once('-').is_some_and(|(name, _)| name == self.workload_name);
        pod.namespace == self.namespace && (is_owner || owns_replica_set)
    }
}

/// A pod that has a controller, as an autoscaler sees it.
pub(super) struct ScaledPod {
    namespace: String,
    owner_kind: String,
    owner_name: String,
    /// The highest utilization that the pod can reach, for each resource for which it has one.
    ceilings: Vec<Ceiling>,
}

impl ScaledPod {
    /// None if the pod has no controller, since no autoscaler can then scale it.
    pub(super) fn new(pod: &Pod) -> Option<Self> {
        let owner = owners::controller(pod)?;
        let spec = pod.spec.as_ref()?;
        // Both injected containers are native sidecars: init containers that keep running.
        let sidecars = spec
            .init_containers
            .iter()
            .flatten()
            .filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let containers: Vec<&Container> = spec.containers.iter().chain(sidecars).collect();
        Some(Self {
            namespace: pod.namespace()?,
            owner_kind: owner.kind.clone(),
            owner_name: owner.name.clone(),
            ceilings: ["cpu", "memory"].into_iter().filter_map(|name| Ceiling::of(&containers, name)).collect(),
        })
    }
}

/// The utilization of one resource, in percent, if the user's containers are at their limits.
struct Ceiling {
    resource: &'static str,
    with_injected: f64,
    without_injected: f64,
}

impl Ceiling {
    /// Returns None if any container has no request, because Kubernetes then computes no utilization. Also returns None
    /// if a container of the user has no limit, because the utilization then has no ceiling.
    fn of(containers: &[&Container], resource: &'static str) -> Option<Self> {
        let mut limits = 0.0;
        let mut requests = 0.0;
        let mut injected_requests = 0.0;
        for container in containers {
            let resources = container.resources.as_ref()?;
            let Quantity(request) = resources.requests.as_ref()?.get(resource)?;
            if [names::SIDECAR_CONTAINER, names::FILES_CONTAINER].contains(&container.name.as_str()) {
                // The injected containers are taken to be idle, so their limits don't count.
                injected_requests += amount(request)?;
            } else {
                let Quantity(limit) = resources.limits.as_ref()?.get(resource)?;
                limits += amount(limit).filter(|limit| *limit > 0.0)?;
                requests += amount(request)?;
            }
        }
        let with_injected = 100.0 * limits / (requests + injected_requests);
        Some(Self { resource, with_injected, without_injected: 100.0 * limits / requests })
    }

    /// Whether only the injected containers keep the utilization from exceeding `threshold`. Kubernetes rounds the
    /// utilization down to a whole percent.
    fn is_capped_by_injection(&self, threshold: f64) -> bool {
        self.with_injected.floor() <= threshold && threshold < self.without_injected.floor()
    }
}

/// Parses a Kubernetes quantity: `500m` is 0.5.
fn amount(quantity: &str) -> Option<f64> {
    quantity_nanos(quantity).map(|nanos| nanos as f64 / 1e9)
}

/// Warns of each target that the injected containers put out of reach.
pub(super) fn judge(autoscaler: &Autoscaler, pods: &[&ScaledPod], report: &mut Report) {
    let Autoscaler { namespace, name, tolerance, targets, .. } = autoscaler;
    for Target { resource, percent } in targets {
        let threshold = percent + percent * tolerance;
        let mut ceilings = pods.iter().filter(|pod| autoscaler.scales(pod)).flat_map(|pod| &pod.ceilings);
        if let Some(ceiling) =
            ceilings.find(|ceiling| ceiling.resource == resource && ceiling.is_capped_by_injection(threshold))
        {
            report.warning(
                format!(
                    "HorizontalPodAutoscaler {namespace}/{name} never scales out on {resource}: a pod at its limits counts as \
                     {:.0} % because of the requests of the injected containers, and the target of {percent} % needs more than {} %",
                    ceiling.with_injected.floor(),
                    threshold.floor(),
                ),
                "change that metric to the type ContainerResource, with the name of the program's container",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// A pod that reaches 55 %, and an autoscaler with a target of 70 %.
    fn stuck() -> Value {
        let cpu = |amount| json!({ "requests": { "cpu": amount }, "limits": { "cpu": amount } });
        let injected = |name| json!({ "name": name, "restartPolicy": "Always", "resources": cpu("200m") });
        let owner = json!({ "kind": "ReplicaSet", "name": "web-5d4f", "controller": true });
        json!({
            "pod": { "metadata": { "namespace": "shop", "ownerReferences": [owner] }, "spec": {
                "containers": [{ "name": "app", "resources": cpu("500m") }],
                "initContainers": [injected("overlay-sidecar"), injected("overlay-files"), { "name": "prepare" }],
            }},
            "hpa": { "metadata": { "namespace": "shop", "name": "web" }, "spec": {
                "scaleTargetRef": { "kind": "Deployment", "name": "web" }, "behavior": {},
                "metrics": [{ "resource": { "name": "cpu", "target": { "averageUtilization": 70 } } }],
            }},
        })
    }

    #[test]
    fn only_a_target_that_the_injected_containers_put_out_of_reach_is_named() {
        let target = "/hpa/spec/metrics/0/resource/target/averageUtilization";
        for (pointer, value, is_named) in [
            (target, json!(70), true),
            (target, json!(50), true),
            (target, json!(49), false),
            (target, json!(95), false),
            ("/hpa/spec/behavior", json!({ "scaleUp": { "tolerance": "500m" } }), false),
            ("/hpa/spec/metrics/0", json!({ "containerResource": { "target": { "averageUtilization": 70 } } }), false),
            ("/hpa/spec/metrics/0/resource/name", json!("memory"), false),
            ("/hpa/spec/scaleTargetRef", json!({ "kind": "ReplicaSet", "name": "web-5d4f" }), true),
            ("/hpa/spec/scaleTargetRef/kind", json!("StatefulSet"), false),
            ("/hpa/metadata/namespace", json!("other"), false),
            ("/pod/metadata/ownerReferences/0/name", json!("web-cache-5d4f"), false),
            ("/pod/spec/containers/0/resources/limits", json!({}), false),
            ("/pod/spec/containers/0/resources/limits/cpu", json!("1"), false),
        ] {
            let mut objects = stuck();
            *objects.pointer_mut(pointer).unwrap() = value.clone();
            let autoscaler = Autoscaler::new(from_value(objects["hpa"].take()).unwrap()).unwrap();
            let pod = ScaledPod::new(&from_value(objects["pod"].take()).unwrap()).unwrap();
            let mut report = Report::default();
            judge(&autoscaler, &[&pod], &mut report);
            assert_eq!(report.findings().len(), usize::from(is_named), "{pointer}: {value}\n{report}");
        }
    }
}
