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
//!
//! The round is *complete* when the count covers the longest possible path in the mesh. Until then, the daemon is not
//! current.

use crate::values::records::hop_countdown::max_hops;
use crate::values::records::peer_record::ReplicaStatus;

/// The count of a daemon that has caught up with the whole mesh.
pub(crate) const ALL_HOPS: u8 = u8::MAX;

#[derive(Debug, Default)]
pub(crate) struct CatchUpRound {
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
    ///
    /// The replica calls this when the daemon may lack entries:
    ///
    /// - A part of the mesh may be out of reach.
    /// - The daemon fetches entries again that it has dropped for lack of memory.
    /// - A peer that has not caught up has sent a new mark, which may be outdated.
    pub(crate) fn restart(&mut self) {
        self.hops = 0;
        self.has_round_begun = false;
    }

    /// Updates the count. `daemons` is the size of the mesh.
    ///
    /// `peers` has the last progress of each connected peer, if it has sent one. Peers that have dropped entries for
    /// lack of memory are left out.
    ///
    /// Without any peers there is nothing to wait for, so the round is complete at once. That can't make an isolated
    /// daemon current: the caller restarts the round instead of advancing it while gossip suspects that a part of the
    /// mesh is out of reach. `peers` is also empty if all peers have dropped entries. `currency` has its own check for
    /// that case.
    pub(crate) fn advance(&mut self, peers: impl Iterator<Item = Option<ReplicaStatus>>, daemons: usize) {
        // Only `restart` undoes a complete round. A new peer, for example, does not.
        if self.is_complete() {
            return;
        }
        if !self.has_round_begun {
            self.has_round_begun = true;
            self.round = self.round.wrapping_add(1);
        }
        let through_slowest_peer = peers.map(|progress| self.hops_through(progress)).min().unwrap_or(ALL_HOPS);
        // The count never falls within a round: a peer that connects or starts over takes no entries away.
        self.hops = self.hops.max(through_slowest_peer);
        if self.hops >= max_hops(daemons) {
            self.hops = ALL_HOPS;
        }
    }

    /// The count that one peer's progress justifies.
    fn hops_through(&self, progress: Option<ReplicaStatus>) -> u8 {
        match progress {
            // The addition saturates at `ALL_HOPS`: through a peer that has the whole mesh, this daemon has it too.
            Some(progress) if progress.echo == self.round => progress.hops.saturating_add(1),
            // The peer has not answered this round yet, so even its own entries may be missing.
            Some(_) | None => 0,
        }
    }
}
