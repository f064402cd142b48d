//! Decides which version is stable when the stable copy cannot be trusted. Performs no I/O.
//!
//! `recovery.rs` asks this module when the copy is missing, was edited, or has an unexpected version. Simply taking the
//! user's ConfigMap would be wrong: it may have a version that is untried or was rolled back, and all pods get the
//! stable version. The first row that applies decides:
//!
//! | Case | Stable version |
//! | --- | --- |
//! | The user's ConfigMap is missing | the known one, or else the copy's |
//! | The user has turned off or skipped the rollout | the user's ConfigMap |
//! | The operator knows the version, from its memory or the status | that one |
//! | The running pods report a stable version | that one |
//! | The copy comes from another OverlayNode, as from a backup | the copy's |
//! | Otherwise | the user's ConfigMap |
//!
//! The user *skips* a rollout by giving the ConfigMap's annotation `skip-rollout` a new value, which makes its version
//! stable at once.
//! The annotation stays on the ConfigMap afterwards, so a `State` lists the values that were already used.

use overlay_client::ObjectName;
use overlay_files::rollout::{Request, State};

use super::owned::StoredConfigMap;

/// The result of the table, as far as it can be applied without the pods' reports.
pub(super) enum StableVersion {
    Decided(ObjectName),
    /// The caller must ask the running pods, and use `fallback` if they report no stable version.
    AskPods {
        fallback: ObjectName,
    },
}

/// The inputs of the decision.
pub(super) struct VersionSources<'a> {
    /// The version and the annotations of the user's ConfigMap. None if that is missing.
    pub(super) request: Option<&'a Request>,
    /// `request` as it was when this process first had to recover the copy. `is_skipped` compares with it if no state
    /// is left.
    pub(super) first_request: Option<&'a Request>,
    /// Whether the spec has `rollout` for this ConfigMap.
    pub(super) has_rollout: bool,
    /// The stable version according to the operator's memory or the status.
    pub(super) known_stable: Option<ObjectName>,
    /// The last saved state of the rollout that this process remembers.
    pub(super) last_state: Option<&'a State>,
    /// The stable copy as it was read. None if it is missing.
    pub(super) copy: Option<&'a StoredConfigMap>,
    /// The UID of the OverlayNode.
    pub(super) node_uid: &'a str,
}

impl VersionSources<'_> {
    /// Applies the table above. None if the user's ConfigMap and the copy are missing, and no version is known.
    pub(super) fn stable_version(&self) -> Option<StableVersion> {
        // Without the user's ConfigMap, there is no other version to choose.
        let Some(request) = self.request else {
            return self.known_stable.or(self.version_of_copy()).map(StableVersion::Decided);
        };
        if !self.has_rollout || self.is_skipped(request) {
            return Some(StableVersion::Decided(request.content));
        }
        if let Some(known) = self.known_stable {
            return Some(StableVersion::Decided(known));
        }
        // If the pods name no version, the copy's owner decides whether the copy is used.
        //
        // If this OverlayNode owns the copy but its status names no stable version, the ConfigMap was out of the spec
        // for a while. The copy may then have any age, and is ignored. An OverlayNode that was created again, as from a
        // backup, has a new UID and no status. The copy is then the only record of the stable version.
        let is_left_over =
            self.copy.is_some_and(|copy| copy.owner_uids.iter().any(|uid| uid.as_str() == self.node_uid));
        let of_backup = if is_left_over { None } else { self.version_of_copy() };
        Some(StableVersion::AskPods { fallback: of_backup.unwrap_or(request.content) })
    }

    /// The stable version that the copy's saved state names, or else the version of its files. The state comes first,
    /// because somebody may have edited the files.
    fn version_of_copy(&self) -> Option<ObjectName> {
        let copy = self.copy?;
        Some(copy.state.as_ref().map_or(copy.content, State::stable))
    }

    /// Whether the user has given the annotation `skip-rollout` a new value.
    fn is_skipped(&self, request: &Request) -> bool {
        // Prefer the state in memory. The copy's state counts only if it has the known stable version. Otherwise the
        // copy may be an old export, which lacks the later values, so that a used value would look new.
        let saved = self.copy.and_then(|copy| copy.state.as_ref());
        let current = saved.filter(|saved| Some(saved.stable()) == self.known_stable);
        match self.last_state.or(current) {
            Some(state) => state.is_skipped_by(request),
            // No state lists the old values, so only a change since the first recovery counts.
            None => request.skip.is_some() && self.first_request.is_some_and(|first| first.skip != request.skip),
        }
    }
}
