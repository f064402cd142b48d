//! What the parts of a link have seen. Each part writes its own entries.

pub(super) mod health;
pub(super) mod availability;
pub(super) mod revision;
pub(super) mod pods;

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use overlay_client::{ObjectName, TopicFilter, Version};
use overlay_files::rollout::Decision;
use overlay_files::status::{FollowerStatus, KeyStatus};

use super::observed::availability::Availability;
use super::observed::health::Vitals;
use super::observed::revision::Revision;
use crate::volume_use::VolumeUse;

/// The latest news about everything in a plan. An entry is missing until its part has first heard something.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// By the key or prefix to which the ConfigMap is written.
    pub(super) sources: BTreeMap<TopicFilter, SourceState>,
    /// The content and the reports of each followed key, and of its candidate's key.
    pub(super) keys: BTreeMap<TopicFilter, KeyStatus>,
    /// By the name of the application.
    pub(super) pods: BTreeMap<String, Pods>,
    /// By the key of each ConfigMap that has a stable copy.
    pub(super) rollouts: BTreeMap<TopicFilter, ObservedRollout>,
    /// Whether the stable copy exists, by the same keys.
    pub(super) has_copy: BTreeMap<TopicFilter, bool>,
}

impl Observed {
    pub(super) fn followers(&self, key: &TopicFilter) -> &[FollowerStatus] {
        self.keys.get(key).map_or(&[], |status| &status.followers)
    }
}

/// What the director of a rollout has last done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObservedRollout {
    /// What is saved in the stable copy. None while that can't be read or written.
    pub(super) decision: Option<Decision>,
    /// The version of the user's ConfigMap that the decision is about.
    pub(super) resource_version: Option<String>,
    /// Why there is no decision, or no such ConfigMap.
    pub(super) failure: Option<String>,
    pub(super) warning: Option<&'static str>,
    /// Whether it is still unknown which templates are listed, as after a restore. A target would then unpin all pods.
    pub(super) awaits_list: bool,
    /// Why the list of templates can't be written.
    pub(super) list_failure: Option<String>,
}

/// The pods that are starting, running or have failed, by their names.
pub(super) type Pods = BTreeMap<String, ListedPod>;

/// What is kept of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ListedPod {
    pub(super) uid: String,
    /// It says which sidecar and which files the pod has got. It is empty if the pod has none.
    pub(super) annotation: String,
    pub(super) is_running: bool,
    /// Only a rollout looks at such a pod.
    pub(super) has_failed: bool,
    /// By the key of each entry that it has.
    pub(super) uses: BTreeMap<TopicFilter, VolumeUse>,
    pub(super) created: Timestamp,
    pub(super) revision: Revision,
    /// Whether its containers are meant to end, as those of a Job are.
    pub(super) runs_to_completion: bool,
    /// The stable copies and lists of templates that it mounts.
    pub(super) rollout_volumes: Vec<String>,
    pub(super) vitals: Vitals,
    pub(super) availability: Availability,
    /// Whether a liveness probe has failed. It is looked up only before a step of a rollout passes.
    pub(super) is_hanging: bool,
    pub(super) follower_was_oom_killed: bool,
}

/// How the writing of one ConfigMap goes.
#[derive(Clone, Debug, Default)]
pub(super) struct SourceState {
    /// The last write that the mesh has accepted.
    pub(super) written: Option<Written>,
    /// Why the last attempt has failed.
    pub(super) failure: Option<String>,
    /// Why the mesh may no longer have what was written.
    pub(super) doubt: Option<String>,
}

/// One version of a ConfigMap in the mesh.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    /// For a stable copy, this is the stamp of its state.
    pub(super) resource_version: String,
    pub(super) is_immutable: bool,
    /// The content of each key that it has given the mesh.
    pub(super) contents: BTreeMap<String, ObjectName>,
    /// The version of each followed key just before this write. While a survey still shows that version, its reports are
    /// about the time before the write, even if the content is the same.
    pub(super) replaced: BTreeMap<TopicFilter, Version>,
}

impl Written {
    /// Whether the survey of `key` shows the version that this write has replaced.
    pub(super) fn is_ahead_of(&self, key: &TopicFilter, surveyed: &KeyStatus) -> bool {
        surveyed.version.is_some() && surveyed.version.as_ref() == self.replaced.get(key)
    }
}
