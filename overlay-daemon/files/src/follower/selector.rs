//! Selects the version that a follower should have, from the mesh and the kubelet's volumes. Performs no I/O.
//!
//! [`crate::target`] explains why that takes a [`Target`] from the operator, which *lapses* after [`LAPSE`].
//!
//! The follower watches up to three keys: the followed key, the key with the new version, and the key with the target.
//!
//! The comments below refer to these rules:
//!
//! 1. A follower without files starts from the kubelet's volume, and does not wait for the mesh.
//! 2. The follower obeys each target that is written while its watch is current. It ignores the target that it finds on
//!    connecting, which may have any age.
//! 3. While a target is in force, only the versions that the target names are accepted, whoever writes the key.
//! 4. Once the last target has lapsed, the follower follows the kubelet's volume.
//! 5. The follower uses the key instead if the volume is missing, is immutable, or mounts a different ConfigMap from
//!    the one in the last target.
//! 6. A pod may be pinned to a version, which then replaces the stable version. `pinning` has the rules.
//!
//! This file records the events, and `choice` derives the version from them.

mod pinning;
mod choice;

use std::time::Duration;

use overlay_client::ObjectName;

use super::action::Stored;
use super::freshness::{WatchHealth, Watched};
use super::kubelet::KubeletVolumes;
use super::selector_state::SelectorState;
use crate::content::Revision;
use crate::report::{SelectionReport, Targets};
use crate::target::{FollowerId, Target, TemplateHash};
use crate::timing::LAPSE;

/// The versions that the last target has assigned to this follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Assignment {
    stable: ObjectName,
    /// None unless this follower is a canary.
    new_version: Option<ObjectName>,
    lapses_at: Duration,
}

/// Collects what the mesh and the kubelet say about one ConfigMap.
///
/// 1. Call [`Self::expect_targets`] if the follower's token permits reading targets.
/// 2. Call the `handle_*` methods as things happen. A target counts only after [`Self::handle_current`].
/// 3. After each event, and at [`Self::poll_timeout`], apply [`Self::choose`] and save [`Self::state`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VersionSelector {
    // From the mesh.
    /// The followed key's value, and whether the watch is current. With a rollout, the key has the stable version.
    key: Watched,
    /// Whether the key has ever had a value in this run. A follower without targets then stops using the kubelet's
    /// volume, since nothing would tell it which of the two is newer.
    has_seen_key: bool,
    /// The value of the key from which canaries get the new version.
    new_version: Option<Revision>,
    /// Whether a target has come since the watch became current. None while the token grants no targets.
    ///
    /// The report includes this. `Awaited` makes the operator write the target again, since the follower has ignored
    /// the existing one (rule 2).
    targets: Option<Targets>,
    /// What the last target has assigned, even if it has lapsed. None until a target is obeyed in this run.
    assignment: Option<Assignment>,

    // From the pod and the kubelet.
    /// The name of the ConfigMap in the volume with the stable version. None if the follower has no kubelet's volume.
    config_map: Option<String>,
    /// The hash of the pod's template. None if the pod can't be pinned.
    template: Option<TemplateHash>,
    /// The versions in the kubelet's volumes. None until they have been read.
    volumes: Option<KubeletVolumes>,

    // Kept across restarts.
    /// The pod's first versions, its pinned version, and what the last target has said.
    state: SelectorState,
    /// The version that an earlier run has left. It may be ahead of the kubelet, so it stays as if a target had just
    /// named it.
    inherited: Option<ObjectName>,
}

impl VersionSelector {
    pub(crate) fn new(config_map: Option<String>, template: Option<TemplateHash>, stored: Stored) -> Self {
        let inherited = stored.in_place.map(|in_place| in_place.content);
        Self { config_map, template, state: stored.selector_state, inherited, ..Self::default() }
    }

    /// The token now permits reading targets.
    pub(crate) fn expect_targets(&mut self) {
        self.targets = Some(Targets::Awaited);
    }

    /// The token no longer permits reading targets. The pin ends too, because no target could lift it any more.
    pub(crate) fn forget_targets(&mut self) {
        self.targets = None;
        self.assignment = None;
        self.state.pinned = None;
    }

    /// The watch is current. A repeated call keeps the time since which that holds.
    pub(crate) fn handle_current(&mut self, now: Duration) {
        if !self.is_current() {
            self.key.health = WatchHealth::CurrentSince(now);
        }
    }

