//! How daemons agree to purge tombstones before their time, when room is needed.
//!
//! A tombstone keeps an older value of its key from coming back. It is no longer needed once every daemon has it, and none
//! accepts an older write. So a daemon that needs room raises the *fence*, and all daemons refuse writes up to it. Then they
//! count steps, each behind all entries on a link: a daemon's step is one more than the least of its peers. After as many
//! steps as the mesh has hops, it has every write up to the fence. After twice as many, every daemon has them. The fence is
//! then *released*, and all daemons purge the same tombstones.

use bytes::{Buf, BufMut};

use super::entry::Entry;

/// Selects the tombstones that are no later than both times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Watermark {
    /// The time of their versions.
    pub(super) version_ms: u64,
    /// When their values ended. A value that expires can be much older than that.
    pub(super) ended_ms: u64,
}

impl Watermark {
    /// The lowest one that selects a tombstone.
    pub(super) fn of(tombstone: &Entry) -> Self {
        Self { version_ms: tombstone.version().unix_ms(), ended_ms: tombstone.stamp().at_ms }
    }

    /// The lowest one that selects what either does.
    pub(super) fn join(self, other: Self) -> Self {
        Self { version_ms: self.version_ms.max(other.version_ms), ended_ms: self.ended_ms.max(other.ended_ms) }
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self.join(other) == self
    }

    fn encode(self, to: &mut Vec<u8>) {
        to.put_u64(self.version_ms);
        to.put_u64(self.ended_ms);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Some(Self { version_ms: from.try_get_u64().ok()?, ended_ms: from.try_get_u64().ok()? })
    }
}

/// A daemon's part in the agreement. It tells its peers all of this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Purge {
    fence: Watermark,
    released: Watermark,
    step: u8,
}

impl Purge {
    /// No write with a version up to this time is accepted any more.
    pub(super) fn fence_ms(&self) -> u64 {
        self.fence.version_ms
    }

    pub(super) fn released(&self) -> Watermark {
        self.released
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.fence != self.released
    }

    /// Begins an agreement, unless one is under way: a fence that kept rising would never be released.
    pub(super) fn request(&mut self, watermark: Watermark) {
        if !self.is_under_way() {
            self.fence = self.fence.join(watermark);
        }
    }

    /// Takes only what a peer has released. That holds wherever in its entries it comes.
    pub(super) fn merge_released(&mut self, peer: Self) {
        self.released = self.released.join(peer.released);
        self.fence = self.fence.join(self.released);
    }

    /// Takes what a peer has said behind all its entries.
    pub(super) fn merge(&mut self, peer: Self) {
        self.merge_released(peer);
        self.fence = self.fence.join(peer.fence);
    }

    /// Counts on. `peers` has what each of them said last, and is None unless all of them take part. No daemon is more
    /// than `hops` away.
    pub(super) fn count(&mut self, peers: Option<&[Self]>, hops: u8) {
        self.step = 0;
        let Some(peers) = peers.filter(|_| self.is_under_way()) else { return };
        let step_after = |peer: &Self| if peer.fence == self.fence { peer.step.saturating_add(1) } else { 0 };
        let step = peers.iter().map(step_after).min().unwrap_or(u8::MAX);
        if step > 2 * hops {
            self.released = self.fence;
        } else {
            self.step = step;
        }
    }

    pub(super) fn encode(self, to: &mut Vec<u8>) {
        self.fence.encode(to);
        self.released.encode(to);
        to.put_u8(self.step);
    }

    pub(super) fn decode(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            fence: Watermark::decode(from)?,
            released: Watermark::decode(from)?,
            step: from.try_get_u8().ok()?,
        })
    }
}
