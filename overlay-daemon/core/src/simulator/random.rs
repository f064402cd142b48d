//! The only source of chance, and the seeds of a test.

use std::ops::Range;

use crate::backoff::Jitter;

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
        (1..items.len()).rev().for_each(|last| items.swap(last, self.index(last + 1)));
    }
}

/// Runs a test with each seed, or with those of `OVERLAY_SEEDS`. It goes on after a failure, and at the end prints how
/// to repeat each.
pub(super) fn for_each_seed(seeds: Range<u64>, mut run: impl FnMut(u64)) {
    const MAX_FAILURES: usize = 20;
    let chosen = std::env::var("OVERLAY_SEEDS").ok().map(|seeds| {
        let (first, end) = seeds.split_once("..").expect("OVERLAY_SEEDS=FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let test = std::thread::current().name().unwrap_or("simulator").to_owned();
    let fails = |seed: &u64| {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(*seed)));
        result.inspect_err(|_| eprintln!("seed {seed} has failed")).is_err()
    };
    let repeat = |seed| format!("OVERLAY_SEEDS={seed}..{} cargo test --workspace --lib {test}", seed + 1);
    let failures: Vec<String> = chosen.unwrap_or(seeds).filter(fails).take(MAX_FAILURES).map(repeat).collect();
    assert!(failures.is_empty(), "repeat with OVERLAY_TRACE=1 (or 2, for frames) and:\n{}", failures.join("\n"));
}
