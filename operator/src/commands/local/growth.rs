//! Names the daemons that an edit adds as newcomers until they are ready, as the operator does in a cluster. Otherwise
//! the running daemons would take two that don't run yet for a partition.

use std::collections::BTreeMap;

use overlay_api::build::{has_room_for_newcomers, names};
use overlay_api::resource::OverlayNode;

#[derive(Clone, Copy, Debug)]
struct Size {
    replicas: u32,
    /// The lowest ordinal of a newcomer, if the mesh has any.
    first_newcomer: Option<u32>,
}

/// The size of each mesh of a run, by namespace and name.
#[derive(Debug, Default)]
pub(super) struct Growth(BTreeMap<(String, String), Size>);

impl Growth {
    /// The sizes after an edit to these meshes.
    pub(super) fn after(&self, nodes: &[OverlayNode]) -> Self {
        Self(nodes.iter().map(|node| (key(node), self.next_size(node))).collect())
    }

    fn next_size(&self, node: &OverlayNode) -> Size {
        let replicas = names::replicas(node);
        let members = self.0.get(&key(node)).map_or(0, |size| size.first_newcomer.unwrap_or(size.replicas));
        // In a mesh that starts, there is nobody whom newcomers could meet.
        let has_newcomers = (1..replicas).contains(&members) && has_room_for_newcomers(node);
        Size { replicas, first_newcomer: has_newcomers.then_some(members) }
    }

    pub(super) fn first_newcomer(&self, node: &OverlayNode) -> Option<u32> {
        self.0.get(&key(node))?.first_newcomer
    }

    /// The same sizes, with all newcomers as ordinary members.
    pub(super) fn without_newcomers(&self) -> Self {
        Self(self.0.iter().map(|(key, size)| (key.clone(), Size { first_newcomer: None, ..*size })).collect())
    }
}

fn key(node: &OverlayNode) -> (String, String) {
    (names::namespace(node).to_owned(), names::name(node).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mesh(replicas: u32) -> [OverlayNode; 1] {
        [OverlayNode::new("mesh", serde_json::from_value(serde_json::json!({ "replicas": replicas })).unwrap())]
    }

    #[test]
    fn added_daemons_are_newcomers_through_further_edits_unless_the_mesh_starts() {
        let mut growth = Growth::default();
        for (replicas, want) in [(3, None), (5, Some(3)), (7, Some(3)), (4, Some(3)), (2, None), (0, None), (3, None)] {
            let nodes = mesh(replicas);
            growth = growth.after(&nodes);
            assert_eq!(growth.first_newcomer(&nodes[0]), want, "{replicas} replicas");
        }
        let nodes = mesh(6);
        let growth = growth.after(&mesh(5)).without_newcomers().after(&nodes);
        assert_eq!(growth.first_newcomer(&nodes[0]), Some(5));
    }
}
