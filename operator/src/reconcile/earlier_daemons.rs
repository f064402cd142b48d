//! Daemons of version 0.1, which run during an upgrade and wherever an image is pinned.
//!
//! Two releases have that version, and an image's name doesn't tell them apart:
//!
//! | Release | Tokens | `overlay.clients` |
//! | --- | --- | --- |
//! | first (6432908) | version 1 only | is an error |
//! | second (d5d25a3) | version 2 only | is needed to shut out a removed client |

use overlay_core::config::{DaemonConfig, MAX_PEERS, bounds};

use super::credentials::stored_token_version;
use super::dereference::{Existing, PodCounts};
use super::problem::Reason;
use crate::api::OverlayNode;
use crate::build::names;

/// The release of a running daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    First,
    Second,
    /// Version 0.2 or later.
    Later,
}

impl Release {
    /// The only version of tokens that it reads. None if it reads all.
    #[must_use]
    pub(super) fn token_version(self) -> Option<u16> {
        match self {
            Self::First => Some(1),
            Self::Second => Some(2),
            Self::Later => None,
        }
    }
}

/// Their `overlay.toml`. An empty list of clients is left out, unless the daemons have a list already and run with it.
#[must_use]
pub(super) fn config(node: &OverlayNode, existing: &Existing, config: &DaemonConfig) -> DaemonConfig {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    let is_crashing = conditions.any(|condition| condition.reason == Reason::CrashLooping.as_str());
    let is_list_read = existing.stored_setting::<Vec<String>>("overlay", "clients").is_some() && !is_crashing;
    let mut config = config.clone();
    config.overlay.clients.take_if(|clients| clients.is_empty() && !is_list_read);
    config
}

/// `node` with every daemon as a peer of every other, while `image` may be replacing daemons of the first release. A
/// message crosses between their records and later ones only once, so the daemons of each kind must reach each other.
#[must_use]
pub(super) fn fully_connected(node: &OverlayNode, existing: &Existing, image: &str) -> Option<OverlayNode> {
    let set = existing.stateful_set.as_ref().filter(|_| stored_token_version(&existing.secrets) == Some(1))?;
    let containers = &set.spec.as_ref()?.template.spec.as_ref()?.containers;
    let begins = containers.iter().any(|c| c.name == names::CONTAINER && c.image.as_deref() != Some(image));
    let goes_on =
        !PodCounts::of(set).settled && existing.stored_setting("gossip", "fanout") == Some(bounds::FANOUT.max);
    let fits = names::replicas(node) as usize + node.spec.peers.static_peers.len() <= MAX_PEERS + 1;
    ((begins || goes_on) && fits).then(|| {
        let mut node = node.clone();
        node.spec.gossip.fanout = bounds::FANOUT.max;
        node
    })
}
