//! The bounds on time that daemons and clients both rely on.

/// The promise: a reader that is current has every write that was confirmed this long ago.
pub const CURRENT_MS: u64 = 10_000;
/// Clocks that differ by more than this are far apart. A daemon that is far from most of its peers refuses writes.
pub const MAX_SKEW_MS: u64 = 30_000;
