//! A failure must be repeatable, so every random choice of a simulation comes from one seeded generator.
//!
//! The order of the draws is part of what a seed means. Adding or moving a draw changes the scenarios of all seeds,
//! including those that tests name because they lead to a rare fault.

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
        for last in (1..items.len()).rev() {
            let other = self.index(last + 1);
            items.swap(last, other);
        }
    }
}
