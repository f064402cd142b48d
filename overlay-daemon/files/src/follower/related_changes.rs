//! Derives from a follower's options how it handles a change that spans several Kubernetes objects.
//!
//! One commit may change a Deployment together with its ConfigMaps and Secrets, and the program may refuse one part
//! without the others. Users allow for such commits by setting `newTemplates: Latest` on a ConfigMap's rollout:
//!
//! | The ConfigMap changes together with | Effect of the setting | Method |
//! | --- | --- | --- |
//! | the pod template | new pods start with the changed ConfigMap, ahead of its rollout | `latest_volumes` |
//! | a volume that only the kubelet updates | the follower retries until the kubelet has caught up | `retry_policy` |
//! | another followed ConfigMap | both followers switch their files together | `switches_with` |

use super::late_inputs::RetryPolicy;
use super::options::{FollowOptions, Reload};
use super::own_volume::LatestVolumes;

impl FollowOptions {
    /// The extra volumes from which a new pod reads the changed ConfigMap. None without `newTemplates: Latest`.
    ///
    /// The follower has no flag for `newTemplates: Latest`, so the methods below recognize that setting by these
    /// volumes.
    pub(super) fn latest_volumes(&self) -> Option<&LatestVolumes> {
        self.own_volume.as_ref()?.latest.as_ref()
    }

    /// How to allow for the program's other files, which the kubelet may deliver later than the mesh delivers this key.
    pub(super) fn retry_policy(&self) -> RetryPolicy {
        let has_other_inputs = self.latest_volumes().is_some_and(|latest| latest.has_other_inputs);
        match self.reload {
            Some(Reload::Signal(_)) if has_other_inputs => RetryPolicy::RepeatSignal,
            _ if has_other_inputs => RetryPolicy::Patient,
            _ if self.retries_refusals => RetryPolicy::Once,
            _ => RetryPolicy::Never,
        }
    }

    /// Whether both followers switch their files together, and notify the program once.
    ///
    /// An equal `reload` means that one notification reaches the program of both.
    ///
    /// One run of a command can't serve both, because its environment names a single key and path.
    pub(super) fn switches_with(&self, other: &Self) -> bool {
        let is_command = matches!(self.reload, Some(Reload::Exec(_)));
        let both_have_latest = self.latest_volumes().is_some() && other.latest_volumes().is_some();
        both_have_latest && self.reload == other.reload && !is_command
    }
}
