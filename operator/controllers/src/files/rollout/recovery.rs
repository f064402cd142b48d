//! Creates or restores the stable copy.
//!
//! The copy may have been deleted, edited, or overwritten with an old export, and the OverlayNode may have been created
//! again without its status. For example, version B is rolled back to A, and then somebody deletes the copy. The user's
//! ConfigMap still has B, so simply copying it again would bring B to all pods.
//!
//! So recovery first decides which version is stable, by the table in `stable_version.rs`.
//!
//! Then recovery looks for the files. A version is named by the hash of its files, so it can be known although the
//! files are lost. A *substitute* then becomes stable: the version in an intact copy, or else the user's ConfigMap. A
//! copy is *intact* if its files are the stable version of its saved [`State`].

use overlay_client::ObjectName;
use overlay_files::rollout::{Request, State};

use super::context::RolloutContext;
use super::desired::{Desired, request};
use super::error::RolloutError;
use super::known_versions::{EarlierCopy, KnownVersions};
use super::owned::{NewFiles, OwnedConfigMap, StoredConfigMap};
use super::stable_files;
use super::stable_version::{StableVersion, VersionSources};

const LOST: &str = "the stable content was lost, so the ConfigMap's content has become stable without a rollout";

/// The knowledge about a rollout that survives the loss of its stable copy.
///
/// Call [`Self::ensure_copy`] after each read of the copy, and [`Self::remember`] after saving a later state there.
pub(super) struct Recovery {
    /// The stable, the new and the failed version, according to the last saved state, the status or the pods.
    known: KnownVersions,
    /// The last saved state, for a copy that must be restored.
    last_state: Option<State>,
    /// The request of the user's ConfigMap when recovery first needed it. If no state lists the old values of
    /// `skip-rollout`, a value counts as new if it differs from the one here.
    first_request: Option<Request>,
    /// The status message that the user's ConfigMap has become stable as a substitute. It stays until the next version.
    pub(super) warning: Option<&'static str>,
}

impl Recovery {
    /// `known` comes from the OverlayNode's status, and is empty if that has no rollout.
    pub(super) fn new(known: KnownVersions) -> Self {
        Self { known, last_state: None, first_request: None, warning: None }
    }

    /// Remembers a state that has been saved. Clears `warning` once another version is tried or has become stable.
    pub(super) fn remember(&mut self, state: &State) {
        if state.new_version().is_some() || self.known.stable != Some(state.stable()) {
            self.warning = None;
        }
        self.known = KnownVersions::of_state(state);
        self.last_state = Some(state.clone());
    }

    /// Returns the saved state. Before that, it creates the first copy, or restores one that is wrong.
    pub(super) async fn ensure_copy(
        &mut self,
        context: &RolloutContext<'_>,
        copy: &mut OwnedConfigMap,
        desired: Option<&Desired>,
    ) -> Result<State, RolloutError> {
        let stored = copy.stored.as_ref();
        if let Some(state) = self.trusted_state(stored, desired) {
            self.remember(&state);
            return Ok(state);
        }

        let stable = self.learn_stable_version(context, stored, desired).await.ok_or(RolloutError::Missing)?;
        let found = stable_files::find(context, stable, stored, desired).await?;
        let (state, files) = match found {
            Some(files) => (self.restored_state(stable, stored, desired), files),
            None => {
                let (substitute, files) = self.adopt_substitute(context, stable, stored, desired).await?;
                (State::new(substitute, &request(desired, substitute)), files)
            }
        };
        copy.save(context, Some(&state), files).await?;

        // Set this first, or `remember` would take a substitute for a later version, and clear the warning about it.
        self.known.stable = Some(state.stable());
        self.remember(&state);
        Ok(state)
    }

