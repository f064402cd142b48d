//! Scales a mesh down in steps, each of which passes the gate.
//!
//! Kubernetes would stop all surplus pods at once, and these may include both keepers of an object. So each step stops at
//! most one daemon that keeps objects, and the mesh can copy those before the next step. For example, a mesh of five in
//! which every daemon keeps objects goes to two replicas by way of four and three.
//!
//! Scaling to 0 gives up the objects in any case, and waits only for values.
//!
//! Each reconciliation takes at most one step.

use k8s_openapi::api::apps::v1::StatefulSet;
use overlay_api::build::names;
use overlay_api::resource::{OverlayNode, StaticPeer};

use super::gate::{Gate, Wait};
use super::growth;
use super::loss;
use super::notes::Notes;
use super::removal::Removal;
use super::survey::{self, Member};
use super::value_gate::{ValueGate, ValueSettings};
use crate::dereference::Reader;
use crate::mesh::stateful_set;
use crate::problem::Problem;

/// Decides the next step of a scale-down. If that step doesn't reach `spec.replicas` yet, this returns a copy of `node`
/// with the number of replicas to apply for now. None means that the spec can be applied as it is. `cached` is the
/// mesh's StatefulSet from the watch cache.
pub(crate) async fn step(
    reader: &Reader,
    node: &OverlayNode,
    cached: Option<&StatefulSet>,
) -> Result<(Option<OverlayNode>, Notes), Problem> {
    let target = names::replicas(node) as usize;
    let is_scaling_down = cached.is_some_and(|set| stateful_set::replicas(set) > target);
    if !is_scaling_down {
        return Ok((None, Notes::default()));
    }

    // The cache may not show the previous step yet.
    let live = stateful_set::get_live(reader, node).await?;
    // If the live StatefulSet has reached the target or is gone, `current` equals `target`, and no daemon is stopped.
    let current = live.as_ref().map_or(0, stateful_set::replicas).max(target);
    let members = survey::members(reader, node, current).await?;
    let value_settings = ValueSettings::of(node);
    let scale_down = ScaleDown {
        members: &members,
        current,
        target,
        fanout: node.spec.gossip.fanout,
        first_newcomer: live.as_ref().and_then(growth::stored_first_newcomer),
        static_peers: &node.spec.peers.static_peers,
        value_settings: &value_settings,
    };
    let step = if node.spec.stop_regardless { scale_down.stop_at_once() } else { scale_down.next_step() };
    if step.replicas <= target {
        return Ok((None, step.notes));
    }
    let mut interim = node.clone();
    interim.spec.replicas = i32::try_from(step.replicas).unwrap_or(i32::MAX);
    Ok((Some(interim), step.notes))
}

/// A mesh that is to shrink from `current` to `target` replicas.
struct ScaleDown<'a> {
    /// At least `current` members. Further ones were removed by an earlier step, and still have a pod.
    members: &'a [Member],
    current: usize,
    target: usize,
    fanout: u32,
    first_newcomer: Option<u32>,
    static_peers: &'a [StaticPeer],
    value_settings: &'a ValueSettings,
}

struct ScaleStep {
    /// The number of replicas to apply now.
    replicas: usize,
    notes: Notes,
}

