//! Chooses the cpu and memory of the injected containers, so that the pod stays valid and in its QoS class.
//!
//! Fixed amounts would not suit every pod. For example, a sidecar without limits turns a Guaranteed pod into a
//! Burstable pod, and a LimitRange may refuse the sidecar's small request. So each amount goes through three steps:
//!
//! 1. Follow the user's containers: [`Amounts::match_pod`].
//! 2. Obey the LimitRanges for pods: [`Amounts::fit_pod_range`].
//! 3. Obey the LimitRanges for containers: [`Amounts::fit_container_range`].
//!
//! An *amount* is a request or a limit of cpu or memory. The admission policies in
//! `charts/overlay-operator/templates/injection.yaml` follow the same steps: change both.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{LimitRangeItem, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use overlay_api::k8s::pod_json::list;
use overlay_api::resource::quantity_nanos;
use serde_json::{Value, json};

use super::pod::{list_mut, stated_amount};
use super::pod_limits::has_pod_level_resources;

/// A resource that decides a pod's QoS class. The defaults are for an injected container that needs an amount and has
/// none.
#[derive(Clone, Copy, Debug)]
struct Resource {
    name: &'static str,
    default_request: &'static str,
    default_limit: &'static str,
}

const RESOURCES: [Resource; 2] = [
    Resource { name: "cpu", default_request: "10m", default_limit: "200m" },
    Resource { name: "memory", default_request: "32Mi", default_limit: "128Mi" },
];
/// An explicit amount of zero. It reserves nothing, and does not affect the QoS class.
const ZERO: &str = "0";

/// A container's request and limit for one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Amounts {
    request: Option<String>,
    limit: Option<String>,
}

/// The QoS class that the injected containers must preserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodClass {
    /// The injected containers reserve nothing: the pod is BestEffort, or its containers share pod-level resources.
    Unreserved,
    Burstable,
    Guaranteed,
}

/// How much work the injected containers have. This selects their default cpu limit in a Guaranteed pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// Only small files, which the follower first copies from a volume of their ConfigMap.
    SmallFilesFromVolume,
    /// Only small files, which come from the mesh. So the pod also waits for the sidecar's startup probe.
    SmallFilesFromMesh,
    /// Anything else, such as large files, or a program that uses the sidecar itself.
    Any,
}

impl Load {
    /// The limit of a container that needs a limit and has none.
    ///
    /// A Guaranteed pod requests its limits, and an autoscaler counts these requests, so limits should be low. But the
    /// container runtime spends 40 to 60 ms of a container's cpu on its start and on each probe. At these amounts, that
    /// delays the pod by up to a second more than without a limit, and at 25m by five seconds.
    fn default_limit(self, resource: Resource, class: PodClass) -> &'static str {
        match (resource.name, class, self) {
            ("cpu", PodClass::Guaranteed, Self::SmallFilesFromVolume) => "70m",
            ("cpu", PodClass::Guaranteed, Self::SmallFilesFromMesh) => "100m",
            _ => resource.default_limit,
        }
    }
}

/// The containers that a pod is about to get.
pub(super) struct Injected<'a> {
    /// The resources of the sidecar and, if there is one, of the follower. They start with the amounts from the
    /// OverlayNode's status, and `fit` changes them in place. The same rules apply to both containers.
    pub(super) resources: Vec<&'a mut ResourceRequirements>,
    /// Whether the OverlayNode sets cpu or memory for either container. These amounts apply in BestEffort pods too.
    pub(super) is_configured: bool,
    pub(super) load: Load,
}

/// The pod `spec` as an admission policy sees it: its containers have the cpu and memory that the API server fills in.
/// `ranges` are the rules of the namespace's LimitRanges.
pub(super) fn with_defaults(spec: &Value, ranges: &[LimitRangeItem]) -> Value {
    let container_ranges: Vec<_> = ranges.iter().filter(|range| range.type_ == "Container").collect();
    let mut spec = spec.clone();
    for kind in ["containers", "initContainers"] {
        for container in list_mut(spec.get_mut(kind)).iter_mut().filter(|container| container.is_object()) {
            let [cpu, memory] = RESOURCES.map(|resource| Amounts::of(container, resource.name, &container_ranges));
            container["resources"] = json!({
                "requests": { "cpu": cpu.request, "memory": memory.request },
                "limits": { "cpu": cpu.limit, "memory": memory.limit },
            });
        }
    }
    spec
}

