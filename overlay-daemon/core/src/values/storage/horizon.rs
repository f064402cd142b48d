//! Values live only in memory, so a mesh can lose them. The *horizon* says how far back its memory is reliable. With
//! it, a reader can tell a key that was deleted from one that was lost.

use bytes::{Buf, BufMut};

/// How far back the values of a mesh can be trusted. Daemons pass it on to each other and to their readers.
///
/// All times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// When the mesh began to remember: the earliest time at which a daemon started without getting values from a peer.
    pub(crate) began_ms: u64,
    /// When a daemon last found that an accepted write may have been lost with its holders.
    pub(crate) lost_ms: u64,
    /// The time of the newest version whose tombstone was purged.
    pub(crate) purged_ms: u64,
}

impl Horizon {
    /// The horizon of a daemon that is still starting.
    pub(crate) const UNSET: Self = Self { began_ms: u64::MAX, lost_ms: 0, purged_ms: 0 };

    /// Since when the mesh has lost no write.
    #[must_use]
    pub fn remembers_since_ms(&self) -> u64 {
        self.began_ms.max(self.lost_ms)
    }

    /// Whether the daemon knows when the mesh began to remember.
    pub(crate) fn has_begun(&self) -> bool {
        self.began_ms != Self::UNSET.began_ms
    }

    /// Lets the memory of the mesh begin now, unless a peer has told an earlier beginning.
    pub(crate) fn begin_if_unset(&mut self, now_ms: u64) {
        if !self.has_begun() {
            self.began_ms = now_ms;
        }
    }

    pub(crate) fn record_loss(&mut self, at_ms: u64) {
        self.lost_ms = self.lost_ms.max(at_ms);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.began_ms = self.began_ms.min(other.began_ms);
        self.lost_ms = self.lost_ms.max(other.lost_ms);
        self.purged_ms = self.purged_ms.max(other.purged_ms);
    }

    pub(crate) fn encode(self, to: &mut Vec<u8>) {
        to.put_u64(self.began_ms);
        to.put_u64(self.lost_ms);
        to.put_u64(self.purged_ms);
    }

    pub(crate) fn decode(from: &mut &[u8]) -> Option<Self> {
        let began_ms = from.try_get_u64().ok()?;
        let lost_ms = from.try_get_u64().ok()?;
        let purged_ms = from.try_get_u64().ok()?;
        Some(Self { began_ms, lost_ms, purged_ms })
    }
}
