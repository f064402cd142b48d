//! Runs pods with their kubelets, and the operator, from a seed. A tick is one second.
//!
//! The real code is the follower's selector, group, applier and store, the judging of reports, and the decisions of a rollout.
//! The API server, the mesh, the kubelets, the workloads' controllers, the programs and the order of the operator's writes are
//! models.
//!
//! There are two kinds of run. `churn` makes many random edits and faults while the pod templates stay the same. `release`
//! plays one `story` with new templates, and `comparison` holds its end against that with a plain volume.

mod platform;
mod checker;
mod program;
mod follower;
mod pod;
mod operator;
mod world;
mod churn;
mod workload;
mod story;
mod release;
mod comparison;

use std::collections::BTreeMap;
use std::ops::Range;

use checker::{Checker, Situation};
use churn::Churn;
use platform::Mode;
use release::Release;
use story::Story;

const SEEDS: Range<u64> = 0..60;

/// Fails if a run has a violation, if too many are excused, or if no run comes to one of the expected situations.
fn simulate(run: impl Fn(u64) -> Checker, expected: &[Situation]) {
    let seeds = super::chosen_seeds(SEEDS);
    let mut failures = Vec::new();
    let mut runs = BTreeMap::<Situation, usize>::new();
    let mut exempt_runs = 0;
    for seed in seeds.clone() {
        let checker = run(seed);
        exempt_runs +=
            usize::from(checker.situations.iter().any(|situation| matches!(situation, Situation::Exempt(_))));
        for situation in checker.situations {
            *runs.entry(situation).or_default() += 1;
        }
        if let Some(violation) = checker.violation {
            if failures.is_empty() {
                println!("{}", checker.history.join("\n"));
            }
            failures.push(format!("OVERLAY_SEEDS={seed}..{}: {violation}", seed + 1));
        }
    }
    println!("{runs:?}");
    assert!(failures.is_empty(), "{} seeds have failed:\n{}", failures.len(), failures.join("\n"));
    let total = seeds.count();
    if total >= SEEDS.count() {
        assert!(expected.iter().all(|situation| runs.contains_key(situation)), "{runs:?}");
        assert!(runs.get(&Situation::ExcusedSpread).is_none_or(|excused| *excused <= total / 4), "{runs:?}");
        assert!(exempt_runs <= total / 10, "{runs:?}");
    }
}

#[test]
fn pods_with_their_own_volume_start_and_get_changes_in_any_outage() {
    let expected = [Situation::StartedInOutage, Situation::ChangedInOutage, Situation::EndedBetweenWrites];
    simulate(|seed| Churn::new(seed, Mode::AtOnce).run(), &expected);
}

const OF_HARMFUL_EDITS: [Situation; 4] =
    [Situation::Harmed, Situation::StartedBesideHarm, Situation::Forced, Situation::EndedBetweenWrites];

#[test]
fn a_harmful_content_stops_at_one_pod_and_no_pod_starts_with_it() {
    simulate(|seed| Churn::new(seed, Mode::Stable).run(), &OF_HARMFUL_EDITS);
}

#[test]
fn latest_protects_listed_templates_as_stable_does() {
    simulate(|seed| Churn::new(seed, Mode::Latest).run(), &OF_HARMFUL_EDITS);
}

#[test]
fn stable_protects_pods_during_restarts_and_releases() {
    let run = |seed| Release::play(&Story::new(seed), Mode::Stable).world.cx.checker;
    simulate(run, &[Situation::Harmed, Situation::StartedBesideHarm]);
}

#[test]
fn latest_ends_at_least_as_well_as_a_plain_volume() {
    let expected = [Situation::ControlArrived, Situation::BetterThanControl, Situation::Harmed];
    simulate(|seed| comparison::compare(&Story::new(seed), Mode::Latest), &expected);
}

/// This is why there is a choice, and it shows that the comparison can fail.
#[test]
fn stable_breaks_releases_that_a_plain_volume_passes() {
    let mut releases = (0..1_000).map(Story::new).filter(|story| story.plot == story::Plot::Release);
    assert!(releases.any(|story| comparison::compare(&story, Mode::Stable).violation.is_some()));
}