/// Adapts the `injected` containers to the pod `spec`, which does not have them yet.
pub(super) fn fit(mut injected: Injected<'_>, spec: &Value, ranges: &[LimitRangeItem]) {
    let pod_ranges: Vec<_> = ranges.iter().filter(|range| range.type_ == "Pod").collect();
    let container_ranges: Vec<_> = ranges.iter().filter(|range| range.type_ == "Container").collect();
    let class = pod_class(&injected, spec, &container_ranges);
    for resource in RESOURCES {
        let existing = existing_amounts(spec, resource, &container_ranges);
        let default_limit = injected.load.default_limit(resource, class);
        let pod_limit = stated_amount(spec, "limits", resource.name).filter(|limit| nanos(limit) > 0);
        let mut added = Vec::new();
        for container in &injected.resources {
            let request = get(&container.requests, resource.name);
            let limit = get(&container.limits, resource.name);
            added.push(Amounts { request, limit }.match_pod(&existing, class, default_limit));
        }

        // A LimitRange for pods bounds the sum, so it applies only once all containers have their amounts.
        let limits = existing.iter().chain(&added).filter_map(|amounts| amounts.limit.as_deref());
        let sum_of_limits = limits.map(nanos).fold(0, i128::saturating_add);
        for (container, mut amounts) in injected.resources.iter_mut().zip(added) {
            for range in &pod_ranges {
                amounts = amounts.fit_pod_range(range, sum_of_limits, resource);
            }
            for range in &container_ranges {
                amounts = amounts.fit_container_range(range, resource, pod_limit.as_deref());
            }
            set(&mut container.requests, resource.name, amounts.request);
            set(&mut container.limits, resource.name, amounts.limit);
        }
    }
}

/// The class of the pod before injection. Pod-level resources (`spec.resources`) take precedence, because the injected
/// containers share them. A BestEffort pod becomes Burstable if the OverlayNode sets amounts for those containers.
fn pod_class(injected: &Injected<'_>, spec: &Value, ranges: &[&LimitRangeItem]) -> PodClass {
    let existing = RESOURCES.map(|resource| existing_amounts(spec, resource, ranges)).concat();
    let stays_best_effort = !injected.is_configured && existing.iter().all(Amounts::is_best_effort);
    if has_pod_level_resources(spec) || stays_best_effort {
        PodClass::Unreserved
    } else if existing.iter().all(Amounts::is_guaranteed) {
        PodClass::Guaranteed
    } else {
        PodClass::Burstable
    }
}

/// The amounts of each of the user's containers.
fn existing_amounts(spec: &Value, resource: Resource, ranges: &[&LimitRangeItem]) -> Vec<Amounts> {
    let containers = list(&spec["containers"]).iter().chain(list(&spec["initContainers"]));
    containers.map(|container| Amounts::of(container, resource.name, ranges)).collect()
}

impl Amounts {
    /// The amounts of `container` for the resource `name`, with the defaults that the API server fills in. A missing
    /// request defaults to the stated limit, or else to a LimitRange's `defaultRequest`. A missing limit defaults to a
    /// LimitRange's `default`.
    fn of(container: &Value, name: &str, ranges: &[&LimitRangeItem]) -> Self {
        let stated = |kind: &str| stated_amount(container, kind, name);
        let default_request = || ranges.iter().find_map(|range| get(&range.default_request, name));
        Self {
            request: stated("requests").or_else(|| stated("limits")).or_else(default_request),
            limit: stated("limits").or_else(|| ranges.iter().find_map(|range| get(&range.default, name))),
        }
    }

    fn is_best_effort(&self) -> bool {
        [&self.request, &self.limit].into_iter().flatten().all(|text| nanos(text) == 0)
    }

    fn is_guaranteed(&self) -> bool {
        let (Some(request), Some(limit)) = (&self.request, &self.limit) else { return false };
        nanos(limit) > 0 && nanos(request) == nanos(limit)
    }

    /// Adapts the amounts to the pod's class. If all `existing` containers have a request or a limit, then this
    /// container gets one too, since a ResourceQuota may demand it of each.
    fn match_pod(self, existing: &[Self], class: PodClass, default_limit: &str) -> Self {
        let all_have_limits = existing.iter().all(|amounts| amounts.limit.is_some());
        if class == PodClass::Unreserved {
            // Where an amount is needed, state a zero. Unlike a missing amount, a zero gets no default from a
            // LimitRange, and does not change the pod-level requests that Kubernetes derives.
            let all_have_requests = existing.iter().all(|amounts| amounts.request.is_some());
            return Self {
                request: all_have_requests.then(|| ZERO.into()),
                limit: all_have_limits.then(|| ZERO.into()),
            };
        }
        let Self { mut request, mut limit } = self;
        if limit.is_none() && all_have_limits {
            // A limit must not be below the request.
            let larger_request = request.as_deref().filter(|request| nanos(request) > nanos(default_limit));
            limit = Some(larger_request.unwrap_or(default_limit).to_owned());
        }
        // A pod is Guaranteed only if each container requests exactly its limits.
        if class == PodClass::Guaranteed {
            request.clone_from(&limit);
        }
        Self { request, limit }
    }

