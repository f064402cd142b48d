//! Spreads the pods over nodes and zones.

use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec, TopologySpreadConstraint, WeightedPodAffinityTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::{labels, names};
use crate::resource::OverlayNode;

const NODE: &str = "kubernetes.io/hostname";

/// `spec.topologySpreadConstraints`, or else a constraint over nodes. That names no zone: the scheduler ignores all
/// constraints for a node that lacks the label of one.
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

/// Makes the pods prefer nodes and zones with few of them, unless the spec has its own constraints. Anti-affinity also
/// works where only some nodes have a zone. Without the term for nodes, those that have none would attract all pods.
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

fn daemons(node: &OverlayNode) -> LabelSelector {
    LabelSelector { match_labels: Some(labels::selector(names::name(node))), ..Default::default() }
}
