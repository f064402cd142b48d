//! Selects the version that a follower should have, from the mesh and the kubelet's volumes. Performs no I/O.
//!
//! 1. A follower without files starts from the kubelet's volume, and waits for nobody.
//! 2. It obeys each target that is written while its watch is current. A target that it finds on connecting may have any age.
//! 3. While a target is in force, only the versions that the target names are accepted, whoever writes the key.
//! 4. Once the last target has lapsed, the follower follows the kubelet's volume.
//! 5. The key takes the place of a volume that is missing, immutable, or of another ConfigMap than the last target has named.
//! 6. The pod of an unlisted template starts with the latest version, and is *pinned* to it. That version stands in for the
//!    stable one, also in an outage, until a target says otherwise.

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::action::{Origin, Stored};
use super::freshness::{Currency, Watched};
use super::kubelet::KubeletVolumes;
use crate::content::Revision;
use crate::report::{Guidance, Targets};
use crate::target::{FollowerId, LAPSE, RENEWAL_INTERVAL, Target, TemplateHash};

/// What the last target has asked of this follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Order {
    stable: ObjectName,
    new_version: Option<ObjectName>,
    lapses_at: Duration,
}

/// Call the `handle_*` methods as things happen, and give [`VersionSelector::choose`] to the applier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VersionSelector {
    key: Watched,
    has_seen_key: bool,
    new_version: Option<Revision>,
    /// The ConfigMap of the volume with the stable version.
    config_map: Option<String>,
    /// None unless the pod mounts the latest version too.
    template: Option<TemplateHash>,
    volumes: Option<KubeletVolumes>,
    origin: Origin,
    /// The files of an earlier run. They may be ahead of the kubelet, so they stay as if a target had just named them.
    inherited: Option<ObjectName>,
    /// None while the token grants no targets.
    targets: Option<Targets>,
    order: Option<Order>,
}

impl VersionSelector {
    pub(crate) fn new(config_map: Option<String>, template: Option<TemplateHash>, stored: Stored) -> Self {
        let inherited = stored.in_place.map(|in_place| in_place.content);
        Self { config_map, template, origin: stored.origin, inherited, ..Self::default() }
    }

    pub(crate) fn expect_targets(&mut self) {
        self.targets = Some(Targets::Awaited);
    }

    pub(crate) fn forget_targets(&mut self) {
        self.targets = None;
        self.order = None;
        self.origin.pinned = None;
    }

    pub(crate) fn handle_current(&mut self, now: Duration) {
        if !self.is_current() {
            self.key.currency = Currency::CurrentSince(now);
        }
    }

    pub(crate) fn handle_doubt(&mut self) {
        self.key.currency = Currency::Doubtful;
        self.targets = self.targets.and(Some(Targets::Awaited));
    }

    pub(crate) fn handle_values(&mut self, key: Option<Revision>, new_version: Option<Revision>) {
        self.key.value = key;
        self.has_seen_key |= key.is_some();
        self.new_version = new_version;
        if self.config_map.is_none() && self.inherited.is_none() && self.targets.is_some() {
            self.origin.first = self.origin.first.or(key.map(|key| key.content));
        }
    }

    pub(crate) fn handle_volumes(&mut self, volumes: KubeletVolumes) {
        if self.origin.initial.is_none() {
            self.origin.pinned = self.template.and_then(|template| volumes.pinned_at_start(template));
            if let Some(first) = self.origin.pinned.or(volumes.stable(None)) {
                let initial = volumes.of_sub_paths();
                self.origin.initial = Some(initial);
                self.origin.first = (first != initial).then_some(first);
            }
        }
        self.volumes = Some(volumes);
    }

    pub(crate) fn handle_target(&mut self, target: &Target, follower: FollowerId, now: Duration) {
        if !self.is_current() {
            return;
        }
        let new_version = target.new_version_for(follower);
        self.order = Some(Order { stable: target.content, new_version, lapses_at: now + LAPSE });
        self.origin.is_superseded = self.config_map.as_ref().is_some_and(|own| *own != target.config_map);
        self.origin.is_frozen |= target.immutable && !self.origin.is_superseded;
        self.origin.pinned = self.pinned_after(target, follower);
        self.origin.stable = Some(target.content);
        self.origin.failed = target.failed;
        self.targets = Some(Targets::Heard);
    }

