//! Runs sources, followers and a status from a seed, in virtual time.
//!
//! The real code is the order of a sync, the applier, the store with files on a real disk, and the judging of reports. The
//! mesh and the programs are models. `OVERLAY_SEEDS` chooses the seeds as for the core, and a failure prints its history.

mod content;
mod mesh;
mod source;
mod checker;
mod program;
mod pod;
mod world;
mod cluster;

use std::collections::BTreeMap;
use std::ops::Range;

use checker::Situation;
use world::World;

const SEEDS: Range<u64> = 0..100;
/// The number of seeds that run without `OVERLAY_SEEDS`.
const FEW_SEEDS: u64 = 5;

fn chosen_seeds(all: Range<u64>) -> Range<u64> {
    match std::env::var("OVERLAY_SEEDS").as_deref() {
        Err(_) => all.start..all.end.min(all.start + FEW_SEEDS),
        Ok("all") => all,
        Ok(range) => {
            let bounds = range.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
            bounds.filter(|seeds| !seeds.is_empty()).expect("OVERLAY_SEEDS must be all, or a range such as 100..200")
        }
    }
}

#[test]
fn the_status_is_true_of_programs_and_none_goes_back() {
    let seeds = chosen_seeds(SEEDS);
    let mut failures = Vec::new();
    let mut counts = BTreeMap::<Situation, u64>::new();
    for seed in seeds.clone() {
        let findings = World::new(seed).run();
        for (situation, count) in findings.counts {
            *counts.entry(situation).or_default() += count;
        }
        if let Some(violation) = findings.violation {
            if failures.is_empty() {
                println!("{}", findings.history.join("\n"));
            }
            failures.push(format!("OVERLAY_SEEDS={seed}..{}: {violation}", seed + 1));
        }
    }
    assert!(failures.is_empty(), "{} seeds have failed:\n{}", failures.len(), failures.join("\n"));
    println!("{counts:?}");
    if seeds.count() >= SEEDS.count() {
        Situation::assert_coverage(&counts);
    }
}
