//! The ranges of settings. The daemon checks its file against them, and the operator puts them into its CRD.

use std::ops::RangeInclusive;

use crate::compress::MAX_RATIO;

/// The values that a setting may have.
#[derive(Clone, Copy, Debug)]
pub struct Bounds<N> {
    /// The lowest.
    pub min: N,
    /// The highest.
    pub max: N,
}

impl<N> Bounds<N> {
    pub(super) fn range(self) -> RangeInclusive<N> {
        self.min..=self.max
    }
}

/// `overlay.max_sessions`.
pub const SESSIONS: Bounds<u32> = Bounds { min: 1, max: 1_000_000 };
/// `overlay.max_handshakes_in_flight` and `max_pending`.
pub const CONNECTIONS: Bounds<u32> = Bounds { min: 1, max: 65_536 };
/// `overlay.inflight`.
pub const INFLIGHT: Bounds<u32> = Bounds { min: 1, max: 1_000_000 };
/// `overlay.rps`.
pub const RATE: Bounds<u32> = Bounds { min: 1, max: 10_000_000 };
/// `overlay.decompression_ratio`.
pub const DECOMPRESSION_RATIO: Bounds<u8> = Bounds { min: 1, max: MAX_RATIO };
/// The timeouts of handshakes, reads and writes.
pub const TIMEOUT_MS: Bounds<u64> = Bounds { min: 100, max: 600_000 };
/// The idle timeouts.
pub const IDLE_TIMEOUT_MS: Bounds<u64> = Bounds { min: 300, max: 3_600_000 };
/// `gossip.fanout`.
pub const FANOUT: Bounds<u32> = Bounds { min: 1, max: 64 };
/// `gossip.lane_depth_frames`.
pub const LANE_DEPTH: Bounds<u32> = Bounds { min: 8, max: 65_536 };
/// `gossip.burst_frames`.
pub const BURST: Bounds<u32> = Bounds { min: 1, max: 65_536 };
/// `gossip.dedupe_window_ms`.
pub const DEDUPE_WINDOW_MS: Bounds<u64> = Bounds { min: 1_000, max: 3_600_000 };
/// `gossip.dedupe_entries`.
pub const DEDUPE_ENTRIES: Bounds<u32> = Bounds { min: 64, max: 4_194_304 };
/// `readiness.min_peers`.
pub const MIN_PEERS: Bounds<u32> = Bounds { min: 0, max: 500 };
/// `readiness.shed_at_percent` and `unready_at_percent`.
pub const PRESSURE: Bounds<u8> = Bounds { min: 1, max: 100 };
/// `readiness.recover_at_percent`.
pub const RECOVERY: Bounds<u8> = Bounds { min: 0, max: 99 };
/// `readiness.peer_loss_grace_ms`, and both times of `[drain]`.
pub const GRACE_MS: Bounds<u64> = Bounds { min: 0, max: 600_000 };
/// `cache.memory_bytes`.
pub const CACHE_BYTES: Bounds<u64> = Bounds { min: 1 << 20, max: 1 << 40 };
/// `cache.ttl_ms`.
pub const CACHE_TTL_MS: Bounds<u64> = Bounds { min: 1_000, max: *crate::object::TTL_MS.end() };
/// `cache.max_object_bytes`.
pub const OBJECT_BYTES: Bounds<u64> = Bounds { min: 1, max: crate::object::MAX_OBJECT_BYTES };
/// `cache.bytes_per_second`. Below it, peers would take this daemon for stalled.
pub const TRANSFER_RATE: Bounds<u64> = Bounds { min: 1_000_000, max: 1 << 40 };
/// `values.memory_bytes`.
pub const VALUE_BYTES: Bounds<u64> = Bounds { min: 1 << 20, max: 1 << 38 };
/// `values.max_keys`.
pub const VALUE_KEYS: Bounds<u64> = Bounds { min: 1, max: 10_000_000 };
/// `values.max_lifetime_ms`, up to ten years.
pub const VALUE_LIFETIME_MS: Bounds<u64> = Bounds { min: 10_000, max: 3_650 * 86_400_000 };
/// `values.tombstone_lifetime_ms`.
pub const TOMBSTONE_MS: Bounds<u64> = Bounds { min: 10_000, max: *crate::object::TTL_MS.end() };
/// `storage.size_bytes`.
pub const STORAGE_BYTES: Bounds<u64> = Bounds { min: 1 << 20, max: 1 << 44 };