    fn pinned_after(&self, target: &Target, follower: FollowerId) -> Option<ObjectName> {
        let new_templates = target.new_templates.as_ref()?;
        if new_templates.listed.contains(&self.template?) {
            None
        } else if new_templates.starting.contains(&follower) {
            Some(new_templates.latest)
        } else {
            self.origin.pinned
        }
    }

    /// The value that the follower should have. If it has none, the files stay as they are.
    pub(crate) fn choose(&self, now: Duration) -> Watched {
        let order = self.order.filter(|order| now < order.lapses_at);
        if let Some(content) = order.and_then(|order| order.new_version) {
            return self.vouch(self.new_version.filter(|new_version| new_version.content == content));
        }
        if let Some(pinned) = self.origin.pinned {
            // If neither the mesh nor a volume has this version any more, the store's fallback has it.
            let of_mesh = self.key.value.into_iter().chain(self.new_version).find(|value| value.content == pinned);
            let version = of_mesh.map(|value| value.version).unwrap_or_default();
            return self.vouch(Some(Revision::new(version, pinned)));
        }
        let content = match (order, self.trusted_volume(), self.inherited) {
            (Some(order), ..) => order.stable,
            (None, Some(_), Some(inherited)) if now < LAPSE => inherited,
            (None, Some(of_kubelet), _) => of_kubelet,
            (None, None, _) => return self.follow_key(),
        };
        // The key comes first, since a status counts reports by its version.
        let of_key = self.key.value.filter(|key| key.content == content);
        let of_kubelet = self.is_mounted(content).then(|| Revision::new(Version::default(), content));
        self.vouch(of_key.or(of_kubelet))
    }

    fn follow_key(&self) -> Watched {
        // The key is older than a canary's version that is withdrawn, so the applier would not believe the key by itself.
        let is_named = self.key.value.zip(self.order).is_some_and(|(key, order)| key.content == order.stable);
        Watched { is_vouched: is_named, ..self.key }
    }

    /// The time to give to [`Self::choose`] for followers that switch their files together. Their last targets came some seconds
    /// apart, and must lapse at once, or a canary would have one new version without the other. So once the first target
    /// has lapsed, this time runs ahead far enough for the others.
    pub(crate) fn time_of_group<'a>(selectors: impl Iterator<Item = &'a Self>, now: Duration) -> Duration {
        let of_canaries = selectors.filter_map(|selector| selector.order).filter(|order| order.new_version.is_some());
        match of_canaries.map(|order| order.lapses_at).min() {
            Some(first) if first <= now => now.max(first + 2 * RENEWAL_INTERVAL),
            _ => now,
        }
    }

    /// When the choice may change without an event.
    pub(crate) fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        Some(self.order.map_or(LAPSE, |order| order.lapses_at)).filter(|time| now < *time)
    }

    /// Whether this content can be had without the mesh.
    pub(crate) fn is_mounted(&self, content: ObjectName) -> bool {
        self.volumes.as_ref().is_some_and(|volumes| volumes.has(content))
    }

    /// What the store has to keep for the next run.
    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    /// What the operator has to know.
    pub(crate) fn guidance(&self) -> Guidance {
        let Origin { initial, first, pinned, stable, failed, .. } = self.origin;
        Guidance { targets: self.targets, initial, first, pinned, stable, failed }
    }

    /// The kubelet's stable version, if the follower may fall back to it. A follower without targets only starts from it.
    fn trusted_volume(&self) -> Option<ObjectName> {
        let is_starting = self.inherited.is_none() && !self.has_seen_key;
        let is_outdated = self.origin.is_superseded || self.origin.is_frozen;
        if is_outdated || (self.targets.is_none() && !is_starting) {
            return None;
        }
        self.volumes.as_ref()?.stable(self.origin.failed)
    }

    fn is_current(&self) -> bool {
        matches!(self.key.currency, Currency::CurrentSince(_))
    }

    fn vouch(&self, value: Option<Revision>) -> Watched {
        Watched { value, currency: self.key.currency, is_vouched: true }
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
