//! Derives the version that a follower should have from the selector's state, which it does not change.
//!
//! The first row that applies decides:
//!
//! | Situation | Version |
//! | --- | --- |
//! | a target in force makes the pod a canary | the new version |
//! | the pod is pinned | the pinned version |
//! | a target is in force | the stable version |
//! | the kubelet's volume is not trusted | the key's version |
//! | the follower restarted less than [`LAPSE`] ago | the version inherited from its earlier run |
//! | otherwise | the volume's version |

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::VersionSelector;
use crate::content::Revision;
use crate::follower::freshness::Watched;
use crate::timing::{GROUP_TARGET_SKEW, LAPSE};

impl VersionSelector {
    /// The value that the follower should have. If the result has no value, the files stay as they are.
    pub(crate) fn choose(&self, now: Duration) -> Watched {
        let assignment = self.assignment.filter(|assignment| now < assignment.lapses_at);

        // A canary takes the new version, as soon as the mesh has exactly that version.
        if let Some(content) = assignment.and_then(|assignment| assignment.new_version) {
            return self.vouch(self.new_version.filter(|new_version| new_version.content == content));
        }

        if let Some(pinned) = self.state.pinned {
            return self.vouch(Some(self.pinned_revision(pinned)));
        }

        let content = match (assignment, self.trusted_volume(), self.inherited) {
            (Some(assignment), ..) => assignment.stable,
            (None, Some(_), Some(inherited)) if now < LAPSE => inherited,
            (None, Some(of_kubelet), _) => of_kubelet,
            (None, None, _) => return self.follow_key(),
        };
        self.vouch(self.available_revision(content))
    }

    /// The pinned version, with its key version if the mesh has it.
    ///
    /// Unlike `available_revision`, this returns a version that neither the mesh nor a volume has any more. Fetching it
    /// then fails, which makes a former canary restore the copy that it has saved on its disk.
    fn pinned_revision(&self, pinned: ObjectName) -> Revision {
        let of_mesh = self.key.value.into_iter().chain(self.new_version).find(|value| value.content == pinned);
        let key_version = of_mesh.map(|value| value.key_version).unwrap_or_default();
        Revision::new(key_version, pinned)
    }

    /// This version from the key or from a volume. None if neither has it.
    fn available_revision(&self, content: ObjectName) -> Option<Revision> {
        // If both have the files, prefer the key: a status counts a report only if it names the key version.
        let of_key = self.key.value.filter(|key| key.content == content);
        // Files that don't come from the mesh have the default key version.
        let of_kubelet = self.is_mounted(content).then(|| Revision::new(Version::default(), content));
        of_key.or(of_kubelet)
    }

    /// The stable version in the kubelet's volume. None if there is no such volume, or it may be outdated for good.
    ///
    /// `targets` is None if the follower's token grants no targets. Nothing then tells whether the volume or the key is
    /// newer, so the volume counts only at a first start, until the key has had a value.
    fn trusted_volume(&self) -> Option<ObjectName> {
        let is_starting = self.inherited.is_none() && !self.has_seen_key;
        let is_outdated = self.state.is_superseded || self.state.is_frozen;
        if is_outdated || (self.targets.is_none() && !is_starting) {
            return None;
        }
        self.volumes.as_ref()?.stable(self.state.failed)
    }

    /// Chooses the key's value, whichever version that is. Used if neither a target nor the volume can decide.
    fn follow_key(&self) -> Watched {
        // After a rollback, the key's write is older than the canary's files. So it is vouched for if the last target,
        // which has lapsed, named its version.
        let is_named =
            self.key.value.zip(self.assignment).is_some_and(|(key, assignment)| key.content == assignment.stable);
        Watched { is_vouched: is_named, ..self.key }
    }

    /// Marks a value so that the applier takes it at once, even if it has seen a later write, as after a rollback.
    fn vouch(&self, value: Option<Revision>) -> Watched {
        Watched { value, health: self.key.health, is_vouched: true }
    }

    /// The time to pass to [`Self::choose`] for followers that switch their files together.
    ///
    /// Their last targets arrived some seconds apart, but must lapse together. Otherwise a canary would have the new
    /// version of one ConfigMap without that of the other. So when the first target of a canary lapses, the result
    /// jumps ahead by `GROUP_TARGET_SKEW`, the longest time that is assumed between their last targets.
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
}
