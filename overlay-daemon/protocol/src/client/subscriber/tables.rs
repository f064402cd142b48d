//! Every table of a subscriber is bounded. The sizes are parameters, so that the simulator can make the tables fill.

use crate::counts::MAX_LISTED;

/// How many entries the tables of a subscriber have, at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableSizes {
    /// The pairs of publisher and topic whose last message a subscription remembers.
    pub flows: usize,
    /// The same for a reader in a sidecar, besides one for each of its topics.
    pub reader_flows: usize,
    /// The origins that a position lists.
    pub origins: usize,
    /// A sidecar's sessions with the mesh, for each kind of feed. One more live feed is refused, and one more replay
    /// waits.
    pub sessions: usize,
}

impl TableSizes {
    /// The sizes in every program.
    pub const DEFAULT: Self = Self { flows: 16_384, reader_flows: 512, origins: MAX_LISTED, sessions: 128 };
}
