//! Chooses the canaries of a step, and replaces those that are lost.

use std::collections::BTreeSet;

use super::cohort::Cohort;
use super::facts::{Phase, Pod, PodReport};
use super::partners::Partners;
use super::trial::{Baseline, Trial};

/// The most canaries of all cohorts together. The saved state and the target name each, and their sizes are limited.
pub(super) const MAX_CANARIES: usize = 1_000;

/// Chooses the further canaries of a step that begins.
pub(super) fn widen(trial: &mut Trial, cohorts: &[Cohort<'_>], partners: Partners<'_>) {
    release_lost(trial, cohorts);
    for cohort in cohorts {
        choose(trial, cohort, partners);
    }
}

/// Chooses canaries where the step could not pass otherwise. Pods that merely come and go therefore cause no writes.
pub(super) fn replenish(trial: &mut Trial, cohorts: &[Cohort<'_>], partners: Partners<'_>) {
    let step = trial.step;
    let short: Vec<_> =
        cohorts.iter().filter(|cohort| cohort.needs_canaries(step) || gets_it_everywhere(cohort, partners)).collect();
    // The successor of a StatefulSet's pod has the same name, and would take the new version without being judged.
    let addressed: BTreeSet<_> = trial.canaries.values().map(|baseline| baseline.follower).collect();
    let has_namesake = cohorts.iter().flat_map(|cohort| &cohort.others).any(|pod| addressed.contains(&pod.follower));
    if short.is_empty() && !has_namesake {
        return;
    }

    let lost: BTreeSet<_> = release_lost(trial, cohorts).iter().filter_map(|baseline| baseline.template).collect();
    trial.losses.retain(|id, _| cohorts.iter().any(|cohort| cohort.id == *id));
    for cohort in short {
        // A rolling update deletes the pods of the old template, which says nothing about the version.
        let is_unexplained = cohort.pods().any(|pod| lost.contains(&pod.template) && !pod.is_being_replaced);
        if is_unexplained && cohort.needs_canaries(step) {
            *trial.losses.entry(cohort.id).or_default() += 1;
        }
        choose(trial, cohort, partners);
    }
}

/// With `Stable`, all pods of a workload that is down get what may be the cure. Pods that are starting are not down.
fn gets_it_everywhere(cohort: &Cohort<'_>, partners: Partners<'_>) -> bool {
    !partners.own.starts_with_latest && cohort.pods().all(|pod| !pod.is_ready() && pod.phase != Phase::Starting)
}

/// Takes the version from the canaries that are gone or lost, and returns them.
fn release_lost(trial: &mut Trial, cohorts: &[Cohort<'_>]) -> Vec<Baseline> {
    let present: BTreeSet<_> = cohorts.iter().flat_map(|cohort| &cohort.canaries).map(|(pod, _)| &pod.uid).collect();
    let lost = trial.canaries.iter().filter(|(uid, _)| !present.contains(uid)).map(|(_, baseline)| *baseline).collect();
    trial.canaries.retain(|uid, _| present.contains(uid));
    lost
}

fn choose(trial: &mut Trial, cohort: &Cohort<'_>, partners: Partners<'_>) {
    let has_failed = trial.failures.keys().any(|template| partners.own.cohort_of(*template) == cohort.id);
    if cohort.is_recovering || has_failed {
        return;
    }
    let count = if gets_it_everywhere(cohort, partners) {
        cohort.max_canaries.saturating_sub(cohort.canaries.len())
    } else {
        cohort.missing_canaries(trial.step)
    };
    let has_ready_pod = cohort.pods().any(|pod| pod.is_ready() && pod.report != PodReport::Incapable);
    let mut eligible = cohort.others.clone();
    eligible.retain(|pod| {
        can_be_canary(pod, partners) && (pod.is_ready() || !has_ready_pod || partners.is_canary(&pod.uid))
    });
    // The order is fixed, so that one bad change after another meets the same pod.
    eligible.sort_by_key(|pod| (!partners.is_canary(&pod.uid), pod.is_being_replaced, pod.follower));
    for pod in eligible.into_iter().take(count) {
        trial.canaries.insert(pod.uid.clone(), Baseline::of(pod));
    }
}

fn can_be_canary(pod: &Pod, partners: Partners<'_>) -> bool {
    let can_run_it = match pod.phase {
        Phase::Starting | Phase::Running => true,
        Phase::Blocked => partners.own.starts_with_latest,
        Phase::Pending | Phase::Lost | Phase::Failed => false,
    };
    can_run_it && pod.report.obeys_targets()
}
