//! `spec.gossip`: how messages spread between daemons.

use overlay_protocol::config::{self, bounds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};

/// Gossip settings of one daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Gossip {
    /// Peers of each daemon, besides those in `peers.static`. An OverlayNode with more replicas is planned so that
    /// few failures can't cut it into pieces. Odd numbers count as the even one below, and 1 as 2. Default: 6.
    /// Range: 1 to 64, or 4 to 16 with more than 100 replicas. A change applies without a restart.
    #[schemars(range(min = bounds::FANOUT.min, max = bounds::FANOUT.max))]
    pub fanout: u32,
    /// Frames in each send queue of a session. A session has one queue for each traffic class: control,
    /// small messages, large messages, catching up and values. Default: 256 with profile Micronode, 1024 with
    /// Macronode. Range: 8 to 65536. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::LANE_DEPTH.min, max = bounds::LANE_DEPTH.max))]
    pub lane_depth_frames: Option<u32>,
    /// Frames that a daemon sends to one peer per second: messages, 64 KiB chunks of larger messages, and batches of
    /// values. It is also the largest burst. Objects and large values don't count, and are bound by cache.rate.
    /// Default: 2048 with profile Micronode, 8192 with Macronode. Range: 1 to 65536. A change applies without a
    /// restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::BURST.min, max = bounds::BURST.max))]
    pub burst_frames: Option<u32>,
    /// Has no effect, since a message may take any number of hops. Range: 1 to 64. A change needs no restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub max_hops: Option<u32>,
    /// How long and how many message ids a daemon remembers, to recognise duplicates. Changes apply
    /// without a restart.
    pub dedupe: Dedupe,
}

/// The memory of message ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Dedupe {
    /// How long a daemon keeps a message, for peers and subscribers that lack it. Default: 2m. Range: 1s to 1h. A
    /// change applies without a restart.
    #[schemars(schema_with = "within::<{ bounds::DEDUPE_WINDOW_MS.min }, { bounds::DEDUPE_WINDOW_MS.max }>")]
    pub window: Duration,
    /// Message ids that a daemon remembers, at most. Each takes 128 bytes, and a daemon remembers fewer if
    /// limits.memory is too small for them. Default: 65536 with profile Micronode, 1048576 with Macronode.
    /// Range: 64 to 4194304. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::DEDUPE_ENTRIES.min, max = bounds::DEDUPE_ENTRIES.max))]
    pub entries: Option<u32>,
}

impl Default for Gossip {
    fn default() -> Self {
        let daemon = config::Gossip::defaults(config::Profile::Micronode);
        Self {
            fanout: daemon.fanout,
            lane_depth_frames: None,
            burst_frames: None,
            max_hops: None,
            dedupe: Dedupe::default(),
        }
    }
}

impl Default for Dedupe {
    fn default() -> Self {
        let daemon = config::Gossip::defaults(config::Profile::Micronode);
        Self { window: Duration::from_millis(daemon.dedupe_window_ms), entries: None }
    }
}
