//! Finds out when a daemon has the entries of the whole mesh again, after a start or a partition.
//!
//! When a partition ends, the entries from the other side may still be several hops away. So the daemon begins a new
//! *round*, and counts from how many *hops* away it has all entries. That is one more than the lowest count of its
//! peers. A peer's count is used only if the peer echoes the number of this round. The echo proves that the count was
//! sent after the round began, and behind all entries that the peer had then.
//!
//! For example, A is connected to B, and B to C, and all three begin a round:
//!
//! 1. Each sends its peers its entries and the count 0. Each then counts 1, and B has the entries of C.
//! 2. B passes those on to A, followed by its count 1. A then counts 2, and has the entries of C too.

use crate::values::records::hop_countdown::max_hops;
use crate::values::records::peer_record::ReplicaStatus;

/// The count of a daemon that has caught up with the whole mesh.
pub(crate) const ALL_HOPS: u8 = u8::MAX;

/// How far a daemon has caught up.
#[derive(Debug, Default)]
pub(crate) struct CatchUpRound {
    /// The number of the present round, which peers echo.
    round: u32,
    /// The daemon has the entries of all daemons within this many hops.
    hops: u8,
    /// False at first and after `restart`, until the next round begins.
    has_round_begun: bool,
}

impl CatchUpRound {
    pub(crate) fn round(&self) -> u32 {
        self.round
    }

    pub(crate) fn hops(&self) -> u8 {
        self.hops
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.hops == ALL_HOPS
    }

    /// Discards the count. The next call of [`Self::advance`] begins a new round.
    pub(crate) fn restart(&mut self) {
        self.hops = 0;
        self.has_round_begun = false;
    }

    /// Updates the count. `daemons` is the size of the mesh.
    ///
    /// `peers` has the last *progress* of each connected peer: the status that it sends whenever it has sent all its
    /// entries, or None if it has sent none yet. Peers that have dropped entries for lack of memory are left out.
    ///
    /// Without any peers there is nothing to wait for, so the round is complete at once. That can't make an isolated
    /// daemon current: the caller restarts the round instead of advancing it while gossip suspects that a part of the
    /// mesh is out of reach. `currency` has its own check for a daemon whose peers have all dropped entries.
    pub(crate) fn advance(&mut self, peers: impl Iterator<Item = Option<ReplicaStatus>>, daemons: usize) {
        if self.is_complete() {
            return;
        }
        if !self.has_round_begun {
            self.has_round_begun = true;
            self.round = self.round.wrapping_add(1);
        }
        let through_slowest_peer = peers.map(|progress| self.hops_through(progress)).min().unwrap_or(ALL_HOPS);
        self.hops = self.hops.max(through_slowest_peer);
        if self.hops >= max_hops(daemons) {
            self.hops = ALL_HOPS;
        }
    }

    /// The count that one peer's progress justifies.
    fn hops_through(&self, progress: Option<ReplicaStatus>) -> u8 {
        match progress {
            Some(progress) if progress.echo == self.round => progress.hops.saturating_add(1),
            Some(_) | None => 0,
        }
    }
}
