//! The state that the parts of a [bridge](crate::files) share through a watch channel.
//!
//! Each part writes its own items, at its own pace. For example, `sources` may already have a new version of a
//! ConfigMap while `keys` still has the pods' reports about the previous version. A reader that combines both must
//! check that they match: see [`Written::is_ahead_of`].

use std::collections::BTreeMap;

use overlay_client::{ObjectName, TopicFilter, Version};
use overlay_files::rollout::{Decision, State};
use overlay_files::status::{FollowerState, FollowerStatus, KeyStatus};

use super::listed_pod::{ListedPod, Pods};

/// The latest result of each part of a bridge. An item is missing until its part has a first result.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The results of writing ConfigMaps to the mesh, by key or prefix.
    pub(crate) sources: BTreeMap<TopicFilter, SourceState>,
    /// The value and the pods' reports, as a survey has read them from the mesh. The map has each key that pods follow.
    /// With a rollout, it also has the key of the new version.
    pub(crate) keys: BTreeMap<TopicFilter, KeyStatus>,
    /// The pods of each application, by its name.
    pub(crate) pods: BTreeMap<String, Pods>,
    /// The rollouts, by the key of each ConfigMap that has `rollout`, even if its stable copy is missing. A ConfigMap
    /// without `rollout` appears while an earlier copy remains, or while its director keeps failing.
    pub(crate) rollouts: BTreeMap<TopicFilter, ObservedRollout>,
    /// Whether the stable copy exists, by key. If it does not, new pods must mount the user's ConfigMap instead, and
    /// other rollouts have no saved state to wait for.
    ///
    /// A key has no item until its director has looked for the copy. The director first tries to restore a missing
    /// copy. It sets the item to false only if that attempt ends without a copy, or after repeated failures.
    pub(crate) has_copy: BTreeMap<TopicFilter, bool>,
    /// Whether the last attempt to connect to the mesh has failed in the DNS lookup of its Services.
    pub(crate) has_lookup_failed: bool,
}

impl Observed {
    /// The reports about `key`, from all applications.
    pub(crate) fn followers(&self, key: &TopicFilter) -> &[FollowerStatus] {
        self.keys.get(key).map_or(&[], |status| &status.followers)
    }

    /// The saved state of the rollout of `key`. None if there is no rollout, or if its state is unknown.
    pub(crate) fn rollout_state(&self, key: &TopicFilter) -> Option<&State> {
        let decision = self.rollouts.get(key)?.decision.as_ref()?;
        Some(&decision.state)
    }

    pub(crate) fn all_pods(&self) -> impl Iterator<Item = &ListedPod> {
        self.pods.values().flat_map(Pods::values)
    }
}

/// The latest result of a rollout's director.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedRollout {
    /// The decision that is saved in the stable copy. None while the copy cannot be read or written.
    pub(crate) decision: Option<Decision>,
    /// The `resourceVersion` of the user's ConfigMap that the decision is about.
    pub(crate) resource_version: Option<String>,
    /// Says why there is no decision, or that the user's ConfigMap is missing.
    pub(crate) failure: Option<String>,
    /// Says that the stable version was lost.
    pub(crate) warning: Option<&'static str>,
    /// Whether the template list is still unknown, because the rollout's state is new or was restored. No target is
    /// written meanwhile: a target without the list would move the pods of new templates back to the stable version.
    pub(crate) awaits_list: bool,
    /// Why the template list cannot be written.
    pub(crate) list_failure: Option<String>,
}

/// The results of writing one ConfigMap to the mesh.
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceState {
    /// The last write that the mesh has accepted.
    pub(crate) written: Option<Written>,
    /// Why the last attempt has failed.
    pub(crate) failure: Option<String>,
    /// Why the mesh may no longer have the written version.
    pub(crate) doubt: Option<String>,
}

impl SourceState {
    /// Whether an attempt has succeeded or failed.
    pub(crate) fn has_tried(&self) -> bool {
        self.written.is_some() || self.failure.is_some()
    }
}

/// One version of a ConfigMap in the mesh.
#[derive(Clone, Debug, Default)]
pub(crate) struct Written {
    /// Identifies the input of the write: the ConfigMap's `resourceVersion`, or the [`State::stamp`] of a stable copy.
    /// The latter changes only with the stable version, or when the user asks to skip or retry a rollout.
    ///
    /// A target is written only while the ConfigMap still has this stamp, so that it never names an outdated version.
    pub(crate) stamp: String,
    /// Targets pass this on to followers, because the kubelet never updates the volume of an immutable ConfigMap.
    pub(crate) is_immutable: bool,
    /// The hash of each written value, by its key.
    pub(crate) contents: BTreeMap<String, ObjectName>,
    /// Under a prefix, the entries that readers would not get as they were meant, each with the cause.
    pub(crate) doubtful_entries: BTreeMap<String, String>,
    /// The [`Version`] that the survey showed for each key just before this write. A `Version` identifies a write to
    /// the mesh, so it changes even if the files stay the same.
    pub(crate) replaced: BTreeMap<TopicFilter, Version>,
}

impl Written {
    /// Whether the survey of `key` has not seen this write yet. Its reports are then about the time before the write,
    /// even if the files are the same.
    pub(crate) fn is_ahead_of(&self, key: &TopicFilter, surveyed: &KeyStatus) -> bool {
        // The survey still shows the version that this write has replaced. `is_some` keeps two Nones from matching.
        surveyed.version.is_some() && surveyed.version.as_ref() == self.replaced.get(key)
    }
}

/// Indexes the reports of one application by the follower's name.
///
/// A pod has two reports if its program runs a follower of its own for the same key. The worse report counts.
pub(crate) fn reports_by_name<'a>(
    reports: &'a [FollowerStatus],
    application: &str,
) -> BTreeMap<&'a str, &'a FollowerStatus> {
    let mut own: Vec<_> = reports.iter().filter(|report| report.application == application).collect();
    // The map keeps the last report with each name, so the worst state is sorted last.
    own.sort_by_key(|report| match report.state {
        FollowerState::Applied => 0,
        FollowerState::Pending => 1,
        FollowerState::Refused => 2,
    });
    own.into_iter().map(|report| (&*report.name, report)).collect()
}