    /// The copy's state, if the copy is intact and has an expected version. This is the usual case.
    ///
    /// Being intact is not enough, because an old export of the copy is intact too. A copy with the latest version is
    /// accepted as well: it has what the user asks for.
    fn trusted_state(&self, stored: Option<&StoredConfigMap>, desired: Option<&Desired>) -> Option<State> {
        let state = stored?.intact_state()?;
        let latest = desired.map(|desired| desired.request.content);
        // The version that was being tried may have become stable after the status was last written.
        let expected = [latest, self.known.stable, self.known.new_version];
        expected.contains(&Some(state.stable())).then(|| state.clone())
    }

    /// Finds out which version should be stable. If that takes the pods' reports, waits for them and updates `known`.
    /// None if the user's ConfigMap and the copy are missing, and no version is known.
    async fn learn_stable_version(
        &mut self,
        context: &RolloutContext<'_>,
        stored: Option<&StoredConfigMap>,
        desired: Option<&Desired>,
    ) -> Option<ObjectName> {
        let request = desired.map(|desired| &desired.request);
        if self.first_request.is_none() {
            self.first_request = request.cloned();
        }
        let sources = VersionSources {
            request,
            first_request: self.first_request.as_ref(),
            has_rollout: context.config_map.rollout.is_some(),
            known_stable: self.known.stable,
            last_state: self.last_state.as_ref(),
            copy: stored,
            node_uid: &context.plan.uid,
        };
        match sources.stable_version()? {
            StableVersion::Decided(stable) => Some(stable),
            StableVersion::AskPods { fallback } => {
                // Without a copy, `fallback` is the user's ConfigMap, and an outage of the mesh must not make that
                // stable untried.
                let copy = if stored.is_some() { EarlierCopy::Existed } else { EarlierCopy::Unknown };
                self.known = KnownVersions::of_pods(context, copy).await.unwrap_or_default();
                Some(self.known.stable.unwrap_or(fallback))
            }
        }
    }

    /// Returns an earlier state that has this stable version, or else a new state. The state of another version may
    /// lack the present value of `skip-rollout`, and would then mistake it for a new one.
    fn restored_state(&self, stable: ObjectName, stored: Option<&StoredConfigMap>, desired: Option<&Desired>) -> State {
        let saved = stored.and_then(|stored| stored.state.as_ref());
        let earlier = saved.into_iter().chain(&self.last_state).find(|state| state.stable() == stable);
        earlier.cloned().unwrap_or_else(|| State::new(stable, &request(desired, stable)))
    }

    /// Chooses a replacement for a stable version whose files are lost. Sets `warning` if that is the user's ConfigMap.
    async fn adopt_substitute(
        &mut self,
        context: &RolloutContext<'_>,
        lost: ObjectName,
        stored: Option<&StoredConfigMap>,
        desired: Option<&Desired>,
    ) -> Result<(ObjectName, NewFiles<'static>), RolloutError> {
        // An earlier stable version is safer than an untried version.
        if let Some(earlier) = stored.and_then(StoredConfigMap::intact_state) {
            return Ok((earlier.stable(), NewFiles::Unchanged));
        }
        let latest = desired.ok_or(RolloutError::Missing)?.request.content;
        // Only the user's ConfigMap is left, and it must not be a version that has failed.
        self.learn_failed_version(context).await;
        if self.known.failed == Some(latest) {
            return Err(RolloutError::OnlyFailedVersion(lost));
        }
        self.warning = Some(LOST);
        Ok((latest, NewFiles::OfUser(latest)))
    }

    /// Sets `known.failed`, the version that was rolled back, from the pods' reports. That is not needed if a saved
    /// state is remembered, or if a failed version is already known.
    ///
    /// A status without a failed version proves nothing. With `newTemplates: Latest`, it says `Waiting` instead of
    /// `RolledBack` while the rollout may still go on, for example once pods with a new image replace the failed ones.
    async fn learn_failed_version(&mut self, context: &RolloutContext<'_>) {
        if self.last_state.is_none() && self.known.failed.is_none() {
            // A stable version was lost, so a copy has existed.
            let reported = KnownVersions::of_pods(context, EarlierCopy::Existed).await;
            self.known.failed = reported.and_then(|reported| reported.failed);
        }
    }
}
