//! Holds the end of a story against that of its control, which has a plain volume and a rolling restart after each change.
//!
//! 1. Where the control ends healthy on the new versions, so does the rollout.
//! 2. No workload ends with fewer healthy pods than in the control.
//!
//! Only a limit of the manual excuses a difference, and only if its cause was injected or seen in a program.

use super::checker::{Checker, Limit, Situation};
use super::platform::Mode;
use super::release::{ApplyOutcome, Release};
use super::story::Story;

/// The limits after which the manual promises that a retry helps.
const NEED_A_RETRY: [Limit; 3] = [Limit::UnrelatedFailure, Limit::RemovedWorkload, Limit::StaggeredPair];
const BLOCK_A_VERSION: [Limit; 4] =
    [Limit::SilentProgram, Limit::BrieflyReady, Limit::EarlyRevert, Limit::UnseenDowntime];
const COST_PODS: [Limit; 6] = [
    Limit::SilentProgram,
    Limit::BrieflyReady,
    Limit::EarlyRevert,
    Limit::AbsentWorkload,
    Limit::DeletedCanary,
    Limit::StartingPod,
];

pub(super) fn compare(story: &Story, mode: Mode) -> Checker {
    let mut release = Release::play(story, mode);
    let control = release.play_control(story).outcomes();
    if has_arrived(&control) {
        release.world.cx.checker.situations.insert(Situation::ControlArrived);
        check_arrival(story, &mut release);
    }

    let outcomes = release.outcomes();
    let mut checker = release.world.cx.checker;
    for (workload, (ours, plain)) in outcomes.iter().zip(&control).enumerate() {
        if ours.healthy > plain.healthy {
            checker.situations.insert(Situation::BetterThanControl);
        }
        if ours.healthy < plain.healthy && !checker.excuse(&COST_PODS, Some(workload)) {
            checker.fail(format!(
                "{:?}: workload {workload} ends with {ours:?}, and in the control with {plain:?}",
                story.plot
            ));
        }
    }
    checker
}

fn has_arrived(outcomes: &[ApplyOutcome]) -> bool {
    outcomes.iter().all(|outcome| outcome.has_arrived)
}

fn check_arrival(story: &Story, release: &mut Release) {
    if has_arrived(&release.outcomes()) {
        return;
    }
    if release.world.cx.checker.excuse(&NEED_A_RETRY, None) {
        release.world.retry();
        release.settle();
    }
    let outcomes = release.outcomes();
    let checker = &mut release.world.cx.checker;
    if !has_arrived(&outcomes) && !checker.excuse(&BLOCK_A_VERSION, None) {
        checker.fail(format!(
            "{:?}: the control has the new versions, and the rollout ends with {outcomes:?}",
            story.plot
        ));
    }
}
