//! Tells the whole mesh that a condition holds somewhere in it, for as long as it holds.
//!
//! A flag that each daemon copied from its peers would keep itself set in a cycle. So daemons pass on a number instead,
//! like the time to live of an IP packet. It is 32 at the daemon that sees the condition, 31 at its peers, and so on.
//! When the condition ends, each daemon has only its peers' numbers minus one, so all numbers count down to 0.
//!
//! The condition is a *backlog*: written values are queued at some link between daemons. No daemon then gives up a
//! missing write as lost, since the write may be in that queue.

/// No two daemons are more hops apart than this. The planned topology has about ten hops with a thousand daemons.
const MAX_HOPS: u8 = 32;

/// The most hops that can lie between two daemons of a mesh of this size.
///
/// The countdown does not use this bound. `catch_up` and `purging` count hops too, and use the bound to tell when their
/// count covers the whole mesh.
pub(crate) fn max_hops(daemons: usize) -> u8 {
    u8::try_from(daemons).unwrap_or(MAX_HOPS).clamp(1, MAX_HOPS)
}

/// The number that a daemon passes on. Each link to a peer yields `HERE` if the condition holds on that link, and
/// otherwise the peer's number `after_hop`. The daemon passes on the highest of these numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HopCountdown(pub(crate) u8);

impl HopCountdown {
    /// The condition holds nowhere.
    pub(crate) const OFF: Self = Self(0);
    /// The condition holds at this daemon.
    pub(crate) const HERE: Self = Self(MAX_HOPS);

    /// This daemon's number, given that of a peer. A peer can send any byte, so the number is capped first.
    pub(crate) fn after_hop(self) -> Self {
        Self(self.0.min(MAX_HOPS).saturating_sub(1))
    }

    /// Whether the condition holds anywhere in the mesh.
    pub(crate) fn is_on(self) -> bool {
        self != Self::OFF
    }
}
