//! Whether the mesh can carry one more message of a local publisher.

use super::confirmations::{CONFIRM_MS, Confirmations};
use super::congestion::Congestion;
use super::context::Context;
use super::receive::choose_lane;
use super::window::Pipelining;
use crate::identity::TenantId;
use crate::message::Envelope;

/// What keeps the mesh from carrying more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// No link of this daemon confirms its messages fast enough.
    Links,
    /// Too many daemons lag.
    Mesh,
}

impl Bottleneck {
    /// Every bottleneck, in the order of declaration.
    pub const ALL: [Self; 2] = [Self::Links, Self::Mesh];

    /// The value of a metric's label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Links => "links",
            Self::Mesh => "mesh",
        }
    }
}

/// The bottleneck for a message. A repetition has none, since it adds no traffic.
pub(super) fn find(
    cx: &Context,
    confirmations: &Confirmations,
    congestion: &Congestion,
    tenant: TenantId,
    envelope: &Envelope,
    pipelining: Pipelining,
) -> Option<Bottleneck> {
    let window = confirmations.window(choose_lane(cx, envelope));

    // These two bounds hold before any link is measured. If all daemons get a burst at once, it fills half a log.
    let max_frames = u64::from(cx.config.burst_frames) * CONFIRM_MS / 1_000;
    let daemons = cx.ledger(tenant)?.membership().reachable() as u64;
    let max_bytes = cx.log.max_bytes() / 2 / daemons.max(4);

    let bottleneck = if window.is_full(pipelining) || window.frames() as u64 >= max_frames || window.bytes() > max_bytes
    {
        Bottleneck::Links
    } else if congestion.is_congested(tenant) {
        Bottleneck::Mesh
    } else {
        return None;
    };
    (!cx.log.knows(&envelope.id(tenant))).then_some(bottleneck)
}
