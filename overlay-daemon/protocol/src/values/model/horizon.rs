//! Values live only in memory, so a mesh can lose them. The *horizon* says how far back its memory is reliable. With
//! it, a reader can tell a key that was deleted from one that was lost.
//!
//! For example, a client has a value for a key, reconnects, and finds that its new daemon lacks the key. The client
//! compares the time of its value with the daemon's horizon:
//!
//! - A value from before `remembers_since_ms` may have been lost with the daemons that had it.
//! - A later value was not lost. A deletion leaves a tombstone, but tombstones are eventually purged. So a value from
//!   up to `purged_ms` may have been deleted without a trace.
//! - The deletion of a still newer value would have left a tombstone. Such a value may still be on its way.

use bytes::{Buf, BufMut};

/// How far back the values of a mesh can be trusted. Daemons pass it on to each other and to their readers.
///
/// All times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// When the mesh began to remember: the earliest time at which a daemon started without getting values from a peer.
    pub(crate) began_ms: u64,
    /// When a daemon last found that an accepted write may have been lost with its *holders*, the two daemons that had
    /// the write when it was confirmed. 0 if that has never happened.
    pub lost_ms: u64,
    /// The time of the newest version whose tombstone was purged. 0 if none was.
    pub purged_ms: u64,
}

impl Horizon {
    /// The horizon of a daemon that is still starting. In `merge`, each of these values loses to that of a peer.
    pub const UNSET: Self = Self { began_ms: u64::MAX, lost_ms: 0, purged_ms: 0 };

    /// Since when the mesh has lost no write.
    #[must_use]
    pub fn remembers_since_ms(&self) -> u64 {
        self.began_ms.max(self.lost_ms)
    }

    /// Whether the daemon knows when the mesh began to remember.
    pub fn has_begun(&self) -> bool {
        self.began_ms != Self::UNSET.began_ms
    }

    /// Lets the memory of the mesh begin now, unless a peer has sent a beginning.
    ///
    /// A starting daemon calls this once its peers have sent their entries. If none of them has sent a beginning, the
    /// mesh is new or has lost its data.
    pub fn begin_if_unset(&mut self, now_ms: u64) {
        if !self.has_begun() {
            self.began_ms = now_ms;
        }
    }

    /// Records that a write may have been lost at `at_ms`. A daemon calls this when two holders go out of reach
    /// together, when it stops waiting for a write that it has heard of, and with the `lost_ms` of a peer.
    pub fn record_loss(&mut self, at_ms: u64) {
        self.lost_ms = self.lost_ms.max(at_ms);
    }

    /// Adds the horizon of a peer whose entries this daemon has received.
    ///
    /// The earlier beginning wins, because this daemon now has what the peer remembers. The later loss and the later
    /// purge win, because a loss or purge at any daemon may be the reason why a key is missing.
    pub fn merge(&mut self, other: Self) {
        self.began_ms = self.began_ms.min(other.began_ms);
        self.lost_ms = self.lost_ms.max(other.lost_ms);
        self.purged_ms = self.purged_ms.max(other.purged_ms);
    }

    /// Appends its encoding.
    pub fn encode(self, to: &mut Vec<u8>) {
        to.put_u64(self.began_ms);
        to.put_u64(self.lost_ms);
        to.put_u64(self.purged_ms);
    }

    /// Reads one from the start of `from`. None if it is cut short or invalid.
    pub fn decode(from: &mut &[u8]) -> Option<Self> {
        let began_ms = from.try_get_u64().ok()?;
        let lost_ms = from.try_get_u64().ok()?;
        let purged_ms = from.try_get_u64().ok()?;
        Some(Self { began_ms, lost_ms, purged_ms })
    }
}