    /// The watch may miss writes, so the follower needs a fresh target.
    pub(crate) fn handle_doubt(&mut self) {
        self.key.health = WatchHealth::Doubtful;
        if self.targets.is_some() {
            self.targets = Some(Targets::Awaited);
        }
    }

    /// Records the values of the followed key and of the key for canaries.
    pub(crate) fn handle_values(&mut self, key: Option<Revision>, new_version: Option<Revision>) {
        self.key.value = key;
        self.has_seen_key |= key.is_some();
        self.new_version = new_version;
        // A new pod without a kubelet's volume gets its first version from the key. With a volume, `record_start` notes
        // the first version.
        if self.config_map.is_none() && self.inherited.is_none() && self.targets.is_some() {
            self.state.first = self.state.first.or(key.map(|key| key.content));
        }
    }

    /// Records the versions in the kubelet's volumes, after the first read and whenever the kubelet has changed them.
    pub(crate) fn handle_volumes(&mut self, volumes: KubeletVolumes) {
        // The first usable read in the pod's life decides the version with which the pod starts (rules 1 and 6).
        if self.state.initial.is_none() {
            self.record_start(&volumes);
        }
        self.volumes = Some(volumes);
    }

    /// Obeys a target that the operator has just written. `follower` is this follower's own id.
    pub(crate) fn handle_target(&mut self, target: &Target, follower: FollowerId, now: Duration) {
        // Rule 2. The target that is found on connecting arrives before the watch is current.
        if !self.is_current() {
            return;
        }
        let new_version = target.new_version_for(follower);
        self.assignment = Some(Assignment { stable: target.content, new_version, lapses_at: now + LAPSE });
        // Rule 5. `is_frozen` is never cleared: the kubelet does not update a volume again once its ConfigMap was
        // immutable.
        self.state.is_superseded = self.config_map.as_ref().is_some_and(|own| *own != target.config_map);
        self.state.is_frozen |= target.immutable && !self.state.is_superseded;
        self.state.pinned = self.pinned_after(target, follower);
        self.state.stable = Some(target.content);
        self.state.failed = target.failed;
        self.targets = Some(Targets::Heard);
    }

    /// Whether a kubelet's volume has this version, so that no download is needed.
    pub(crate) fn is_mounted(&self, content: ObjectName) -> bool {
        self.volumes.as_ref().is_some_and(|volumes| volumes.has(content))
    }

    /// The state that the store saves for the next run.
    pub(crate) fn state(&self) -> SelectorState {
        self.state
    }

    /// The selector's part of the follower's report to the operator.
    pub(crate) fn report(&self) -> SelectionReport {
        let SelectorState { initial, first, pinned, stable, failed, .. } = self.state;
        SelectionReport { targets: self.targets, initial, first, pinned, stable, failed }
    }

    fn is_current(&self) -> bool {
        matches!(self.key.health, WatchHealth::CurrentSince(_))
    }
}

#[cfg(test)]
mod tests {
    use overlay_client::Version;

    use super::*;

    const OLD: ObjectName = ObjectName([1; 32]);
    const NEW: ObjectName = ObjectName([2; 32]);
    const FOREIGN: ObjectName = ObjectName([3; 32]);

    /// A follower whose kubelet has `OLD`, if it has a volume, and whose target names `NEW`.
    fn selector(config_map: Option<&str>, key: ObjectName, immutable: bool) -> VersionSelector {
        let mut selector = VersionSelector::new(config_map.map(str::to_owned), None, Stored::default());
        selector.expect_targets();
        if config_map.is_some() {
            selector.handle_volumes(KubeletVolumes::Single(OLD));
        }
        selector.handle_current(Duration::ZERO);
        selector.handle_values(Some(Revision::new(Version::default(), key)), None);
        selector.handle_target(
            &Target::new(NEW, "app").with_immutable(immutable),
            FollowerId::default(),
            Duration::ZERO,
        );
        selector
    }

    #[test]
    fn a_version_that_the_target_does_not_name_is_ignored() {
        for config_map in [None, Some("app"), Some("renamed")] {
            assert_eq!(selector(config_map, FOREIGN, false).choose(Duration::ZERO).value, None, "{config_map:?}");
        }
    }

    #[test]
    fn an_outage_does_not_bring_an_immutable_volume_back() {
        for (immutable, expected) in [(false, OLD), (true, NEW)] {
            assert_eq!(selector(Some("app"), NEW, immutable).choose(LAPSE).value.unwrap().content, expected);
        }
    }
}
