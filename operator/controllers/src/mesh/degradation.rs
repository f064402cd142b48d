//! Decides whether missing daemons are a loss, which makes a mesh `Degraded`. Performs no I/O.
//!
//! A missing daemon is lost in these cases:
//!
//! - The mesh had been ready with its current spec, and no rolling restart is under way. It then counts at once.
//! - It has been missing for longer than a start or a restart may take: see [`Absence`].
//! - It was lost before, and has not been ready since. So no edit of the spec ends a loss.

use overlay_api::resource::DaemonLoss;

use super::diagnose::{Absence, MissingDaemon};
use super::facts::Facts;

/// The loss that the new status reports.
pub(super) fn loss(facts: &Facts<'_>) -> Option<DaemonLoss> {
    let spec_was_ready = has_lost_daemons_since_ready(facts);
    let previous = facts.previous.and_then(|previous| previous.loss.as_ref());

    // Without the pods, only the counts can end a loss.
    let Some(missing) = &facts.daemons.missing else {
        let goes_on = previous.is_some() && !facts.daemons.pods.are_exactly_ready(facts.daemons.replicas);
        let pods = previous.map(|loss| loss.pods.clone()).unwrap_or_default();
        return (spec_was_ready || goes_on).then_some(DaemonLoss { pods, spec_was_ready });
    };

    let was_lost = |daemon: &MissingDaemon| match previous {
        None => false,
        // That loss had not been diagnosed yet.
        Some(loss) if loss.pods.is_empty() => is_established(facts, daemon),
        Some(loss) => loss.pods.contains(&daemon.name),
    };
    let lost = missing.iter().filter(|daemon| spec_was_ready || was_lost(daemon) || is_overdue(facts, daemon));
    let pods: Vec<String> = lost.map(|daemon| daemon.name.clone()).collect();
    (spec_was_ready || !pods.is_empty()).then_some(DaemonLoss { pods, spec_was_ready })
}

/// Whether daemons are missing that were ready before, with the same spec and without a rolling update.
pub(super) fn has_lost_daemons_since_ready(facts: &Facts<'_>) -> bool {
    is_at_rest_since_ready(facts) && facts.daemons.pods.ready < established_replicas(facts)
}

/// Whether the mesh has been ready with its current spec, and no rolling restart has begun since.
pub(super) fn is_at_rest_since_ready(facts: &Facts<'_>) -> bool {
    let Some(previous) = facts.previous else { return false };
    let is_same_spec = previous.condition("Ready").is_some_and(|ready| ready.observed_generation == facts.generation);
    // `Ready` turns false in the first reconciliation after a loss. From then on, the loss remembers it.
    let was_ready = previous.is("Ready") || previous.loss.as_ref().is_some_and(|loss| loss.spec_was_ready);
    is_same_spec && was_ready && facts.daemons.pods.is_at_rest
}

/// The new `status.establishedReplicas`.
pub(super) fn established_replicas(facts: &Facts<'_>) -> i32 {
    let replicas = facts.daemons.replicas;
    if facts.daemons.pods.ready >= replicas {
        return replicas;
    }
    let before = facts.previous.and_then(|previous| previous.established_replicas).unwrap_or(0);
    before.min(replicas)
}

fn is_established(facts: &Facts<'_>, daemon: &MissingDaemon) -> bool {
    daemon.ordinal < established_replicas(facts).unsigned_abs()
}

fn is_overdue(facts: &Facts<'_>, daemon: &MissingDaemon) -> bool {
    match daemon.absence {
        Absence::Ordinary => false,
        Absence::Prolonged => is_established(facts, daemon),
        Absence::Overdue => true,
    }
}
