//! A failure must be repeatable, so every random choice of a simulation comes from one seeded generator.
//!
//! The order of the draws is part of what a seed means. Adding or moving a draw changes the scenarios of all seeds,
//! including those that tests name because they lead to a rare fault.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::backoff::Jitter;

/// A test stops after this many of its seeds have failed.
const MAX_FAILURES: usize = 20;

pub(super) struct Random(Jitter);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(Jitter::new(seed))
    }

    pub(super) fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.0.below(range.end - range.start)
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        self.0.below(len as u64) as usize
    }

    pub(super) fn one_in(&mut self, cases: u64) -> bool {
        self.0.below(cases) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.index(from.len())]
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let other = self.index(last + 1);
            items.swap(last, other);
        }
    }
}

/// Runs a test with each seed, or with those of `OVERLAY_SEEDS`. It goes on after a failure, and at the end prints how
/// to repeat each one.
pub(super) fn for_each_seed(seeds: Range<u64>, mut run: impl FnMut(u64)) {
    let test = std::thread::current().name().unwrap_or("simulator").to_owned();
    let mut commands = Vec::new();
    for seed in seeds_from_environment().unwrap_or(seeds) {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed)));
        if result.is_err() {
            eprintln!("seed {seed} has failed");
            commands.push(format!("OVERLAY_SEEDS={seed}..{} cargo test --workspace --lib {test}", seed + 1));
        }
        if commands.len() == MAX_FAILURES {
            break;
        }
    }
    assert!(commands.is_empty(), "repeat with OVERLAY_TRACE=1 (or 2, for frames) and:\n{}", commands.join("\n"));
}

fn seeds_from_environment() -> Option<Range<u64>> {
    let text = std::env::var("OVERLAY_SEEDS").ok()?;
    let (first, end) = text.split_once("..").expect("OVERLAY_SEEDS=FIRST..END");
    Some(first.parse().unwrap()..end.parse().unwrap())
}
