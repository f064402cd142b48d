//! The settings for objects. An unset one is not written, so the configuration's hash stays the same.

use std::path::PathBuf;

use serde::Serialize;

use super::DaemonConfig;
use crate::limits::working_memory;
use crate::object::{MAX_OBJECT_BYTES, PIECE_BYTES};

/// Far more than the one thread for objects can verify, so that the default slows no transfer.
const DEFAULT_BYTES_PER_SECOND: u64 = 10_000_000_000;

/// [`ObjectLimits::pieces_in_flight`], unless memory is short.
const MAX_PIECES_IN_FLIGHT: u64 = 32;

/// `[cache]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Cache {
    /// The part of `overlay.memory_bytes` that objects may take. By default a quarter, if [that
    /// fits](Self::max_memory_bytes).
    pub memory_bytes: Option<u64>,
    /// Milliseconds after its last use for which a copy stays that this daemon needn't keep. By default 10 minutes.
    pub ttl_ms: Option<u64>,
    /// Bytes of one object, at most. By default, whatever fits.
    pub max_object_bytes: Option<u64>,
    /// Bytes of objects that are sent to all peers together in a second. By default 10 GB.
    pub bytes_per_second: Option<u64>,
}

/// `[storage]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Storage {
    /// A folder for this daemon's objects.
    pub path: PathBuf,
    /// Bytes that they may take there.
    pub size_bytes: u64,
}

/// The settings of [`Cache`] and [`Storage`], with their defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ObjectLimits {
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub ttl_ms: u64,
    pub max_object_bytes: u64,
    pub bytes_per_second: u64,
    /// How many pieces may be requested from all peers together.
    pub pieces_in_flight: usize,
}

impl Cache {
    pub(super) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    /// What objects may take of a memory budget: messages need twice their store, and sessions an eighth at least.
    /// Objects can always have an eighth too.
    #[must_use]
    pub fn max_memory_bytes(budget: u64, store_bytes: u64) -> u64 {
        budget.saturating_sub(2 * store_bytes).clamp(budget / 8, budget - budget / 8)
    }
}

impl DaemonConfig {
    /// The limits for objects.
    #[must_use]
    pub fn object_limits(&self) -> ObjectLimits {
        let cache = self.cache;
        let budget = self.overlay.memory_bytes;
        let default_bytes = Cache::max_memory_bytes(budget, self.gossip.store_bytes).min(budget / 4);
        let memory_bytes = cache.memory_bytes.unwrap_or(default_bytes);
        // Requested pieces may all arrive at once. They get an eighth of the working memory of a full daemon.
        let for_pieces = working_memory(budget, memory_bytes, self.value_limits().memory_bytes) / 8;
        ObjectLimits {
            memory_bytes,
            pieces_in_flight: (for_pieces / PIECE_BYTES).min(MAX_PIECES_IN_FLIGHT) as usize,
            disk_bytes: self.storage.as_ref().map_or(0, |storage| storage.size_bytes),
            ttl_ms: cache.ttl_ms.unwrap_or(600_000),
            max_object_bytes: cache.max_object_bytes.unwrap_or(MAX_OBJECT_BYTES),
            bytes_per_second: cache.bytes_per_second.unwrap_or(DEFAULT_BYTES_PER_SECOND),
        }
    }
}
