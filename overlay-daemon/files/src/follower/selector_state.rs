//! What a follower must remember across a restart to select the right version.

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

/// The saved state of the `VersionSelector`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SelectorState {
    /// The version in the kubelet's volume at the pod's start. Mounts with `subPath` keep it for ever. The follower
    /// reports this and `first`, so that the operator can tell whether the pod needs a restart.
    pub(crate) initial: Option<ObjectName>,
    /// The follower's first version, which init containers have read. None if that is `initial`.
    pub(crate) first: Option<ObjectName>,
    /// The version that this pod keeps instead of the stable version: see `selector::pinning`.
    pub(crate) pinned: Option<ObjectName>,
    /// The stable version, according to the last target.
    pub(crate) stable: Option<ObjectName>,
    /// The version that was rolled back, according to the last target.
    pub(crate) failed: Option<ObjectName>,
    /// Whether the last target has named a different ConfigMap from the one that the kubelet mounts, as after rollouts
    /// were turned on. The follower then no longer falls back to the kubelet's volume.
    pub(crate) is_superseded: bool,
    /// Whether any target has called the mounted ConfigMap immutable. The kubelet then never updates the volume again.
    pub(crate) is_frozen: bool,
}
