//! Scales a mesh down in steps that pass the gate. Each step stops at most one daemon that keeps objects, so that the
//! other keeper of each stays. Scaling to 0 waits only for values.

use k8s_openapi::api::apps::v1::StatefulSet;

use super::gate::{self, Gate, Notes, Wait};
use super::keepers::{Capacity, Keepers};
use super::restart::replicas;
use super::survey::{self, Member};
use crate::api::OverlayNode;
use crate::build::names;
use crate::reconcile::dereference::Reader;
use crate::reconcile::problem::Problem;

/// `node` with the replicas that it has for now, if those are more than its spec says.
///
/// # Errors
/// A request fails.
pub(in crate::reconcile) async fn step(
    reader: &Reader,
    node: &OverlayNode,
    cached: Option<&StatefulSet>,
) -> Result<(Option<OverlayNode>, Notes), Problem> {
    let namespace = names::namespace(node);
    let name = names::name(node);
    let target = names::replicas(node) as usize;
    if cached.is_none_or(|set| replicas(set) <= target) {
        return Ok((None, Notes::default()));
    }
    // The cache may lack the last step.
    let set = reader.get(namespace, name).await.map_err(|e| Problem::request_failed("StatefulSet", name, &e))?;
    let current = set.as_ref().map_or(0, replicas).max(target);
    let members = survey::members(reader, namespace, name, current).await?;
    let keepers = Keepers { members: &members, replicas: current, capacity: &Capacity::of(node) };
    let (count, notes) = if node.spec.stop_regardless {
        (target, losses(&keepers, target))
    } else if target == 0 {
        decide_for_all(&keepers)
    } else {
        decide(&keepers, target, node.spec.gossip.fanout)
    };
    let mut interim = node.clone();
    interim.spec.replicas = i32::try_from(count).unwrap_or(i32::MAX);
    Ok(((count > target).then_some(interim), notes))
}

/// What is at risk if the mesh shrinks to `target` daemons at once.
fn losses(keepers: &Keepers<'_>, target: usize) -> Notes {
    let stopping = target..keepers.replicas;
    let value_loss = keepers.check_stop(&stopping).as_ref().map(gate::value_loss);
    Notes { loss: keepers.members.get(stopping).and_then(gate::loss), value_loss, ..Notes::default() }
}

/// How many daemons stay for now, if none is to stay.
fn decide_for_all(keepers: &Keepers<'_>) -> (usize, Notes) {
    let mut alive = keepers.members.iter().take(keepers.replicas).filter(|member| member.is_alive());
    let silent = alive.clone().find(|member| member.report.is_none()).map(|member| Wait::Answer(member.name.clone()));
    let wait = keepers.check_stop(&(0..keepers.replicas)).map(Wait::Values).or(silent);
    match alive.next_back().zip(wait) {
        Some((highest, wait)) => (keepers.replicas, Notes::waiting(highest, &wait)),
        None => (0, losses(keepers, 0)),
    }
}

/// How many daemons stay for now.
fn decide(keepers: &Keepers<'_>, target: usize, fanout: u32) -> (usize, Notes) {
    let Keepers { members, replicas: current, .. } = *keepers;
    let keeps = |ordinal: &usize| members.get(*ordinal).and_then(|it| it.report).is_some_and(|it| it.kept > 0);
    let first = (target..current).rev().filter(keeps).nth(1).map_or(target, |second| second + 1);
    let (Some(mesh), Some(stopping)) = (members.get(..current), members.get(first..current)) else {
        return (target, Notes::default());
    };
    let going_on = Notes { next: (first > target).then_some(gate::INTERVAL), ..Notes::default() };
    let Some(highest) = stopping.iter().rfind(|member| member.is_alive()) else { return (first, going_on) };
    let staying = || mesh.iter().take(first);
    let is_busy = |(ordinal, member): &(usize, &Member)| {
        member.is_changing && !member.is_overdue && !(first..current).contains(ordinal)
    };
    if members.iter().enumerate().any(|member| is_busy(&member)) {
        return (current, Notes { next: Some(gate::INTERVAL), ..Notes::default() });
    }
    // Two daemons are needed to accept anything. Beyond those, one that is down may be waiting for the room that these free.
    let is_too_small = staying().filter(|member| member.is_alive()).count() < first.min(2);
    let down = staying().find(|member| is_too_small && !member.is_alive()).map(|it| Wait::Pod(it.name.clone()));
    let wait = down.or_else(|| Gate::new(mesh, fanout).check(&(first..current)));
    match wait.or_else(|| keepers.check_stop(&(first..current)).map(Wait::Values)) {
        Some(wait) => (current, Notes::waiting(highest, &wait)),
        None => (first, going_on),
    }
}

#[cfg(test)]
mod tests {
    use super::super::keepers::tests::capacity;
    use super::super::survey::tests::mesh;
    use super::*;

    #[test]
    fn each_step_stops_at_most_one_keeper_and_passes_the_gate() {
        for (words, current, stay, waits, case) in [
            ("r4 r4 r4 r4 r4", 5, 2, false, "without objects, all go at once"),
            ("r41 r41 r41 r41 r41", 5, 4, false, "keepers go one at a time"),
            ("r41 r4 r41 r41 r4", 5, 3, false, "others go with them"),
            ("r3 r3 r31 r31 t", 4, 4, false, "the last one still drains"),
            ("r3 r3 r31 r311", 4, 4, true, "it has an only copy"),
            ("r1 r1 r2", 3, 3, true, "those that stay lack their session"),
            ("r1 d r1", 3, 3, true, "only one would run"),
            ("d d d d", 4, 2, false, "none runs"),
            ("r1 r1 l d", 4, 2, false, "those that go are lost"),
            ("r3:values r3:loading r3:values r3:values", 4, 2, false, "one that stays has the values"),
            ("r2:dropped r2:loading r2:values", 3, 3, true, "none that stays has them all"),
        ] {
            let keepers = Keepers { members: &mesh(words), replicas: current, capacity: &capacity() };
            let (count, notes) = decide(&keepers, 2, 6);
            assert_eq!((count, notes.waiting.is_some()), (stay, waits), "{case}");
            assert_eq!(notes.next.is_some(), stay > 2, "{case}");
        }
    }

    #[test]
    fn scaling_to_zero_waits_for_values_without_a_source() {
        for (words, stay, loses_values, case) in [
            ("r1:values r1:values", 2, true, "they have such values"),
            ("r1:sourced m", 2, false, "one may have some"),
            ("r11:sourced r11:sourced", 0, false, "sources and objects hold nothing up"),
            ("d l", 0, false, "none runs"),
        ] {
            let keepers = Keepers { members: &mesh(words), replicas: 2, capacity: &capacity() };
            let (count, notes) = decide_for_all(&keepers);
            assert_eq!((count, notes.waiting.is_some()), (stay, stay > 0), "{case}");
            assert_eq!(losses(&keepers, 0).value_loss.is_some(), loses_values, "{case}");
        }
    }
}
