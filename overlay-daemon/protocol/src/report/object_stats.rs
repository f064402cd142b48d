//! The figures about objects.

use serde::{Deserialize, Serialize};

/// The state of a daemon's objects, for its report, its metrics, the memory budget and the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStats {
    /// Objects that this daemon keeps for their lifetime.
    pub kept: u64,
    /// Kept objects that are or were the content of a value, and have no lifetime from `put` or `extend`.
    #[serde(default)]
    pub kept_for_values: u64,
    /// Those of them that no value needs any more. Losing them loses no data.
    #[serde(skip)]
    pub spare: u64,
    /// Kept objects that were accepted, but are not whole at two keepers. Those kept only for a former value don't
    /// count.
    pub unpaired: u64,
    /// Objects of which this daemon has a cached copy, whole or not.
    pub cached: u64,
    /// Bytes of memory that objects take, including what is reserved for pieces that are still to come.
    pub memory_bytes: u64,
    /// Bytes of the disk that objects take or have reserved.
    pub disk_bytes: u64,
    /// Bytes of the pieces sent to peers.
    pub sent_bytes: u64,
    /// Bytes of the verified pieces from peers.
    pub received_bytes: u64,
    /// Pieces from peers or from the disk that didn't match their name.
    pub false_pieces: u64,
    /// Objects of which a peer had the only copy when it stopped.
    #[serde(default)]
    pub abandoned: u64,
    /// Whether the drain must wait: a client's request is under way, or a peer may still take over an object.
    #[serde(skip)]
    pub delays_drain: bool,
}
