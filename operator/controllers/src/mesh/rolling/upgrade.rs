//! Gives a new default image to a limited number of meshes at a time. This module performs no I/O.
//!
//! An upgrade of the operator changes the default image of every mesh in the cluster. If all of them restarted at once, a
//! bad image would break them all. So they queue, and `status.upgrade` of each OverlayNode holds its place, which lets
//! the queue survive a restart of the operator.
//!
//! A *turn* is a mesh's permission to restart with the new image. The mesh gives its turn back when all its pods are
//! updated and ready.
//!
//! Meshes are reconciled concurrently and from a cache, so two of them may both see a free turn. Taking a turn
//! therefore needs two reconciliations:
//!
//! 1. The mesh *claims* the turn by writing the phase `Rolling`, and keeps its old image.
//! 2. When the cache shows that claim, it also shows all earlier ones. If these leave a turn free, the mesh gets the new
//!    image. Otherwise it goes back to `Waiting`.
//!
//! A mesh is *held* while the [gate](super::gate) finds it unsafe to stop the next daemon. Such a mesh keeps the new
//! image, but lets others pass, unless the image may be the cause.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use overlay_api::build::{self, names};
use overlay_api::resource::{OverlayNode, Upgrade, UpgradePhase};

use super::notes::Notes;
use crate::dereference::PodCounts;
use crate::mesh::template_record;

/// How often the first meshes in the queue check for their turn. Those further back check less often.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a mesh keeps its turn while the gate holds it in the middle of its restart. The ordinary copying of objects
/// takes less time.
const MAX_HELD_TIME: SignedDuration = SignedDuration::from_secs(60);

/// Which image a mesh runs for now.
#[derive(Debug, PartialEq)]
pub(crate) struct Decision {
    /// The image to apply.
    pub image: String,
    /// The new `status.upgrade`.
    pub upgrade: Option<Upgrade>,
    /// The delay before the next decision, if `image` is still the old one.
    pub wait: Option<Duration>,
}

impl Decision {
    /// Applies `image`. The mesh neither has a turn nor waits for one.
    fn without_turn(image: String) -> Self {
        Self { image, upgrade: None, wait: None }
    }

    /// Applies `image` in the mesh's turn.
    fn rolling(image: String) -> Self {
        let upgrade = Upgrade { phase: UpgradePhase::Rolling, image: image.clone(), held_since: None };
        Self { image, upgrade: Some(upgrade), wait: None }
    }

    /// Applies `image` without queueing. A mesh that has a turn keeps it.
    fn without_queueing(node: &OverlayNode, image: String) -> Self {
        if is_rolling(node) { Self::rolling(image) } else { Self::without_turn(image) }
    }
}

/// Decides whether `node`, which has the StatefulSet `set`, gets its new image now. At most `limit` meshes are upgraded
/// at a time. `all_nodes` is called only if the mesh needs a turn.
#[must_use]
pub(crate) fn decide(
    node: &OverlayNode,
    set: Option<&StatefulSet>,
    default_image: &str,
    limit: usize,
    now: Timestamp,
    all_nodes: impl FnOnce() -> Vec<Arc<OverlayNode>>,
) -> Decision {
    let new_image = build::image(node, default_image);
    // A mesh without a StatefulSet has no pods to restart.
    let Some(set) = set else { return Decision::without_queueing(node, new_image) };
    // The image is applied already. A mesh keeps its turn until all pods are ready, so a bad image halts the queue.
    if template_record::image(set) == Some(new_image.as_str()) {
        if is_fully_updated(node, set) {
            return Decision::without_turn(new_image);
        }
        return Decision::without_queueing(node, new_image);
    }
    let Some(old_image) = image_until_turn(node, &new_image) else {
        return Decision::without_queueing(node, new_image);
    };

    // Step 2 is tested first, because the claim stems from an earlier reconciliation. A claim becomes a turn, if the
    // other meshes leave one free. Paused and deleted meshes neither take a turn nor wait in the queue.
    let mut others = all_nodes();
    others.retain(|other| !is_same_mesh(other, node) && !other.spec.paused && !other.is_being_deleted());
    let turns_taken = others.iter().filter(|other| is_rolling(other) && !lets_others_pass(other, now)).count();
    if is_rolling(node) && turns_taken < limit {
        return Decision::rolling(new_image);
    }

    // Step 1: claim a turn if the mesh is at the front of the queue, and otherwise wait.
    let is_ahead = |other: &OverlayNode| is_queued(other, default_image) && queue_rank(other) < queue_rank(node);
    let queued_ahead = others.iter().filter(|other| is_ahead(other)).count();
    // A *batch* is `limit` meshes. With no full batch ahead, a turn is free for this mesh.
    let batches_ahead = u32::try_from((turns_taken + queued_ahead) / limit.max(1)).unwrap_or(u32::MAX);
    // `is_queued` is false for a mesh whose claim has just failed in step 2, so that mesh withdraws to `Waiting`.
    let claims_turn = batches_ahead == 0 && is_queued(node, default_image);
    let phase = if claims_turn { UpgradePhase::Rolling } else { UpgradePhase::Waiting };
    Decision {
        image: old_image.to_owned(),
        upgrade: Some(Upgrade { phase, image: new_image, held_since: None }),
        wait: Some(POLL_INTERVAL.saturating_mul(batches_ahead.max(1))),
    }
}

