//! What a rejection tells a program beyond its status: the reason, and the setting that it names.

use serde::{Deserialize, Serialize};

/// Tells apart rejections with the same status. Programs decide by this, so that any message may be reworded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorReason {
    /// The daemon drains.
    Stopping,
    /// The daemon has just started, and still lacks peers or their values.
    Starting,
    /// An earlier message of the stream was rejected, and has to be repeated first.
    OutOfTurn,
    /// No daemon has the object.
    NoSuchObject,
    /// The daemon's peers file does not list the sender.
    NotAPeer,
    /// The daemon is not configured for the tenant.
    ForeignTenant,
    /// The token is for another identity than that of the session.
    OtherSubject,
    /// The daemon has stored a write that no peer has confirmed in time. The write may still take effect.
    UnconfirmedWrite,
    /// A cap holds the request back for a moment. The rejection names its [`Setting`].
    CapReached,
    /// A value or an object doesn't fit into the limits of what is stored.
    NoRoom,
    /// The status says all that a program needs. A reason of a later version is read as this too.
    #[serde(other)]
    Other,
}

/// A limit in the daemon's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the configuration describes them, by their keys")]
pub enum Setting {
    Rps,
    PerPeerRps,
    ApplicationRps,
    Inflight,
    PerPeerInflight,
    MaxSessions,
    MemoryBytes,
    ShedAtPercent,
    BurstFrames,
    StoreBytes,
    ValueBytes,
    ValueKeys,
    CacheBytes,
    StorageBytes,
}

impl Setting {
    /// The table and the key in the configuration file.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Rps => "overlay.rps",
            Self::PerPeerRps => "overlay.per_peer_rps",
            Self::ApplicationRps => "application.rps",
            Self::Inflight => "overlay.inflight",
            Self::PerPeerInflight => "overlay.per_peer_inflight",
            Self::MaxSessions => "overlay.max_sessions",
            Self::MemoryBytes => "overlay.memory_bytes",
            Self::ShedAtPercent => "readiness.shed_at_percent",
            Self::BurstFrames => "gossip.burst_frames",
            Self::StoreBytes => "gossip.store_bytes",
            Self::ValueBytes => "values.memory_bytes",
            Self::ValueKeys => "values.max_keys",
            Self::CacheBytes => "cache.memory_bytes",
            Self::StorageBytes => "storage.size_bytes",
        }
    }
}
