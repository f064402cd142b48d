//! A random test has fixed seeds, so that a commit always gets the same result. Plain `cargo test` runs only the first
//! few. `OVERLAY_SEEDS=all` runs them all, as CI does. `OVERLAY_SEEDS=FIRST..END` replaces them, to search for rare
//! faults or to repeat one.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

const COMMAND: &str = "cargo test --profile simulator -p overlay-core --lib -- --include-ignored";
/// The number of seeds that run without `OVERLAY_SEEDS`.
const FEW_SEEDS: u64 = 2;
/// A test stops after this many of its seeds have failed.
const MAX_FAILURES: usize = 20;

/// Runs a test with the seeds that `OVERLAY_SEEDS` chooses. It goes on after a failure, and at the end prints how
/// to repeat each one.
pub(crate) fn for_each_seed(seeds: Range<u64>, mut run: impl FnMut(u64)) {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let mut commands = Vec::new();
    for seed in chosen_seeds(seeds) {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed)));
        if result.is_err() {
            eprintln!("seed {seed} has failed");
            commands.push(format!("OVERLAY_SEEDS={seed}..{} {COMMAND} {test}", seed + 1));
        }
        if commands.len() == MAX_FAILURES {
            break;
        }
    }
    assert!(
        commands.is_empty(),
        "repeat with these commands (OVERLAY_TRACE=1 traces the simulator):\n{}",
        commands.join("\n")
    );
}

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
