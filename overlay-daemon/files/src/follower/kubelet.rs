//! Says which versions a follower can get from the kubelet's volumes, without the mesh. Performs no I/O.
//!
//! A follower mounts ordinary ConfigMap volumes, so that the pod can start while the mesh is down.
//!
//! Most followers mount one ConfigMap. With `newTemplates: Latest`, a follower mounts three: the operator's copy of the
//! stable version, the user's ConfigMap with the latest version, and the [`TemplateList`].
//!
//! These three volumes are optional, so the kubelet mounts a missing ConfigMap as an empty folder. The kubelet also
//! updates each volume separately. For example, just after a rollout, the list may call version B stable while the copy
//! still has A. The list decides, provided that a volume has its version.

use overlay_client::ObjectName;

use crate::target::{TemplateHash, TemplateList};

/// The version in one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mounted {
    pub(crate) content: ObjectName,
    /// Whether the volume is empty, and that may mean that its ConfigMap does not exist.
    pub(crate) may_be_missing: bool,
}

impl Mounted {
    /// The volume's hash, unless its ConfigMap may not exist.
    fn existing(self) -> Option<ObjectName> {
        (!self.may_be_missing).then_some(self.content)
    }
}

/// The follower's volumes at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KubeletVolumes {
    /// The user's ConfigMap, or with a rollout its stable copy.
    Single(ObjectName),
    /// The three volumes of `newTemplates: Latest`. `list` is None if it is missing or unreadable.
    WithLatest { copy: Mounted, latest: Mounted, list: Option<TemplateList> },
}

impl KubeletVolumes {
    /// The stable version, if a volume has it. `failed` is a version that is known to have been rolled back.
    pub(super) fn stable(&self, failed: Option<ObjectName>) -> Option<ObjectName> {
        match self {
            Self::Single(content) => Some(*content),
            Self::WithLatest { list: Some(list), .. } if self.has(list.stable) => Some(list.stable),
            // No volume has the list's version, since the list is ahead of them or behind. The copy has a version that
            // is or was stable, whereas the latest version may be untried.
            Self::WithLatest { list: Some(_), copy, .. } => copy.existing(),
            // The user's ConfigMap has a version that was rolled back, so it must not stand in for a missing copy.
            Self::WithLatest { list: None, copy, latest } if failed == Some(latest.content) => copy.existing(),
            // List and copy are both missing if the operator is unable to create ConfigMaps. The pod then gets the
            // latest version, as it would with a plain volume.
            Self::WithLatest { list: None, copy, latest } => copy.existing().or(latest.existing()),
        }
    }

    /// The latest version, if a pod of this template starts with it. None if the pod starts with the stable version.
    pub(super) fn pinned_at_start(&self, template: TemplateHash) -> Option<ObjectName> {
        // Only the list can show that a template is new. Without a list, no pod is pinned.
        let Self::WithLatest { latest, list: Some(list), .. } = self else { return None };
        // If the latest version is the stable one, no pin is needed.
        if list.listed.contains(&template) || latest.content == list.stable { None } else { latest.existing() }
    }

    /// The version that a mount with `subPath` would get now. Such a mount bypasses the follower, and is never updated.
    pub(super) fn of_sub_paths(&self) -> ObjectName {
        match self {
            Self::Single(content) => *content,
            Self::WithLatest { latest, .. } => latest.content,
        }
    }

    /// Whether a volume has the version with this hash.
    pub(super) fn has(&self, content: ObjectName) -> bool {
        match self {
            Self::Single(own) => *own == content,
            Self::WithLatest { copy, latest, .. } => copy.content == content || latest.content == content,
        }
    }
}
