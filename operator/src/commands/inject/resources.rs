//! Chooses the cpu and memory of the sidecar and of the follower of files, so that their pod stays valid and in its QoS class.
//! `charts/overlay-operator/templates/injection.yaml` does the same: change both.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{LimitRangeItem, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;

use crate::api::quantity_nanos;

/// A resource that decides a pod's class, with the sidecar's amounts if it needs them and has none.
#[derive(Clone, Copy, Debug)]
struct Resource {
    name: &'static str,
    request: &'static str,
    limit: &'static str,
}

const RESOURCES: [Resource; 2] = [
    Resource { name: "cpu", request: "10m", limit: "200m" },
    Resource { name: "memory", request: "32Mi", limit: "128Mi" },
];
const ZERO: &str = "0";

/// A container's request and limit for one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Amounts {
    request: Option<String>,
    limit: Option<String>,
}

/// How the sidecar fits into a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// It adds nothing: the pod is BestEffort, or its containers share pod-level resources.
    Neutral,
    Burstable,
    Guaranteed,
}

/// What the injected containers do for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// They only keep small files, and the pod starts from its own volume.
    SmallFilesFromVolume,
    /// They only keep small files, and the pod also waits for the sidecar's startup probe.
    SmallFilesFromMesh,
    Any,
}

impl Load {
    /// A Guaranteed pod requests its limits, and an autoscaler counts these requests, so they should be low. But the container
    /// runtime spends 40 to 60 ms of a container's cpu on its start and on each probe. With less than these amounts, that
    /// delays the pod by more than a second: see `docs/sizing.md`.
    fn default_limit(self, resource: Resource, shape: Shape) -> &'static str {
        match (resource.name, shape, self) {
            ("cpu", Shape::Guaranteed, Self::SmallFilesFromVolume) => "70m",
            ("cpu", Shape::Guaranteed, Self::SmallFilesFromMesh) => "100m",
            _ => resource.limit,
        }
    }
}

/// The containers that a pod is about to get.
pub(super) struct Injected<'a> {
    /// The resources of each of them. The same rules apply to all.
    pub(super) resources: Vec<&'a mut ResourceRequirements>,
    /// Whether an administrator has chosen their cpu or memory. The choice holds in BestEffort pods too.
    pub(super) is_chosen: bool,
    pub(super) load: Load,
}

/// Adapts the `injected` containers to the pod `spec`, which does not have them yet. `ranges` are what the LimitRanges of its
/// namespace say.
pub(super) fn fit(injected: Injected<'_>, spec: &Value, ranges: &[LimitRangeItem]) {
    let Injected { mut resources, is_chosen, load } = injected;
    let containers = || ["containers", "initContainers"].into_iter().filter_map(|kind| spec[kind].as_array()).flatten();
    let of_type = |kind| ranges.iter().filter(|range| range.type_ == kind).collect::<Vec<_>>();
    let pod_ranges = of_type("Pod");
    let ranges = of_type("Container");
    let others = RESOURCES
        .map(|resource| containers().map(|other| Amounts::of(other, resource.name, &ranges)).collect::<Vec<_>>());
    let has_pod_level = ["requests", "limits"]
        .iter()
        .any(|kind| spec["resources"][kind].as_object().is_some_and(|map| !map.is_empty()));
    let shape = if has_pod_level || !is_chosen && others.iter().flatten().all(Amounts::is_best_effort) {
        Shape::Neutral
    } else if others.iter().flatten().all(Amounts::is_guaranteed) {
        Shape::Guaranteed
    } else {
        Shape::Burstable
    };
    for (resource, others) in RESOURCES.into_iter().zip(others) {
        let name = resource.name;
        let wanted = |own: &ResourceRequirements| {
            let stated = Amounts { request: get(&own.requests, name), limit: get(&own.limits, name) };
            stated.beside(&others, shape, load.default_limit(resource, shape))
        };
        let added: Vec<Amounts> = resources.iter().map(|own| wanted(own)).collect();
        let limits = others.iter().chain(&added).filter_map(|amounts| amounts.limit.as_deref());
        let pod_limit = limits.map(nanos).fold(0, i128::saturating_add);
        for (own, mut amounts) in resources.iter_mut().zip(added) {
            for range in &pod_ranges {
                amounts = amounts.within_pod(range, pod_limit, resource);
            }
            for range in &ranges {
                amounts = amounts.within(range, resource);
            }
            set(&mut own.requests, name, amounts.request);
            set(&mut own.limits, name, amounts.limit);
        }
    }
}

