//! Decides with which version a pod starts, and how long it keeps that version.
//!
//! A pod normally starts with the *stable* version, the last one that was rolled out successfully. But a Deployment
//! that changes together with its ConfigMap may need the *latest* version: whatever the user's ConfigMap has now.
//!
//! If the user sets `newTemplates: Latest`, the operator *lists* the pod templates that start with the stable version.
//! A pod of any other template starts with the latest version, and is *pinned* to it. It keeps that version, even in an
//! outage, until the operator says otherwise in a [`Target`].

use overlay_client::ObjectName;

use super::VersionSelector;
use crate::follower::kubelet::KubeletVolumes;
use crate::target::{FollowerId, Target};

impl VersionSelector {
    /// Records the version with which the pod starts, if the kubelet's volumes have one.
    pub(super) fn record_start(&mut self, volumes: &KubeletVolumes) {
        self.state.pinned = self.template.and_then(|template| volumes.pinned_at_start(template));
        // None means that no version is known to have been rolled back. Only a target would say so.
        if let Some(first) = self.state.pinned.or(volumes.stable(None)) {
            // The operator needs both to tell whether the pod must restart: mounts with `subPath` keep `initial`
            // for ever, and init containers read `first`. `first` is recorded only if it differs.
            let initial = volumes.of_sub_paths();
            self.state.initial = Some(initial);
            self.state.first = (first != initial).then_some(first);
        }
    }

    /// The pinned version once `target` is obeyed. None if the pod is not pinned then.
    ///
    /// Listing a template unpins its pods. Of the other pods, those that are still starting move on to the latest
    /// version, and the running ones keep theirs.
    pub(super) fn pinned_after(&self, target: &Target, follower: FollowerId) -> Option<ObjectName> {
        let new_templates = target.new_templates.as_ref()?;
        if new_templates.listed.contains(&self.template?) {
            None
        } else if new_templates.starting.contains(&follower) {
            Some(new_templates.latest)
        } else {
            self.state.pinned
        }
    }
}
