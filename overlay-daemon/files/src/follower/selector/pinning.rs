//! Decides with which version a pod starts, and how long it keeps that version.
//!
//! With `newTemplates: Latest`, a pod whose template is not in the [`TemplateList`](crate::target::TemplateList) starts
//! with the latest version, and is *pinned* to it. It keeps that version, even in an outage, until the operator says
//! otherwise in a [`Target`].

use overlay_client::ObjectName;

use super::VersionSelector;
use crate::follower::kubelet::KubeletVolumes;
use crate::target::{FollowerId, Target};

impl VersionSelector {
    /// Records the version with which the pod starts, if the kubelet's volumes have one.
    ///
    /// Parts of a pod never see a later version, so the operator needs this record to tell whether the pod must restart.
    pub(super) fn record_start(&mut self, volumes: &KubeletVolumes) {
        self.state.pinned = self.template.and_then(|template| volumes.pinned_at_start(template));

        // Only a target can say that a version was rolled back, and none has come yet.
        let rolled_back = None;
        // Init containers read this version once, and never again.
        let Some(start_version) = self.state.pinned.or(volumes.stable(rolled_back)) else { return };
        // Mounts with `subPath` keep this version for ever. With `newTemplates: Latest`, they stay on the user's
        // ConfigMap, so they get the latest version even if the pod starts with the stable one.
        let sub_path_version = volumes.of_sub_paths();

        self.state.initial = Some(sub_path_version);
        self.state.first = (start_version != sub_path_version).then_some(start_version);
    }

    /// The pinned version once `target` is obeyed. None if the pod is not pinned then.
    ///
    /// Listing a template unpins its pods. Of the other pods, those that are still starting move on to the latest
    /// version, and the running ones keep theirs.
    pub(super) fn pinned_after(&self, target: &Target, follower: FollowerId) -> Option<ObjectName> {
        // Without `newTemplates: Latest`, a target has no `new_templates`, and no pod is pinned.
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
