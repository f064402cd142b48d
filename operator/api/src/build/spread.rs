//! Spreads the pods over nodes and zones.

use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec, TopologySpreadConstraint, WeightedPodAffinityTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::{labels, names};
use crate::resource::OverlayNode;

const NODE: &str = "kubernetes.io/hostname";

/// Returns `spec.topologySpreadConstraints`, or by default one constraint that spreads the pods over nodes.
///
/// The default has no constraint for zones. If a node lacks the topology label of any one constraint, the scheduler
/// ignores all constraints for that node. So [`add_anti_affinity`] spreads the pods over zones instead.
pub(super) fn constraints(node: &OverlayNode) -> Vec<TopologySpreadConstraint> {
    let default = TopologySpreadConstraint {
        max_skew: 1,
        topology_key: NODE.to_owned(),
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        ..Default::default()
    };
    let mut constraints = node.spec.topology_spread_constraints.clone().unwrap_or_else(|| vec![default]);
    for constraint in &mut constraints {
        // Without a selector, a constraint counts no pods.
        constraint.label_selector.get_or_insert_with(|| daemons(node));
    }
    constraints
}

/// Makes the scheduler prefer nodes and zones with few of the mesh's daemons, unless the spec has its own constraints.
///
/// Unlike a spread constraint, anti-affinity also works if only some nodes have a zone label. The term for zones never
/// counts against a node without that label. So the term for nodes is needed too, or such nodes would attract all pods.
pub(super) fn add_anti_affinity(node: &OverlayNode, pod: &mut PodSpec) {
    if node.spec.topology_spread_constraints.is_some() {
        return;
    }
    let avoid = |topology: &str| WeightedPodAffinityTerm {
        weight: 100,
        pod_affinity_term: PodAffinityTerm {
            topology_key: topology.to_owned(),
            label_selector: Some(daemons(node)),
            ..Default::default()
        },
    };
    let rules = pod.affinity.get_or_insert_default().pod_anti_affinity.get_or_insert_default();
    rules
        .preferred_during_scheduling_ignored_during_execution
        .get_or_insert_default()
        .extend([NODE, labels::ZONE].map(avoid));
}

/// Selects the mesh's daemon pods.
fn daemons(node: &OverlayNode) -> LabelSelector {
    LabelSelector { match_labels: Some(labels::selector(names::name(node))), ..Default::default() }
}
