//! Scales a mesh down in steps that pass the gate. Each step stops at most one daemon that keeps objects, so that the
//! other keeper of each stays.

use k8s_openapi::api::apps::v1::StatefulSet;

use super::gate::{self, Gate, Notes, Wait};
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
    let (namespace, name, target) = (names::namespace(node), names::name(node), names::replicas(node) as usize);
    if cached.is_none_or(|set| replicas(set) <= target) {
        return Ok((None, Notes::default()));
    }
    // The cache may lack the last step.
    let set = reader.get(namespace, name).await.map_err(|e| Problem::request_failed("StatefulSet", name, &e))?;
    let current = set.as_ref().map_or(0, replicas).max(target);
    let members = survey::members(reader, namespace, name, current).await?;
    let (count, notes) = if target == 0 || node.spec.stop_regardless {
        (target, Notes { loss: members.get(target..current).and_then(gate::loss), ..Notes::default() })
    } else {
        decide(&members, current, target, node.spec.gossip.fanout)
    };
    let mut interim = node.clone();
    interim.spec.replicas = i32::try_from(count).unwrap_or(i32::MAX);
    Ok(((count > target).then_some(interim), notes))
}

/// How many of `current` daemons stay for now.
fn decide(members: &[Member], current: usize, target: usize, fanout: u32) -> (usize, Notes) {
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
    match down.or_else(|| Gate::new(mesh, fanout).check(&(first..current))) {
        Some(wait) => (current, Notes::waiting(highest, &wait)),
        None => (first, going_on),
    }
}

#[cfg(test)]
mod tests {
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
        ] {
            let (count, notes) = decide(&mesh(words), current, 2, 6);
            assert_eq!((count, notes.waiting.is_some()), (stay, waits), "{case}");
            assert_eq!(notes.next.is_some(), stay > 2, "{case}");
        }
    }
}
