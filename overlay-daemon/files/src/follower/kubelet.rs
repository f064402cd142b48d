//! What the kubelet's volumes offer a follower. Performs no I/O.

use overlay_client::ObjectName;

use crate::target::{TemplateHash, TemplateList};

/// The version in one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mounted {
    pub(crate) content: ObjectName,
    /// The kubelet leaves an optional volume empty while its ConfigMap does not exist.
    pub(crate) may_be_missing: bool,
}

impl Mounted {
    fn existing(self) -> Option<ObjectName> {
        (!self.may_be_missing).then_some(self.content)
    }
}

/// The follower's volumes at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KubeletVolumes {
    /// The user's ConfigMap, or with a rollout its stable copy.
    Single(ObjectName),
    /// With `newTemplates: Latest`, both of these and the list of templates.
    WithLatest { copy: Mounted, latest: Mounted, list: Option<TemplateList> },
}

impl KubeletVolumes {
    /// The stable version, if a volume has it. `failed` is a version that is known to have been rolled back.
    pub(super) fn stable(&self, failed: Option<ObjectName>) -> Option<ObjectName> {
        match self {
            Self::Single(content) => Some(*content),
            Self::WithLatest { list: Some(list), .. } if self.has(list.stable) => Some(list.stable),
            Self::WithLatest { list: Some(_), copy, .. } => copy.existing(),
            Self::WithLatest { list: None, copy, latest } if failed == Some(latest.content) => copy.existing(),
            // The operator may be unable to create ConfigMaps. The pod then starts as it would with a plain volume.
            Self::WithLatest { list: None, copy, latest } => copy.existing().or(latest.existing()),
        }
    }

    /// The version with which a pod of this template starts, unless that is the stable one.
    pub(super) fn pinned_at_start(&self, template: TemplateHash) -> Option<ObjectName> {
        let Self::WithLatest { latest, list: Some(list), .. } = self else { return None };
        if list.listed.contains(&template) || latest.content == list.stable { None } else { latest.existing() }
    }

    /// The version that a mount with `subPath` would get now.
    pub(super) fn of_sub_paths(&self) -> ObjectName {
        match self {
            Self::Single(content) => *content,
            Self::WithLatest { latest, .. } => latest.content,
        }
    }

    pub(super) fn has(&self, content: ObjectName) -> bool {
        match self {
            Self::Single(own) => *own == content,
            Self::WithLatest { copy, latest, .. } => copy.content == content || latest.content == content,
        }
    }
}