/// The new `status.upgrade.heldSince`, which says since when the gate has held the mesh for a reason other than its
/// image. Other meshes read that time in `lets_others_pass`. With None, a mesh that has a turn keeps counting against
/// the limit. `gate` has the gate's findings in this reconciliation.
#[must_use]
pub(crate) fn held_since(node: &OverlayNode, gate: &Notes, pods: PodCounts, now: Time) -> Option<Time> {
    if !is_rolling(node) || gate.waiting.is_none() {
        return None;
    }
    // Once a pod has been replaced, missing sessions or a pod that doesn't start may be the fault of the image. A
    // missing pod counts as replaced, since its successor will have the new image.
    let has_replaced_a_pod = pods.updated != 0 || pods.existing < node.spec.replicas;
    // The gate may also wait until other daemons have copies of objects or values that would otherwise be lost. Such a
    // wait is not blamed on the image.
    if has_replaced_a_pod && !gate.waits_for_copies {
        return None;
    }
    let previous = upgrade_status(node).and_then(|upgrade| upgrade.held_since.clone());
    Some(previous.unwrap_or(now))
}

/// The new `status.upgrade` of a paused mesh. The mesh gives up its turn, and joins the queue when it is resumed.
/// None if the mesh needs no turn, or if its spec pins the image.
#[must_use]
pub(crate) fn while_paused(node: &OverlayNode, default_image: &str) -> Option<Upgrade> {
    let image = build::image(node, default_image);
    let needs_turn = !is_pinned(node) && image_until_turn(node, &image).is_some();
    needs_turn.then_some(Upgrade { phase: UpgradePhase::Waiting, image, held_since: None })
}

/// Whether a mesh that is held no longer counts against the limit. That applies at once if it has replaced no pod yet,
/// and otherwise after `MAX_HELD_TIME`.
fn lets_others_pass(node: &OverlayNode, now: Timestamp) -> bool {
    let Some(status) = &node.status else { return false };
    let Some(held_since) = upgrade_status(node).and_then(|upgrade| upgrade.held_since.as_ref()) else { return false };
    status.updated_replicas == 0 || now.duration_since(held_since.0) >= MAX_HELD_TIME
}

/// The image that `node` keeps until its turn comes, or None if it needs no turn.
///
/// A mesh needs none if its own spec has changed the image, or if none of its daemons was ready when the default changed.
fn image_until_turn<'a>(node: &'a OverlayNode, new_image: &str) -> Option<&'a str> {
    let status = node.status.as_ref()?;
    // The user has just chosen a tag or digest. That applies at once, even if the mesh is in the queue.
    if is_pinned(node) && !node.is_spec_applied() {
        return None;
    }
    let old_image = status.effective.as_ref()?.image.as_deref()?;
    if old_image == new_image {
        return None;
    }
    // A mesh that has joined stays in the queue, even if it is edited or goes down later. Before that, an unobserved
    // spec means that the user's edit may be what changed the image. A mesh without a ready daemon does not join
    // either, and gets the new image at once.
    let has_joined_queue = upgrade_status(node).is_some_and(|upgrade| upgrade.image == new_image);
    let joins_queue = node.is_spec_observed() && status.ready_replicas > 0;
    (has_joined_queue || joins_queue).then_some(old_image)
}

/// Whether a mesh waits for a turn, and could use one. A `Stalled` mesh could not: its spec can't be applied until a
/// person changes something.
fn is_queued(node: &OverlayNode, default_image: &str) -> bool {
    if is_rolling(node) || has_condition(node, "Stalled") || node.is_being_deleted() {
        return false;
    }
    let new_image = build::image(node, default_image);
    image_until_turn(node, &new_image).is_some()
}

/// The order of the queue, lowest first. Ready meshes lead, because the others may never finish, whatever their image.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct QueueRank<'a> {
    is_unready: bool,
    namespace: &'a str,
    name: &'a str,
}

fn queue_rank(node: &OverlayNode) -> QueueRank<'_> {
    QueueRank { is_unready: !has_condition(node, "Ready"), namespace: names::namespace(node), name: names::name(node) }
}

/// Whether all pods have the latest template and are ready.
fn is_fully_updated(node: &OverlayNode, set: &StatefulSet) -> bool {
    let pods = PodCounts::of(set);
    pods.settled && pods.ready >= node.spec.replicas && pods.updated >= node.spec.replicas
}

/// Whether a mesh has a turn, or has claimed one.
fn is_rolling(node: &OverlayNode) -> bool {
    upgrade_status(node).is_some_and(|upgrade| upgrade.phase == UpgradePhase::Rolling)
}

/// Whether the mesh's spec *pins* its image, by naming a tag or a digest of its own.
fn is_pinned(node: &OverlayNode) -> bool {
    node.spec.image.as_ref().is_some_and(|image| image.tag.is_some() || image.digest.is_some())
}

/// Whether this condition is true in the mesh's status.
fn has_condition(node: &OverlayNode, condition: &str) -> bool {
    node.status.as_ref().is_some_and(|status| status.is(condition))
}

fn upgrade_status(node: &OverlayNode) -> Option<&Upgrade> {
    node.status.as_ref()?.upgrade.as_ref()
}

fn is_same_mesh(one: &OverlayNode, other: &OverlayNode) -> bool {
    names::namespace(one) == names::namespace(other) && names::name(one) == names::name(other)
}

#[cfg(test)]
mod tests;