    /// Drops the default limit of a Burstable container if the pod's limits add up to more than `range` allows.
    ///
    /// Any other limit stays, such as one that the user has chosen. So does a limit that equals the request, which a
    /// Guaranteed pod needs to keep its class.
    fn fit_pod_range(mut self, range: &LimitRangeItem, sum_of_limits: i128, resource: Resource) -> Self {
        let has_default_limit = self.limit.as_deref() == Some(resource.default_limit);
        let is_burstable = self.request != self.limit;
        let exceeds_max = get(&range.max, resource.name).is_some_and(|max| sum_of_limits > nanos(&max));
        if has_default_limit && is_burstable && exceeds_max {
            self.limit = None;
        }
        self
    }

    /// Returns the nearest amounts that `range` allows a container. Equal amounts stay equal, unless they are zero.
    fn fit_container_range(self, range: &LimitRangeItem, resource: Resource, pod_limit: Option<&str>) -> Self {
        let min = get(&range.min, resource.name);
        let max = get(&range.max, resource.name);
        let max_ratio = get(&range.max_limit_request_ratio, resource.name);
        // Kubernetes defaults a missing request to the limit.
        let mut request = self.request.or_else(|| self.limit.clone());
        let mut limit = self.limit;

        // A zero means "no amount", which neither a minimum nor a ratio allows.
        if min.is_some() || max_ratio.is_some() {
            if request.as_deref().map(nanos) == Some(0) {
                request = Some(min.clone().unwrap_or(resource.default_request.into()));
            }
            if limit.as_deref().map(nanos) == Some(0) {
                // Kubernetes 1.38 refuses an init container whose limit is above the pod's.
                let default = get(&range.default, resource.name).unwrap_or(resource.default_limit.into());
                let lower = pod_limit.filter(|pod_limit| nanos(pod_limit) < nanos(&default));
                limit = Some(lower.map_or(default, str::to_owned));
            }
        }

        let clamp = |amount: String| match (&min, &max) {
            (Some(min), _) if nanos(&amount) < nanos(min) => min.clone(),
            (_, Some(max)) if nanos(&amount) > nanos(max) => max.clone(),
            _ => amount,
        };
        request = request.map(clamp);
        limit = limit.map(clamp);

        // The request must be between `limit / max_ratio` and the limit.
        if let (Some(request), Some(limit)) = (&mut request, &limit) {
            if let Some(least) = max_ratio.and_then(|ratio| resource.divide(limit, &ratio))
                && nanos(&least) > nanos(request)
            {
                *request = least;
            }
            if nanos(request) > nanos(limit) {
                request.clone_from(limit);
            }
        }
        Self { request, limit }
    }
}

impl Resource {
    /// `amount / ratio`, rounded up to thousandths of a cpu or to bytes.
    fn divide(self, amount: &str, ratio: &str) -> Option<String> {
        let (units_per_whole, suffix) = if self.name == "cpu" { (1_000, "m") } else { (1, "") };
        let divisor = u128::try_from(nanos(ratio)).ok().filter(|divisor| *divisor > 0)?;
        Some(format!("{}{suffix}", nanos(amount).unsigned_abs().saturating_mul(units_per_whole).div_ceil(divisor)))
    }
}

/// Parses a quantity into billionths. Invalid text counts as zero, since the API server refuses the pod anyway.
fn nanos(text: &str) -> i128 {
    quantity_nanos(text).unwrap_or_default()
}

fn get(map: &Option<BTreeMap<String, Quantity>>, name: &str) -> Option<String> {
    Some(map.as_ref()?.get(name)?.0.clone())
}

/// Sets or removes an amount. An empty map becomes None.
fn set(map: &mut Option<BTreeMap<String, Quantity>>, name: &str, amount: Option<String>) {
    let mut entries = map.take().unwrap_or_default();
    entries.remove(name);
    entries.extend(amount.map(|amount| (name.to_owned(), Quantity(amount))));
    *map = (!entries.is_empty()).then_some(entries);
}
