//! Nobody can report the loss of a message from a daemon process whose existence nobody knew. To decide whether that
//! excuse applies, the checks must know who could have heard of whom.
//!
//! So every packet carries the set of processes that its sender has heard of, directly or through others. If A has
//! gossiped with B, and then B with C, then C has heard of A. The code under test never sees these sets.

/// A set of daemon processes. Each start of a daemon is a new process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProcessSet(u128);

impl ProcessSet {
    pub(super) const EMPTY: Self = Self(0);
    pub(super) const ALL: Self = Self(u128::MAX);

    /// The set of one process, given how many have started before it. In a long run, processes share a bit. That makes
    /// more of them count as heard of, which only excuses fewer losses.
    pub(super) fn single(earlier_starts: u32) -> Self {
        Self(1 << (earlier_starts % u128::BITS))
    }

    pub(super) fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }

    pub(super) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(super) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) fn is_single(self) -> bool {
        self.0.is_power_of_two()
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.intersection(other) != Self::EMPTY
    }

    pub(super) fn is_subset_of(self, other: Self) -> bool {
        self.without(other) == Self::EMPTY
    }
}
