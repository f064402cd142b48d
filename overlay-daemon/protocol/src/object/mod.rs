//! What daemons and clients share about objects (I-4): their names, the proofs of their pieces, and their records.
//! What a daemon does with them is in `overlay_core::objects`.

mod name;
mod tree;
mod census;
mod lease;
mod record;

pub use census::{CensusId, Counted, Subject, Tally};
pub use lease::{Claim, LEASE_MS, Lease, Need};
pub use name::{InvalidObjectName, ObjectName};
pub use record::{
    Description, Holding, MAX_BULK_NAMES, MAX_RANGES, MAX_RECORD_BYTES, ObjectRecord, Offer, is_content_type,
};
pub use tree::{Layout, PIECE_BYTES, Tree, TreeBuilder};

/// The lifetime of an object, unless its `put` names one.
pub const DEFAULT_TTL_MS: u64 = 3_600_000;
/// The lifetimes that a `put` may name: a second to 30 days.
pub const TTL_MS: std::ops::RangeInclusive<u64> = 1_000..=30 * 86_400_000;
/// Bytes of an object, at most, whatever the configuration says.
pub const MAX_OBJECT_BYTES: u64 = 1 << 38;
/// Pieces that may be under way on a client's stream.
pub const WINDOW_PIECES: u32 = 16;

/// The `tracing` target of the warning that a daemon stops with objects which no peer keeps. `overlay-operator local` leaves
/// that warning out at the end of a run.
pub const ONLY_COPIES_LOG_TARGET: &str = "overlay_daemon::objects::only_copies";
