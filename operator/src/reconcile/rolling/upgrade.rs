//! Gives a new default image to a limited number of meshes at a time. Performs no I/O.
//!
//! The queue is `status.upgrade` of all OverlayNodes, so it survives the operator. A mesh first claims its turn there,
//! and gets the image in a later reconciliation. The cache then shows its claim and so all earlier ones: if there are
//! too many, it withdraws.
//!
//! A mesh whose restart is held keeps the new image, but no longer counts, unless the image may be the cause.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::gate::Notes;
use crate::api::{OverlayNode, Upgrade, UpgradePhase};
use crate::build::{self, names};
use crate::reconcile::dereference::PodCounts;

/// How often the first meshes in the queue look for their turn. Later ones look less often.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a mesh keeps its turn while it is held in the middle of its restart. Ordinary copying ends sooner.
const HELD_TURN: SignedDuration = SignedDuration::from_secs(60);

/// The image of a mesh for now.
#[derive(Debug, PartialEq)]
pub(in crate::reconcile) struct Decision {
    /// The image to apply.
    pub image: String,
    /// The new `status.upgrade`.
    pub upgrade: Option<Upgrade>,
    /// When to decide again, if `image` is still the old one.
    pub wait: Option<Duration>,
}

/// Decides whether `node`, which has the StatefulSet `set`, follows the `default` image now. At most `limit` of `all`
/// OverlayNodes do at a time.
#[must_use]
pub(in crate::reconcile) fn decide(
    node: &OverlayNode,
    set: Option<&StatefulSet>,
    default: &str,
    limit: usize,
    now: Timestamp,
    all: impl FnOnce() -> Vec<Arc<OverlayNode>>,
) -> Decision {
    let wanted = build::image(node, default);
    let upgrade = |phase| Upgrade { phase, image: wanted.clone(), held_since: None };
    let proceed = |is_rolling: bool| Decision {
        image: wanted.clone(),
        upgrade: is_rolling.then(|| upgrade(UpgradePhase::Rolling)),
        wait: None,
    };
    let Some(set) = set else { return proceed(is_rolling(node)) };
    if image_of(set) == Some(&wanted) {
        let pods = PodCounts::of(set);
        let is_done = pods.settled && pods.ready.min(pods.updated) >= node.spec.replicas;
        return proceed(is_rolling(node) && !is_done);
    }
    let Some(old) = outdated_image(node, &wanted) else { return proceed(is_rolling(node)) };

    let all = all();
    let is_active = |other: &OverlayNode| !other.spec.paused && other.metadata.deletion_timestamp.is_none();
    let others = || all.iter().filter(|other| key(other) != key(node) && is_active(other));
    let rolling = others().filter(|other| is_rolling(other) && !lets_others_pass(other, now)).count();
    if is_rolling(node) && rolling < limit {
        return proceed(true);
    }
    // Ready meshes go first: the others may never finish, whatever their image.
    let is_ahead = |other: &OverlayNode| (!is(other, "Ready"), key(other)) < (!is(node, "Ready"), key(node));
    let ahead = others().filter(|other| is_ahead(other) && is_queued(other, default)).count();
    let rounds = u32::try_from((rolling + ahead) / limit.max(1)).unwrap_or(u32::MAX);
    let phase = if rounds == 0 && is_queued(node, default) { UpgradePhase::Rolling } else { UpgradePhase::Waiting };
    Decision {
        image: old.to_owned(),
        upgrade: Some(upgrade(phase)),
        wait: Some(INTERVAL.saturating_mul(rounds.max(1))),
    }
}

/// `status.upgrade.heldSince` of a mesh whose gate says this.
#[must_use]
pub(in crate::reconcile) fn held_since(node: &OverlayNode, gate: &Notes, pods: PodCounts, now: Time) -> Option<Time> {
    // Missing sessions or a pod that doesn't start may be the fault of the image, once a pod has been replaced.
    let is_untouched = pods.updated == 0 && pods.existing >= node.spec.replicas;
    let is_held = is_rolling(node) && gate.waiting.is_some() && (gate.waits_for_copies || is_untouched);
    let previous = node.status.as_ref().and_then(|status| status.upgrade.as_ref()?.held_since.clone());
    is_held.then(|| previous.unwrap_or(now))
}

