//! `spec.gossip`: how messages spread between daemons.

use overlay_protocol::config::{self, bounds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};

/// Gossip settings of one daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Gossip {
    /// The number of peers of each daemon, besides those in `peers.static`. In a small mesh, each daemon is a peer of
    /// all others. In a larger one, the operator chooses the peers so that the mesh stays connected when a few daemons
    /// fail. An odd number is rounded down to an even one, but 1 counts as 2. Default: 6. Range: 1 to 64, or 4 to 16
    /// with more than 100 replicas. A change applies without a restart.
    #[schemars(range(min = bounds::FANOUT.min, max = bounds::FANOUT.max))]
    pub fanout: u32,
    /// Frames in each send queue of a session. A session has one queue for each traffic class: control,
    /// small messages, large messages, catching up and values. Default: 256 with profile Micronode, 1024 with
    /// Macronode. Range: 8 to 65536. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::LANE_DEPTH.min, max = bounds::LANE_DEPTH.max))]
    pub lane_depth_frames: Option<u32>,
    /// How many frames a daemon may send to one peer per second, and also in one burst. A frame is a small message, a
    /// 64 KiB chunk of a larger message, or a batch of values. Objects and large values don't count, since cache.rate
    /// limits them. Default: 2048 with profile Micronode, 8192 with Macronode. Range: 1 to 65536. A change applies
    /// without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::BURST.min, max = bounds::BURST.max))]
    pub burst_frames: Option<u32>,
    /// Has no effect, since a message may take any number of hops. Range: 1 to 64. A change needs no restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub max_hops: Option<u32>,
    /// The size of the history. A daemon remembers recent messages and their ids, to recognise duplicates and to serve
    /// peers and subscribers that have missed a message. Changes apply without a restart.
    pub dedupe: Dedupe,
}

/// The memory of message ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Dedupe {
    /// How long a daemon keeps a message in its history. Default: 2m. Range: 1s to 1h. A change applies without a
    /// restart.
    #[schemars(schema_with = "within::<{ bounds::DEDUPE_WINDOW_MS.min }, { bounds::DEDUPE_WINDOW_MS.max }>")]
    pub window: Duration,
    /// The most message ids that a daemon remembers. Each takes 128 bytes, and a daemon remembers fewer if
    /// limits.memory is too small for them. Default: 65536 with profile Micronode, 1048576 with Macronode. Range: 64 to
    /// 4194304. A change applies without a restart.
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