impl ScaleDown<'_> {
    /// Shrinks the mesh by one step if that is safe. Otherwise keeps its size, and says what it waits for.
    fn next_step(&self) -> ScaleStep {
        if self.target == 0 {
            return self.step_to_zero();
        }
        let size = self.next_size();
        let stopping = size..self.current;
        let gate = Gate::new(self.mesh(), self.fanout, self.first_newcomer).for_removal();
        let removal = Removal {
            members: self.mesh(),
            topology: gate.topology(),
            first_newcomer: self.first_newcomer,
            static_peers: self.static_peers,
            removed: stopping.clone(),
        };
        // If none of the stopping daemons is alive, the gate has nothing to protect. But one of them may only be
        // restarting, which must not end a wait for its peers.
        let Some(highest_alive) = self.mesh().iter().skip(size).rfind(|member| member.is_alive()) else {
            return if removal.check().is_some() { self.stay(Notes::poll_again()) } else { self.shrink_to(size) };
        };

        // A pod that is starting, or that the previous step has stopped, may still be copying objects.
        let mut others = self.members.iter().enumerate().filter(|(ordinal, _)| !stopping.contains(ordinal));
        if others.any(|(_, member)| member.will_settle()) {
            return self.stay(Notes::poll_again());
        }

        // The first obstacle counts: too few daemons, then objects and sessions, then peers, then values. The message
        // names `highest_alive` as the daemon that is not stopped yet.
        let wait = self
            .check_enough_remain(size)
            .or_else(|| gate.check(&stopping))
            .or_else(|| removal.check())
            .or_else(|| self.value_gate().check_stop(&stopping).map(Wait::Values));
        match wait {
            Some(wait) => self.stay(Notes::waiting(highest_alive, &wait)),
            None => self.shrink_to(size),
        }
    }

    /// Stops all daemons, unless one has values without a source, or doesn't answer and so may have some.
    fn step_to_zero(&self) -> ScaleStep {
        // If no daemon is alive, waiting protects nothing.
        let Some(highest_alive) = self.mesh().iter().rfind(|member| member.is_alive()) else {
            return self.stop_at_once();
        };
        if let Some(risk) = self.value_gate().check_stop(&(0..self.current)) {
            return self.stay(Notes::waiting(highest_alive, &Wait::Values(risk)));
        }
        if let Some(silent) = self.mesh().iter().find(|member| member.is_alive() && member.is_silent) {
            return self.stay(Notes::waiting(highest_alive, &Wait::Answer(silent.name.clone())));
        }
        self.stop_at_once()
    }

    /// The smallest size that the mesh can reach while it stops at most one daemon that keeps objects.
    fn next_size(&self) -> usize {
        let surplus = self.mesh().iter().enumerate().skip(self.target);
        let mut keepers_from_the_top = surplus.rev().filter(|(_, member)| member.keeps_objects());
        // Kubernetes removes the highest ordinals. The step may take everything above the second keeper from the top.
        match keepers_from_the_top.nth(1) {
            Some((second_keeper, _)) => second_keeper + 1,
            None => self.target,
        }
    }

    /// Checks that two of the first `size` daemons are alive, since a mesh needs two to accept anything. A mesh of one
    /// needs only that one.
    fn check_enough_remain(&self, size: usize) -> Option<Wait> {
        let remaining = self.mesh().get(..size)?;
        let alive = remaining.iter().filter(|member| member.is_alive()).count();
        if alive >= size.min(2) {
            return None;
        }
        let down = remaining.iter().find(|member| !member.is_alive())?;
        Some(Wait::Pod(down.name.clone()))
    }

    /// Goes to the target without asking the gate, and notes what may be lost.
    fn stop_at_once(&self) -> ScaleStep {
        let notes = loss::of_stopping(&self.value_gate(), self.target..self.current);
        ScaleStep { replicas: self.target, notes }
    }

    /// Takes a step. Unless it is the last one, the mesh is checked again soon.
    fn shrink_to(&self, replicas: usize) -> ScaleStep {
        let notes = if replicas > self.target { Notes::poll_again() } else { Notes::default() };
        ScaleStep { replicas, notes }
    }

    /// Takes no step, and keeps the present number of replicas.
    fn stay(&self, notes: Notes) -> ScaleStep {
        ScaleStep { replicas: self.current, notes }
    }

    /// The members that belong to the mesh before this step.
    fn mesh(&self) -> &[Member] {
        self.members.get(..self.current).unwrap_or(self.members)
    }

    fn value_gate(&self) -> ValueGate<'_> {
        ValueGate { members: self.members, replicas: self.current, settings: self.value_settings }
    }
}

#[cfg(test)]
mod tests;
