//! Tells the whole mesh that a condition holds somewhere in it, for as long as it holds.
//!
//! A flag that each daemon copied from its peers would keep itself set in a cycle. So daemons pass on a number instead,
//! like the time to live of an IP packet. It is 32 at the daemon that sees the condition, 31 at its peers, and so on.
//! When the condition ends, the numbers count down to 0 everywhere.

/// No two daemons are more hops apart than this. The planned topology has about ten hops with a thousand daemons.
const MAX_HOPS: u8 = 32;

/// The most hops that can lie between two daemons of a mesh of this size.
pub(crate) fn max_hops(daemons: usize) -> u8 {
    u8::try_from(daemons).unwrap_or(MAX_HOPS).clamp(1, MAX_HOPS)
}

/// The number that a daemon passes on. It is the highest of those that its links give it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HopCountdown(pub(crate) u8);

impl HopCountdown {
    /// The condition holds nowhere.
    pub(crate) const OFF: Self = Self(0);
    /// The condition holds at this daemon.
    pub(crate) const HERE: Self = Self(MAX_HOPS);

    /// This daemon's number, given that of a peer.
    pub(crate) fn after_hop(self) -> Self {
        Self(self.0.min(MAX_HOPS).saturating_sub(1))
    }

    /// Whether the condition holds anywhere in the mesh.
    pub(crate) fn is_on(self) -> bool {
        self != Self::OFF
    }
}