fn lets_others_pass(node: &OverlayNode, now: Timestamp) -> bool {
    let Some(status) = &node.status else { return false };
    let held_since = status.upgrade.as_ref().and_then(|upgrade| upgrade.held_since.as_ref());
    held_since.is_some_and(|since| status.updated_replicas == 0 || now.duration_since(since.0) >= HELD_TURN)
}

/// The image that `node` keeps until its turn. None if it needs no turn: its own spec has changed the image, or none of
/// its daemons was ready when the default changed.
fn outdated_image<'a>(node: &'a OverlayNode, wanted: &str) -> Option<&'a str> {
    let status = node.status.as_ref()?;
    if is_pinned(node) && status.last_applied() != node.metadata.generation {
        return None;
    }
    let image = status.effective.as_ref()?.image.as_deref().filter(|image| *image != wanted)?;
    let is_known = status.upgrade.as_ref().is_some_and(|upgrade| upgrade.image == wanted);
    let is_same_spec = status.observed_generation == node.metadata.generation;
    (is_known || is_same_spec && status.ready_replicas > 0).then_some(image)
}

/// `status.upgrade` of a paused mesh. It gives up its turn, and joins the queue when it is resumed.
#[must_use]
pub(in crate::reconcile) fn while_paused(node: &OverlayNode, default: &str) -> Option<Upgrade> {
    let image = build::image(node, default);
    (!is_pinned(node) && outdated_image(node, &image).is_some()).then_some(Upgrade {
        phase: UpgradePhase::Waiting,
        image,
        held_since: None,
    })
}

fn is_pinned(node: &OverlayNode) -> bool {
    node.spec.image.as_ref().is_some_and(|image| image.tag.is_some() || image.digest.is_some())
}

fn is_queued(node: &OverlayNode, default: &str) -> bool {
    let can_start = !is_rolling(node) && !is(node, "Stalled") && node.metadata.deletion_timestamp.is_none();
    can_start && outdated_image(node, &build::image(node, default)).is_some()
}

fn is_rolling(node: &OverlayNode) -> bool {
    node.status.iter().flat_map(|status| &status.upgrade).any(|upgrade| upgrade.phase == UpgradePhase::Rolling)
}

fn is(node: &OverlayNode, condition: &str) -> bool {
    node.status.as_ref().is_some_and(|status| status.is(condition))
}

fn key(node: &OverlayNode) -> (&str, &str) {
    (names::namespace(node), names::name(node))
}

