//! Limits and timers that the protocol's reference states, or that several crates depend on.

use crate::frame::MAX_MESSAGE_BYTES;

/// Peers of a daemon, at most. This also bounds the metric label `peer`.
pub const MAX_PEERS: usize = 64;
/// The maximum length of a daemon's name.
pub(crate) const MAX_NAME_BYTES: usize = 63;
/// The longest label of a daemon's machine, as for the name of a node in Kubernetes.
pub const MAX_NODE_BYTES: usize = 253;
/// The longest label of a zone, as for any label's value in Kubernetes.
pub const MAX_ZONE_BYTES: usize = 63;
/// Bytes in one lane, at most, whatever its depth: eight messages of maximum size. Limited by frames
/// alone, a slow reader could pin 64 MiB of chunks.
pub const MAX_LANE_BYTES: usize = 8 * MAX_MESSAGE_BYTES;

/// Bytes that a writer encodes at a time. A larger frame is encoded alone.
pub const WRITE_BYTES: usize = 64 * 1024;

/// How long a daemon collects changes before it announces them.
pub const ANNOUNCE_MS: u64 = 100;
/// How long it collects them in a calm mesh. Two announcements are at least twice as far apart there. A message that a
/// peer asks for after that is still new enough to be pushed on, and is still in every log.
pub const CALM_ANNOUNCE_MS: u64 = 300;
/// How long a peer may take to confirm a message. The time begins anew whenever the queue before it advances.
pub const CONFIRM_MS: u64 = 3_000;

/// `used` as a percentage of `limit`, 0 to 100. A limit of 0 is full. Quotas, memory and queues all report on this scale.
#[must_use]
pub fn utilization(used: u64, limit: u64) -> u8 {
    let share = used.saturating_mul(100).checked_div(limit).unwrap_or(100);
    u8::try_from(share.min(100)).unwrap_or(100)
}

/// Bytes of a daemon's `budget` that stored objects and values leave for sessions, queues and messages.
///
/// The largest shares for objects and values add up to the whole budget, and a daemon that is so full must still serve
/// its clients. So it always has an eighth of its budget, but at least 4 MiB and at most 16 MiB.
#[must_use]
pub fn working_memory(budget: u64, object_bytes: u64, value_bytes: u64) -> u64 {
    // Objects that are kept may exceed a budget that was lowered.
    let beside_objects = budget.saturating_sub(object_bytes).max(budget / 8);
    let reserve = (budget / 8).clamp(4 << 20, 16 << 20);
    beside_objects.saturating_sub(value_bytes).max(reserve)
}
