//! Limits and timers that the protocol's reference states, or that both its records and the configuration depend on.

use crate::frame::MAX_MESSAGE_BYTES;

/// Peers of a daemon, at most. This also bounds the metric label `peer`.
pub const MAX_PEERS: usize = 64;
/// The maximum length of a daemon's name.
pub(crate) const MAX_NAME_BYTES: usize = 63;
/// Bytes in one lane, at most, whatever its depth: eight messages of maximum size. Limited by frames
/// alone, a slow reader could pin 64 MiB of chunks.
pub const MAX_LANE_BYTES: usize = 8 * MAX_MESSAGE_BYTES;

/// How long a daemon collects changes before it announces them.
pub const ANNOUNCE_MS: u64 = 100;
/// How long it collects them in a calm mesh. Two announcements are at least twice as far apart there. A message that a
/// peer asks for after that is still new enough to be pushed on, and is still in every log.
pub const CALM_ANNOUNCE_MS: u64 = 300;
/// How long a peer may take to confirm a message. The time begins anew whenever the queue before it advances.
pub const CONFIRM_MS: u64 = 3_000;
