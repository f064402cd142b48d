//! Selects the version that a follower should have, from the mesh and the kubelet's volumes. Performs no I/O.
//!
//! A pod gets its ConfigMap in two ways. The key is fast, but goes stale while no operator runs. The kubelet's volume
//! needs no operator, but lags. If the key has version A and the volume has B, either may be the newer one. So the
//! operator keeps writing a [`Target`] that names the right version. A target *lapses* after [`LAPSE`].
//!
//! With a rollout, most pods have the *stable* version, while a few, the *canaries*, try the *new* version. The
//! *latest* version is whatever the user's ConfigMap has now, tried or not. A Deployment that changes together with its
//! ConfigMap may need that version. So the operator can *list* the pod templates that start with the stable version,
//! and any other template counts as new.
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
//! 6. With `newTemplates: Latest`, a pod whose template the operator has not listed starts with the latest
//!    version, and is *pinned* to it. The pinned version replaces the stable version, even in an outage,
//!    until a target says otherwise.
//!
//! A watch is *current* while its daemon has no reason to think that it misses a write. Versions are identified by
//! their hash, an [`ObjectName`]. Points in time are durations since the follower started.

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::action::{SelectorState, Stored};
use super::freshness::{WatchHealth, Watched};
use super::kubelet::KubeletVolumes;
use crate::content::Revision;
use crate::report::{SelectionReport, Targets};
use crate::target::{FollowerId, Target, TemplateHash};
use crate::timing::{GROUP_TARGET_SKEW, LAPSE};

/// The versions that the last target has assigned to this follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Assignment {
    stable: ObjectName,
    /// None unless this follower is a canary.
    new_version: Option<ObjectName>,
    lapses_at: Duration,
}

