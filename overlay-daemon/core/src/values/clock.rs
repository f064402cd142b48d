//! The time of the mesh: the median of a daemon's own clock and its peers' clocks.

use crate::time::{Millis, Time};

/// Clocks that differ by more than this are far apart. A record can be on its way for a whole idle timeout.
pub(super) const MAX_SKEW_MS: u64 = 30_000;
/// Peers are told if this daemon's clock is set by more than this.
const JUMP_MS: u64 = 1_000;

/// A wall clock, as its difference from this daemon's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Offset(i128);

impl Offset {
    pub(super) fn new(unix_ms: u64, now: Millis) -> Self {
        Self(i128::from(unix_ms) - i128::from(now.0))
    }

    fn unix_ms(self, now: Millis) -> u64 {
        u64::try_from((self.0 + i128::from(now.0)).max(0)).unwrap_or(u64::MAX)
    }

    fn exceeds(self, other: Self, ms: u64) -> bool {
        self.0.abs_diff(other.0) > ms.into()
    }
}

#[derive(Debug, Default)]
pub(super) struct MeshClock {
    own: Offset,
    /// None until a peer has said its time. It stays while no peer is connected.
    median: Option<Offset>,
    is_far: bool,
}

impl MeshClock {
    /// Reads this daemon's clock. Returns whether that has been set.
    pub(super) fn handle_time(&mut self, time: Time) -> bool {
        let before = std::mem::replace(&mut self.own, Offset::new(time.unix_ms, time.now));
        before.exceeds(self.own, JUMP_MS)
    }

    /// Takes the clocks of the peers that are connected. Of two medians the earlier counts, so that nothing expires early.
    pub(super) fn update(&mut self, peers: impl Iterator<Item = Offset>, has_peers: bool) {
        let mut all: Vec<Offset> = peers.collect();
        self.is_far = 2 * all.iter().filter(|peer| peer.exceeds(self.own, MAX_SKEW_MS)).count() > all.len();
        if !all.is_empty() {
            all.push(self.own);
            all.sort_unstable();
            self.median = all.get((all.len() - 1) / 2).copied();
        } else if !has_peers {
            self.median = None;
        }
    }

    /// Whether this daemon's clock is far from those of most of its peers.
    pub(super) fn is_far(&self) -> bool {
        self.is_far
    }

    pub(super) fn own_ms(&self, now: Millis) -> u64 {
        self.own.unix_ms(now)
    }

    pub(super) fn mesh_ms(&self, now: Millis) -> u64 {
        self.median.unwrap_or(self.own).unix_ms(now)
    }
}
