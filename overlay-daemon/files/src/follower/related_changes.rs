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
//!
//! A *follower* writes one key of the mesh to files, and notifies the *program* that reads them. `reload` says how: by
//! a command, a POST or a signal. A failed command or POST can *refuse* the change, which is then rolled back. The mesh
//! delivers a change in about a second. The kubelet is slower, and counts as *caught up* only after two minutes.

use super::late_inputs::RetryPolicy;
use super::options::{FollowOptions, Reload};
use super::own_volume::LatestVolumes;

impl FollowOptions {
    /// The extra volumes from which a new pod reads the changed ConfigMap. None without `newTemplates: Latest`.
    ///
    /// `own_volume` describes the pod's ConfigMap volume that this follower stands in for. The follower has no flag for
    /// `newTemplates: Latest`, so the methods below recognize that setting by these volumes.
    pub(super) fn latest_volumes(&self) -> Option<&LatestVolumes> {
        self.own_volume.as_ref()?.latest.as_ref()
    }

    /// How to allow for the program's other files, which the kubelet may deliver later than the mesh delivers this key.
    /// `late_inputs.rs` carries out the policy.
    pub(super) fn retry_policy(&self) -> RetryPolicy {
        // Whether the pod has a volume with a Secret or a ConfigMap that only the kubelet updates.
        let has_other_inputs = self.latest_volumes().is_some_and(|latest| latest.has_other_inputs);
        match self.reload {
            // A signal gets no answer, so there would be no refusal to retry. Instead, the signal is sent again when
            // the kubelet has caught up.
            Some(Reload::Signal(_)) if has_other_inputs => RetryPolicy::RepeatSignal,
            // Retry at intervals, and report a refusal only once the kubelet has caught up.
            _ if has_other_inputs => RetryPolicy::Patient,
            // Followers in pods set `retries_refusals`. Report a refusal at once, and retry when the kubelet has caught
            // up.
            _ if self.retries_refusals => RetryPolicy::Once,
            // A refusal is final until the key is set again.
            _ => RetryPolicy::Never,
        }
    }

    /// Whether both followers switch their files together, and notify the program once. The program may refuse either
    /// change without the other.
    ///
    /// One process runs several followers, and groups them by this test at its start. An equal `reload` means that one
    /// notification reaches the program of both.
    ///
    /// One run of a command can't serve both, because its environment names a single key and path.
    pub(super) fn switches_with(&self, other: &Self) -> bool {
        let is_command = matches!(self.reload, Some(Reload::Exec(_)));
        let both_have_latest = self.latest_volumes().is_some() && other.latest_volumes().is_some();
        both_have_latest && self.reload == other.reload && !is_command
    }
}