impl Amounts {
    /// Those of `container`, with the defaults that the API server fills in.
    fn of(container: &Value, name: &str, ranges: &[&LimitRangeItem]) -> Self {
        let stated = |kind: &str| match &container["resources"][kind][name] {
            Value::Number(number) => Some(number.to_string()),
            other => other.as_str().map(str::to_owned),
        };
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
        matches!((&self.request, &self.limit), (Some(request), Some(limit)) if nanos(limit) > 0 && nanos(request) == nanos(limit))
    }

    /// The sidecar states whatever all other containers state, since a ResourceQuota may demand it of each.
    fn beside(self, others: &[Self], shape: Shape, default: &str) -> Self {
        let all_have_limits = others.iter().all(|other| other.limit.is_some());
        if shape == Shape::Neutral {
            // Unlike a missing amount, a zero gets no default from a LimitRange, and keeps the pod-level defaults.
            let all_have_requests = others.iter().all(|other| other.request.is_some());
            return Self {
                request: all_have_requests.then(|| ZERO.into()),
                limit: all_have_limits.then(|| ZERO.into()),
            };
        }
        let larger = self.request.as_deref().filter(|request| nanos(request) > nanos(default)).unwrap_or(default);
        let limit = self.limit.or_else(|| all_have_limits.then(|| larger.to_owned()));
        Self { request: if shape == Shape::Guaranteed { limit.clone() } else { self.request }, limit }
    }

    /// Gives up the default limit of a Burstable sidecar if the `sum` of all limits exceeds what `range` allows a pod.
    fn within_pod(self, range: &LimitRangeItem, sum: i128, resource: Resource) -> Self {
        let is_default = self.limit.as_deref() == Some(resource.limit) && self.request != self.limit;
        let is_above = get(&range.max, resource.name).is_some_and(|max| sum > nanos(&max));
        Self { limit: self.limit.filter(|_| !(is_default && is_above)), ..self }
    }

    /// The nearest amounts that `range` allows a container. Equal amounts stay equal.
    fn within(self, range: &LimitRangeItem, resource: Resource) -> Self {
        let name = resource.name;
        let [min, max, ratio] = [&range.min, &range.max, &range.max_limit_request_ratio].map(|map| get(map, name));
        let clamp = |amount: String| match (&min, &max) {
            (Some(min), _) if nanos(&amount) < nanos(min) => min.clone(),
            (_, Some(max)) if nanos(&amount) > nanos(max) => max.clone(),
            _ => amount,
        };
        // A zero means no amount, which these two don't allow.
        let needs_amounts = min.is_some() || ratio.is_some();
        let or = |amount: String, other: String| if needs_amounts && nanos(&amount) == 0 { other } else { amount };
        let request = self.request.or_else(|| self.limit.clone());
        let request = request.map(|request| clamp(or(request, min.clone().unwrap_or(resource.request.into()))));
        let limit =
            self.limit.map(|limit| clamp(or(limit, get(&range.default, name).unwrap_or(resource.limit.into()))));
        let (Some(request), Some(limit)) = (request.clone(), limit.clone()) else { return Self { request, limit } };
        let least =
            ratio.and_then(|ratio| resource.divide(&limit, &ratio)).filter(|least| nanos(least) > nanos(&request));
        let request = least.unwrap_or(request);
        Self {
            request: Some(if nanos(&request) > nanos(&limit) { limit.clone() } else { request }),
            limit: Some(limit),
        }
    }
}

impl Resource {
    /// `amount / ratio`, rounded up to thousandths of a cpu or to bytes.
    fn divide(self, amount: &str, ratio: &str) -> Option<String> {
        let (units, suffix) = if self.name == "cpu" { (1_000, "m") } else { (1, "") };
        let divisor = u128::try_from(nanos(ratio)).ok().filter(|divisor| *divisor > 0)?;
        Some(format!("{}{suffix}", nanos(amount).unsigned_abs().saturating_mul(units).div_ceil(divisor)))
    }
}

/// Text that is no quantity counts as zero. The API server refuses it.
fn nanos(text: &str) -> i128 {
    quantity_nanos(text).unwrap_or_default()
}

fn get(map: &Option<BTreeMap<String, Quantity>>, name: &str) -> Option<String> {
    Some(map.as_ref()?.get(name)?.0.clone())
}

fn set(map: &mut Option<BTreeMap<String, Quantity>>, name: &str, amount: Option<String>) {
    let mut entries = map.take().unwrap_or_default();
    entries.remove(name);
    entries.extend(amount.map(|amount| (name.to_owned(), Quantity(amount))));
    *map = (!entries.is_empty()).then_some(entries);
}
