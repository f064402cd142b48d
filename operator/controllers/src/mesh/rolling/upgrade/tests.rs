use serde_json::json;

use self::Outcome::{Claims, Rolls, SkipsQueue, Waits};
use super::*;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// A mesh of three daemons that has the image `old`, while the default image is `new`.
#[derive(Clone, Copy)]
struct Mesh {
    /// The condition that is true.
    condition: &'static str,
    /// The phase in `status.upgrade`.
    phase: Option<&'static str>,
    held_since: Option<Timestamp>,
    ready_replicas: i32,
    updated_replicas: i32,
    is_paused: bool,
    /// The spec has changed since the status was written.
    is_edited: bool,
}

const READY: Mesh = Mesh {
    condition: "Ready",
    phase: None,
    held_since: None,
    ready_replicas: 3,
    updated_replicas: 0,
    is_paused: false,
    is_edited: false,
};
const WAITING: Mesh = Mesh { phase: Some("Waiting"), ..READY };
const ROLLING: Mesh = Mesh { phase: Some("Rolling"), ..READY };

impl Mesh {
    fn node(self, index: usize) -> Arc<OverlayNode> {
        let mut node = OverlayNode::new(&format!("mesh{index}"), Default::default());
        let held_since = self.held_since.map(Time);
        let status = json!({
            "observedGeneration": 1,
            "readyReplicas": self.ready_replicas,
            "updatedReplicas": self.updated_replicas,
            "effective": build::effective(&node, Some("old".to_owned())),
            "upgrade": self.phase.map(|phase| json!({ "phase": phase, "image": "new", "heldSince": held_since })),
            "conditions": [{ "type": self.condition, "status": "True", "lastTransitionTime": "2027-01-01T00:00:00Z" }],
        });
        node.status = serde_json::from_value(status).unwrap();
        node.spec.paused = self.is_paused;
        node.metadata.generation = Some(if self.is_edited { 2 } else { 1 });
        Arc::new(node)
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    /// The mesh keeps the old image.
    Waits,
    /// The mesh keeps the old image, and claims a turn.
    Claims,
    /// The mesh gets the new image in its turn.
    Rolls,
    /// The mesh gets the new image without a turn.
    SkipsQueue,
}

/// What each mesh that is not paused does, if `limit` meshes may be upgraded at a time.
fn outcomes(limit: usize, meshes: &[Mesh]) -> Vec<Outcome> {
    let nodes: Vec<_> = meshes.iter().enumerate().map(|(index, mesh)| mesh.node(index)).collect();
    let mut outcomes = Vec::new();
    for node in nodes.iter().filter(|node| !node.spec.paused) {
        let decision = decide(node, Some(&StatefulSet::default()), "new", limit, NOW, || nodes.clone());
        let phase = decision.upgrade.map(|upgrade| upgrade.phase);
        outcomes.push(match (decision.image.as_str(), phase) {
            ("old", Some(UpgradePhase::Waiting)) => Waits,
            ("old", Some(UpgradePhase::Rolling)) => Claims,
            ("new", Some(UpgradePhase::Rolling)) => Rolls,
            ("new", None) => SkipsQueue,
            other => panic!("{other:?}"),
        });
    }
    outcomes
}

#[test]
fn meshes_take_turns() {
    assert_eq!(outcomes(1, &[READY, READY, READY]), [Claims, Waits, Waits]);
    assert_eq!(outcomes(2, &[READY, READY, READY]), [Claims, Claims, Waits]);
    assert_eq!(outcomes(2, &[READY, READY, ROLLING]), [Claims, Waits, Rolls]);
}

#[test]
fn meshes_that_have_claimed_the_same_turn_withdraw() {
    assert_eq!(outcomes(1, &[ROLLING, ROLLING]), [Waits, Waits]);
}

#[test]
fn healthy_meshes_go_first() {
    let degraded = Mesh { condition: "Degraded", ..READY };
    let stalled = Mesh { condition: "Stalled", ..READY };
    assert_eq!(outcomes(1, &[degraded, READY]), [Waits, Claims]);
    assert_eq!(outcomes(1, &[stalled, degraded]), [Waits, Claims]);
}

#[test]
fn a_paused_mesh_gives_up_its_turn() {
    assert_eq!(outcomes(1, &[Mesh { is_paused: true, ..ROLLING }, READY]), [Claims]);
}

#[test]
fn a_mesh_that_is_held_lets_others_pass() {
    let held_at_start = Mesh { held_since: Some(NOW), ..ROLLING };
    let held_midway = Mesh { updated_replicas: 1, ..held_at_start };
    let held_midway_for_long = Mesh { held_since: Some(NOW - MAX_HELD_TIME), ..held_midway };
    assert_eq!(outcomes(1, &[held_at_start, READY, READY]), [Rolls, Claims, Waits]);
    assert_eq!(outcomes(1, &[held_midway, READY]), [Rolls, Waits]);
    assert_eq!(outcomes(1, &[held_midway_for_long, READY]), [Rolls, Claims]);
}

#[test]
fn a_mesh_that_is_down_or_edited_skips_the_queue_unless_it_has_joined_it() {
    let down = |mesh: Mesh| Mesh { ready_replicas: 0, ..mesh };
    assert_eq!(outcomes(1, &[down(ROLLING), down(READY), down(WAITING)]), [Rolls, SkipsQueue, Waits]);
    let edited = |mesh: Mesh| Mesh { is_edited: true, ..mesh };
    assert_eq!(outcomes(1, &[ROLLING, edited(READY), edited(WAITING)]), [Rolls, SkipsQueue, Waits]);
}

#[test]
fn a_mesh_is_held_unless_the_new_image_may_be_the_cause() {
    let earlier = NOW - MAX_HELD_TIME;
    let node = Mesh { held_since: Some(earlier), ..ROLLING }.node(0);
    let since = |gate: &Notes, pods: PodCounts| held_since(&node, gate, pods, Time(NOW));

    let waits_for_sessions = Notes { waiting: Some(String::new()), ..Notes::default() };
    let waits_for_copies = Notes { waits_for_copies: true, ..waits_for_sessions.clone() };
    let untouched = PodCounts { existing: 3, ..PodCounts::default() };
    assert_eq!(since(&waits_for_copies, PodCounts { updated: 2, ..untouched }), Some(Time(earlier)));
    assert_eq!(since(&waits_for_sessions, untouched), Some(Time(earlier)));
    assert_eq!(since(&waits_for_sessions, PodCounts { updated: 1, ..untouched }), None);
    assert_eq!(since(&waits_for_sessions, PodCounts { existing: 2, ..untouched }), None);
    assert_eq!(since(&Notes::default(), PodCounts::default()), None);
}

#[test]
fn a_mesh_that_is_being_deleted_gives_up_its_turn() {
    let mut deleted = ROLLING.node(0);
    Arc::make_mut(&mut deleted).metadata.deletion_timestamp = Some(Time(NOW));
    let waiting = WAITING.node(1);
    let all_nodes = || vec![deleted, Arc::clone(&waiting)];
    let decision = decide(&waiting, Some(&StatefulSet::default()), "new", 1, NOW, all_nodes);
    assert_eq!(decision.upgrade.unwrap().phase, UpgradePhase::Rolling);
}

#[test]
fn a_mesh_that_is_pinned_to_the_new_image_leaves_the_queue() {
    let mut node = Arc::unwrap_or_clone(Mesh { is_edited: true, ..WAITING }.node(1));
    node.spec.image = serde_json::from_value(json!({ "tag": "2" })).unwrap();
    node.status.as_mut().unwrap().upgrade.as_mut().unwrap().image = "new:2".into();
    let decision = decide(&node, Some(&StatefulSet::default()), "new:2", 1, NOW, || vec![ROLLING.node(0)]);
    assert_eq!(decision, Decision { image: "new:2".into(), upgrade: None, wait: None });
}
