//! Settings that are probably mistakes. They are no errors, because released versions accept them.

use super::config::effective;
use crate::api::{OverlayNode, ServiceType, equal_quantities, quantity_units};

const MIB: u64 = 1 << 20;
/// Memory that a daemon needs beside its budget: for its program, its stacks and its allocator.
const OVERHEAD_BYTES: u64 = 32 * MIB;

/// One line for each such setting, with the field and the fix.
#[must_use]
pub fn warnings(node: &OverlayNode) -> Vec<String> {
    let max_hops =
        node.spec.gossip.max_hops.map(|_| "spec.gossip.maxHops has no effect any more: remove it".to_owned());
    max_hops.into_iter().chain(memory(node)).chain(shut_out(node)).collect()
}

/// The spec opens a way into the mesh that its NetworkPolicy closes.
fn shut_out(OverlayNode { spec, .. }: &OverlayNode) -> Option<String> {
    spec.network_policy.as_ref().filter(|policy| policy.clients.is_empty())?;
    let is_exposed = spec.service.as_ref().is_some_and(|service| service.type_ != ServiceType::ClusterIP);
    let ways = [(is_exposed, "spec.service.type"), (spec.transports.tor.port.is_some(), "spec.transports.tor.port")];
    let (_, field) = ways.into_iter().find(|(is_open, _)| *is_open)?;
    Some(format!("the NetworkPolicy admits nobody who comes through {field}: list them in spec.networkPolicy.clients"))
}

fn memory(node: &OverlayNode) -> Option<String> {
    let limit = &node.spec.resources.as_ref()?.limits.get("memory")?.0;
    let budget = u64::try_from(effective(node, None).limits.memory_bytes).ok()?;
    let needed = budget + OVERHEAD_BYTES;
    // To the kubelet, 0 is no limit.
    (quantity_units(limit)? < needed && !equal_quantities(limit, "0")).then(|| {
        format!(
            "spec.resources.limits.memory is {limit}, so the kernel kills a daemon under load before it rejects publishing: set at least {}Mi, or lower spec.limits.memory ({}Mi)",
            needed.div_ceil(MIB),
            budget.div_ceil(MIB),
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_needs_more_memory_than_the_budget() {
        for (limit, budget, advice) in [
            ("48Mi", None, Some("at least 160Mi")),
            ("256m", None, Some("at least 160Mi")),
            ("128Mi", None, Some("at least 160Mi")),
            ("1G", Some("1Gi"), Some("at least 1056Mi")),
            ("160Mi", None, None),
            ("48Mi", Some("16Mi"), None),
            ("0", None, None),
        ] {
            let spec = json!({ "resources": { "limits": { "memory": limit } }, "limits": { "memory": budget } });
            let found = warnings(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
            assert_eq!(found.len(), usize::from(advice.is_some()), "{limit}: {found:?}");
            assert!(advice.is_none_or(|advice| found[0].contains(advice)), "{found:?}");
        }
    }
}
