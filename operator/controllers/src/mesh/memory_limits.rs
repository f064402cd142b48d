//! Warns of daemons whose containers have less memory than the spec says. A resize in place, a LimitRange or a webhook can
//! cause that, and the daemon then looks healthy until the kernel kills it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use overlay_api::build::{self, memory_advice};
use overlay_api::resource::{OverlayNode, Warning, WarningKind, equal_quantities};

use super::daemons::container_status;

/// The memory limits that the kubelet has applied to the daemons' containers, each with the first pod that has it.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLimits(BTreeMap<String, String>);

impl MemoryLimits {
    pub(super) fn of(pods: &[Pod]) -> Self {
        let mut limits = BTreeMap::new();
        for pod in pods {
            let resources = container_status(pod).and_then(|status| status.resources.as_ref());
            if let Some(limit) = resources.and_then(|resources| resources.limits.as_ref()?.get("memory")) {
                limits.entry(limit.0.clone()).or_insert_with(|| pod.name_any());
            }
        }
        Self(limits)
    }

    /// Names a pod whose limit is too low for the budget of `node`. The spec's own limit has a warning of its own.
    pub(super) fn warning(&self, node: &OverlayNode) -> Option<Warning> {
        node.spec.check_sizes().ok()?;
        let budget = u64::try_from(build::effective(node, None).limits.memory_bytes).ok()?;
        let of_spec = node.spec.resources.as_ref().and_then(|resources| resources.limits.get("memory"));
        let mut others =
            self.0.iter().filter(|(limit, _)| of_spec.is_none_or(|spec| !equal_quantities(&spec.0, limit)));
        others.find_map(|(limit, pod)| {
            let advice = memory_advice(limit, budget)?;
            let remedy = format!(
                "{advice}. The limit may come from a resize of the pod, a LimitRange or an earlier spec.resources"
            );
            Some(Warning::new(WarningKind::LowMemoryLimit, build::too_little_memory(pod, limit), remedy))
        })
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::build::names;
    use serde_json::{from_value, json};

    use super::*;

    fn warning(spec_limit: &str, applied: [&str; 2]) -> Option<Warning> {
        let spec = json!({ "resources": { "limits": { "memory": spec_limit } } });
        let pod = |(index, limit)| {
            let container = json!({ "name": names::CONTAINER, "resources": { "limits": { "memory": limit } } });
            let status = json!({ "containerStatuses": [container] });
            from_value(json!({ "metadata": { "name": format!("mesh-{index}") }, "status": status })).unwrap()
        };
        let pods: Vec<Pod> = applied.into_iter().enumerate().map(pod).collect();
        MemoryLimits::of(&pods).warning(&OverlayNode::new("mesh", from_value(spec).unwrap()))
    }

    #[test]
    fn only_a_limit_that_is_too_low_and_not_that_of_the_spec_is_named() {
        let shrunk = warning("160Mi", ["160Mi", "96Mi"]).unwrap();
        assert_eq!(shrunk.kind, WarningKind::LowMemoryLimit);
        let shrunk = shrunk.to_string();
        assert!(
            shrunk.starts_with("mesh-1 has a memory limit of 96Mi") && shrunk.contains("at least 160Mi"),
            "{shrunk}"
        );
        assert!(shrunk.contains("publishing: set at least"), "{shrunk}");
        assert_eq!(warning("160Mi", ["160Mi", "1Gi"]), None);
        assert_eq!(warning("96Mi", ["96Mi", "100663296"]), None);
    }
}
