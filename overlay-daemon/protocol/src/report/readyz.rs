//! The answer of a daemon's `/readyz`.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// The body of `/readyz`. The two hashes are enough to tell it from the answer of another program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readyz {
    /// Whether every condition holds.
    #[serde(default)]
    pub ready: bool,
    /// The hash of the running configuration.
    pub config: String,
    /// The hash of the running peers file.
    pub peers: String,
    /// All conditions.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The version of the program.
    #[serde(default)]
    pub version: String,
    /// Whether the daemon has met its running peers since its start, or has stopped waiting for them.
    #[serde(default)]
    pub joined: bool,
}

/// One condition of readiness.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The name, from a closed set: `listeners`, `peers` and so on.
    pub name: Cow<'static, str>,
    /// Whether the condition holds.
    pub ok: bool,
    /// Why it does not hold, or details, for people.
    #[serde(default)]
    pub reason: String,
    /// When it last changed, in milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
    /// The figures in the reason of the condition `peers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<PeerCount>,
}

/// How many peers a daemon has, and how many it needs to be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCount {
    /// The peers with which messages can be exchanged.
    pub connected: u32,
    /// `readiness.min_peers`.
    pub needed: u32,
    /// Whether the daemon is configured with peers, and none of them is connected.
    pub lacks_all: bool,
}

impl PeerCount {
    /// The sentence that follows the figures. It is empty unless the daemon lacks all of its peers.
    #[must_use]
    pub const fn effect(self) -> &'static str {
        if self.lacks_all { ". Nothing can be published until there is one" } else { "" }
    }
}