/// Call the `handle_*` methods as things happen, and give [`VersionSelector::choose`] to the applier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VersionSelector {
    // From the mesh.
    /// The followed key. With a rollout, it has the stable version.
    key: Watched,
    /// Whether the key has ever had a value in this run. A follower without targets then stops using the kubelet's
    /// volume, since nothing would tell it which of the two is newer.
    has_seen_key: bool,
    /// The value of the key from which canaries get the new version.
    new_version: Option<Revision>,
    /// Whether a target has come since the watch became current. None while the token grants no targets.
    targets: Option<Targets>,
    assignment: Option<Assignment>,

    // From the pod and the kubelet.
    /// The ConfigMap of the volume with the stable version.
    config_map: Option<String>,
    /// The pod's template. None unless the pod mounts the latest version too.
    template: Option<TemplateHash>,
    volumes: Option<KubeletVolumes>,

    // Kept across restarts.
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

    /// The token no longer permits reading targets.
    pub(crate) fn forget_targets(&mut self) {
        self.targets = None;
        self.assignment = None;
        self.state.pinned = None;
    }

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
        // A new pod without a kubelet's volume gets its first version from the key.
        if self.config_map.is_none() && self.inherited.is_none() && self.targets.is_some() {
            self.state.first = self.state.first.or(key.map(|key| key.content));
        }
    }

    pub(crate) fn handle_volumes(&mut self, volumes: KubeletVolumes) {
        // The first usable read in the pod's life decides the version with which the pod starts (rules 1 and 6).
        if self.state.initial.is_none() {
            self.state.pinned = self.template.and_then(|template| volumes.pinned_at_start(template));
            if let Some(first) = self.state.pinned.or(volumes.stable(None)) {
                // The operator needs both to tell whether the pod must restart: mounts with `subPath` keep `initial`
                // for ever, and init containers read `first`. `first` is recorded only if it differs.
                let initial = volumes.of_sub_paths();
                self.state.initial = Some(initial);
                self.state.first = (first != initial).then_some(first);
            }
        }
        self.volumes = Some(volumes);
    }

    /// Obeys a target that the operator has just written. `follower` is this follower's own id.
    pub(crate) fn handle_target(&mut self, target: &Target, follower: FollowerId, now: Duration) {
        // Rule 2.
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

    /// The pinned version once `target` is obeyed. Listing a template unpins its pods. Of the other pods, those that
    /// are still starting move on to the latest version, and the running ones keep theirs.
    fn pinned_after(&self, target: &Target, follower: FollowerId) -> Option<ObjectName> {
        let new_templates = target.new_templates.as_ref()?;
        if new_templates.listed.contains(&self.template?) {
            None
        } else if new_templates.starting.contains(&follower) {
            Some(new_templates.latest)
        } else {
            self.state.pinned
        }
    }

    /// The value that the follower should have. If the result has no value, the files stay as they are.
    pub(crate) fn choose(&self, now: Duration) -> Watched {
        let assignment = self.assignment.filter(|assignment| now < assignment.lapses_at);

        // A canary takes the new version, as soon as the mesh has exactly that version.
        if let Some(content) = assignment.and_then(|assignment| assignment.new_version) {
            return self.vouch(self.new_version.filter(|new_version| new_version.content == content));
        }

        // Rule 6.
        if let Some(pinned) = self.state.pinned {
            // If neither the mesh nor a volume has this version any more, the store's fallback has it.
            let of_mesh = self.key.value.into_iter().chain(self.new_version).find(|value| value.content == pinned);
            let key_version = of_mesh.map(|value| value.key_version).unwrap_or_default();
            return self.vouch(Some(Revision::new(key_version, pinned)));
        }

        // Rules 3 to 5.
        let content = match (assignment, self.trusted_volume(), self.inherited) {
            (Some(assignment), ..) => assignment.stable,
            (None, Some(_), Some(inherited)) if now < LAPSE => inherited,
            (None, Some(of_kubelet), _) => of_kubelet,
            (None, None, _) => return self.follow_key(),
        };
        // If both have the files, prefer the key: a status counts a report only if it names the key version.
        let of_key = self.key.value.filter(|key| key.content == content);
        let of_kubelet = self.is_mounted(content).then(|| Revision::new(Version::default(), content));
        self.vouch(of_key.or(of_kubelet))
    }

    /// Rule 5: chooses the key's value, whichever version that is.
    fn follow_key(&self) -> Watched {
        // After a rollback, the key's write is older than the canary's files. The applier takes an older write at once
        // only if a target has named its version.
        let is_named =
            self.key.value.zip(self.assignment).is_some_and(|(key, assignment)| key.content == assignment.stable);
        Watched { is_vouched: is_named, ..self.key }
    }

    /// The time to pass to [`Self::choose`] for followers that switch their files together.
    ///
    /// Their last targets arrived some seconds apart, but must lapse together. Otherwise a canary would have the new
    /// version of one ConfigMap without that of the other. So when the first target lapses, the result jumps ahead far
    /// enough for the other targets to lapse too.
    pub(crate) fn time_of_group<'a>(selectors: impl Iterator<Item = &'a Self>, now: Duration) -> Duration {
        let of_canaries =
            selectors.filter_map(|selector| selector.assignment).filter(|assignment| assignment.new_version.is_some());
        match of_canaries.map(|assignment| assignment.lapses_at).min() {
            Some(first_lapse) if first_lapse <= now => now.max(first_lapse + GROUP_TARGET_SKEW),
            _ => now,
        }
    }

    /// When the choice may change without an event.
    pub(crate) fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        // Without a target, the `inherited` version lapses, as if a target had named it at time zero.
        let lapses_at = self.assignment.map_or(LAPSE, |assignment| assignment.lapses_at);
        (now < lapses_at).then_some(lapses_at)
    }

    /// Whether a kubelet's volume has this version, so that no download is needed.
    pub(crate) fn is_mounted(&self, content: ObjectName) -> bool {
        self.volumes.as_ref().is_some_and(|volumes| volumes.has(content))
    }

    /// The state that the store saves for the next run.
    pub(crate) fn state(&self) -> SelectorState {
        self.state
    }

    /// The selector's part of the report.
    pub(crate) fn report(&self) -> SelectionReport {
        let SelectorState { initial, first, pinned, stable, failed, .. } = self.state;
        SelectionReport { targets: self.targets, initial, first, pinned, stable, failed }
    }

    /// The kubelet's stable version, if the follower may fall back to it. A follower without targets only starts from
    /// it.
    fn trusted_volume(&self) -> Option<ObjectName> {
        let is_starting = self.inherited.is_none() && !self.has_seen_key;
        // Rule 5: the volume mounts a different ConfigMap (superseded), or is immutable (frozen).
        let is_outdated = self.state.is_superseded || self.state.is_frozen;
        if is_outdated || (self.targets.is_none() && !is_starting) {
            return None;
        }
        self.volumes.as_ref()?.stable(self.state.failed)
    }

    fn is_current(&self) -> bool {
        matches!(self.key.health, WatchHealth::CurrentSince(_))
    }

    /// Marks a value so that the applier takes it at once, even if it has seen a later write, as after a rollback.
    fn vouch(&self, value: Option<Revision>) -> Watched {
        Watched { value, health: self.key.health, is_vouched: true }
    }
}

#[cfg(test)]
mod tests {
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