pub(super) fn image_of(set: &StatefulSet) -> Option<&String> {
    let containers = &set.spec.as_ref()?.template.spec.as_ref()?.containers;
    containers.iter().find(|container| container.name == names::CONTAINER)?.image.as_ref()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// A ready mesh with the old image, unless `traits` says otherwise.
    fn mesh(index: usize, traits: &str) -> Arc<OverlayNode> {
        let has = |word| traits.split('+').any(|found| found == word);
        let condition = if has("stalled") {
            "Stalled"
        } else if has("unready") {
            "Degraded"
        } else {
            "Ready"
        };
        let phase = ["Rolling", "Waiting"].into_iter().find(|phase| has(phase));
        let mut node = OverlayNode::new(&format!("mesh{index}"), Default::default());
        let held_since = has("held").then_some(if has("long") { NOW - HELD_TURN } else { NOW }).map(Time);
        let status = json!({
            "updatedReplicas": i32::from(has("begun")),
            "observedGeneration": 1, "readyReplicas": if has("down") { 0 } else { 3 },
            "effective": build::effective(&node, Some("old".to_owned())),
            "upgrade": phase.map(|phase| json!({ "phase": phase, "image": "new", "heldSince": held_since })),
            "conditions": [{ "type": condition, "status": "True", "lastTransitionTime": "2027-01-01T00:00:00Z" }],
        });
        node.status = serde_json::from_value(status).unwrap();
        (node.spec.paused, node.metadata.generation) = (has("paused"), Some(1 + i64::from(has("edited"))));
        Arc::new(node)
    }

    #[test]
    fn meshes_take_turns() {
        for (limit, meshes, expected) in [
            (1, "ready ready ready", "claims waits waits"),
            (2, "ready ready ready", "claims claims waits"),
            (2, "ready ready Rolling", "claims waits rolls"),
            (1, "Rolling Rolling", "waits waits"),
            (1, "unready ready", "waits claims"),
            (1, "stalled unready", "waits claims"),
            (1, "Rolling+paused ready", "claims"),
            (1, "Rolling+held ready ready", "rolls claims waits"),
            (1, "Rolling+held+begun ready", "rolls waits"),
            (1, "Rolling+held+begun+long ready", "rolls claims"),
            (1, "Rolling+down down Waiting+down", "rolls skips waits"),
            (1, "Rolling edited Waiting+edited", "rolls skips waits"),
        ] {
            let all: Vec<_> = meshes.split(' ').enumerate().map(|(index, traits)| mesh(index, traits)).collect();
            let found = all.iter().filter(|node| !node.spec.paused).map(|node| {
                let decision = decide(node, Some(&StatefulSet::default()), "new", limit, NOW, || all.clone());
                match (decision.image.as_str(), decision.upgrade.map(|upgrade| upgrade.phase)) {
                    ("old", Some(UpgradePhase::Waiting)) => "waits",
                    ("old", Some(UpgradePhase::Rolling)) => "claims",
                    ("new", Some(UpgradePhase::Rolling)) => "rolls",
                    ("new", None) => "skips",
                    other => panic!("{other:?}"),
                }
            });
            assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{meshes}");
        }
    }

    #[test]
    fn a_mesh_is_held_unless_the_new_image_may_be_the_cause() {
        let node = mesh(0, "Rolling+held+long");
        for (waits_for_copies, existing, updated, is_held) in
            [(true, 3, 2, true), (false, 3, 0, true), (false, 3, 1, false), (false, 2, 0, false)]
        {
            let gate = Notes { waiting: Some(String::new()), waits_for_copies, ..Notes::default() };
            let pods = PodCounts { existing, updated, ..PodCounts::default() };
            assert_eq!(held_since(&node, &gate, pods, Time(NOW)), is_held.then(|| Time(NOW - HELD_TURN)));
        }
        assert_eq!(held_since(&node, &Notes::default(), PodCounts::default(), Time(NOW)), None);
    }

    #[test]
    fn a_mesh_that_is_being_deleted_gives_up_its_turn() {
        let mut all = vec![mesh(0, "Rolling"), mesh(1, "Waiting")];
        Arc::make_mut(&mut all[0]).metadata.deletion_timestamp =
            serde_json::from_value(json!("2027-01-01T00:00:00Z")).unwrap();
        let decision = decide(&all[1], Some(&StatefulSet::default()), "new", 1, NOW, || all.clone());
        assert_eq!(decision.upgrade.unwrap().phase, UpgradePhase::Rolling);
    }

    #[test]
    fn a_mesh_that_is_pinned_to_the_new_image_leaves_the_queue() {
        let mut node = Arc::unwrap_or_clone(mesh(1, "Waiting+edited"));
        node.spec.image = serde_json::from_value(json!({ "tag": "2" })).unwrap();
        node.status.as_mut().unwrap().upgrade.as_mut().unwrap().image = "new:2".into();
        let decision = decide(&node, Some(&StatefulSet::default()), "new:2", 1, NOW, || vec![mesh(0, "Rolling")]);
        assert_eq!(decision, Decision { image: "new:2".into(), upgrade: None, wait: None });
    }
}
