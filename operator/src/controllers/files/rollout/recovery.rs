//! Creates or restores the *stable copy*, the operator's ConfigMap with the stable version.
//!
//! The copy may have been deleted, edited, or overwritten with an old export, and the OverlayNode may have been created
//! again without its status. For example, version B is rolled back to A, and then somebody deletes the copy. The user's
//! ConfigMap still has B, so simply copying it again would bring B to all pods.
//!
//! So recovery first decides which version is stable, and then looks for its files. The first of these sources that
//! knows the version decides:
//!
//! 1. the memory of this process, or the status;
//! 2. the running pods, which report the stable version that the operator has last announced;
//! 3. the copy, unless it is left over from an earlier time in this OverlayNode's spec;
//! 4. the user's ConfigMap.
//!
//! The copy also has the saved [`State`] of the rollout. It is *intact* if its files are that state's stable version.
//! An intact copy that agrees with the user's ConfigMap is right in any case.
//!
//! A version is named by the hash of its files, so it can be known although the files are lost. A *substitute* then
//! becomes stable: the version of an intact copy, or else the user's ConfigMap, unless that is known to have failed.
//!
//! `desired` is the user's ConfigMap, or None if that is missing. Its *request* has the *latest* version, and the hash
//! of the annotation `skip-rollout`. A new value of that annotation overrides all sources, and makes the latest version
//! stable at once. A value is new if the state, which lists the recent values, lacks it.

use futures::TryStreamExt;
use hyper::body::Bytes;
use overlay_client::{ObjectName, ValueError};
use overlay_files::rollout::{Request, State};
use overlay_files::{FOLDER_TYPE, content_name, folder_files};

use super::context::RolloutContext;
use super::desired::{Desired, request};
use super::error::RolloutError;
use super::known_versions::{EarlierCopy, KnownVersions};
use super::owned::{NewFiles, OwnedConfigMap, StoredConfigMap};

const LOST: &str = "the stable content was lost, so the ConfigMap's content has become stable without a rollout";

/// The knowledge about a rollout that survives the loss of its stable copy.
pub(super) struct Recovery {
    /// The stable, the new and the failed version, according to the last saved state, the status or the pods.
    known: KnownVersions,
    /// The last saved state, for a copy that must be restored.
    last_state: Option<State>,
    /// The user's request at the first recovery. Without any state, this shows whether `skip-rollout` has changed
    /// since.
    first_request: Option<Request>,
    /// Set when the stable version was lost, until the next version.
    pub(super) warning: Option<&'static str>,
}

impl Recovery {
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
        let latest = desired.map(|desired| desired.request.content);

        // Usually the copy is intact, and has an expected version. That includes the known new version, which may have
        // become stable after the status was last written.
        if let Some(state) = stored.and_then(StoredConfigMap::intact_state)
            && [latest, self.known.stable, self.known.new_version].contains(&Some(state.stable()))
        {
            return Ok(state.clone());
        }

        // Find the stable version. Its files come from the first source that has them: the copy, the user's ConfigMap,
        // or the key in the mesh.
        let expected = self.find_stable(context, stored, desired).await.ok_or(RolloutError::Missing)?;
        let (stable, files) = if stored.is_some_and(|stored| stored.content == expected) {
            (expected, NewFiles::Unchanged)
        } else if latest == Some(expected) {
            (expected, NewFiles::OfUser(expected))
        } else if let Some(files) = download_stable(context, expected).await? {
            (expected, files)
        } else {
            self.substitute(context, expected, stored, desired).await?
        };

        // Reuse a state only if it belongs to this version. Any other state would mistake an old value of
        // `skip-rollout` for a new request. `State::new` records the present value as old.
        let saved = stored.and_then(|stored| stored.state.as_ref());
        let mut states = saved.into_iter().chain(&self.last_state);
        let kept = if stable == expected { states.find(|state| state.stable() == stable).cloned() } else { None };
        let state = kept.unwrap_or_else(|| State::new(stable, &request(desired, stable)));
        copy.save(context, Some(&state), files).await?;
        // The caller passes this state to `remember`, which clears `warning` if the stable version is not the known
        // one. The warning about a substitute must survive that call.
        self.known.stable = Some(stable);
        Ok(state)
    }

    /// Returns the version that should be stable. None if no source knows it and the user's ConfigMap is missing.
    ///
    /// If `self.known` lacks that version, this may wait for the pods' reports, and stores their answer there.
    async fn find_stable(
        &mut self,
        context: &RolloutContext<'_>,
        stored: Option<&StoredConfigMap>,
        desired: Option<&Desired>,
    ) -> Option<ObjectName> {
        let saved = stored.and_then(|stored| stored.state.as_ref());
        let of_copy = saved.map(State::stable).or(stored.map(|stored| stored.content));
        let Some(Desired { request, .. }) = desired else { return self.known.stable.or(of_copy) };
        // With `rollout` turned off or skipped, the user wants all pods to get the ConfigMap as it is.
        if context.config_map.rollout.is_none() || self.is_skipped(saved, request) {
            return Some(request.content);
        }
        if self.known.stable.is_none() {
            let copy = if stored.is_some() { EarlierCopy::Existed } else { EarlierCopy::Unknown };
            self.known = KnownVersions::of_pods(context, copy).await.unwrap_or_default();
        }
        // If this OverlayNode owns the copy but its status names no stable version, the ConfigMap was out of the spec
        // for a while, and the copy may have any age. The copy of another OverlayNode, as from a backup, is trusted.
        let is_left_over = stored.is_some_and(|stored| stored.owner_uids.contains(&context.plan.uid));
        let of_backup = if is_left_over { None } else { of_copy };
        Some(self.known.stable.or(of_backup).unwrap_or(request.content))
    }

    /// Whether the user has given the annotation `skip-rollout` a new value. The first call sets `first_request`.
    fn is_skipped(&mut self, saved: Option<&State>, request: &Request) -> bool {
        let first = self.first_request.get_or_insert_with(|| request.clone());
        // The state in an old export lacks the later values of `skip-rollout`, so it is ignored.
        let current = saved.filter(|saved| Some(saved.stable()) == self.known.stable);
        match self.last_state.as_ref().or(current) {
            Some(state) => state.is_skipped_by(request),
            None => request.skip.is_some() && request.skip != first.skip,
        }
    }

    /// Chooses a replacement for a stable version whose files are lost. Sets `warning` if that is the user's ConfigMap.
    async fn substitute(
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
        // Only the user's ConfigMap is left, and it must not be a version that has failed. Ask the pods, because the
        // status does not show a failure while a rolling update may still replace the pods that have failed.
        if self.last_state.is_none() && self.known.failed.is_none() {
            let reported = KnownVersions::of_pods(context, EarlierCopy::Existed).await;
            self.known.failed = reported.and_then(|reported| reported.failed);
        }
        if self.known.failed == Some(latest) {
            return Err(RolloutError::OnlyFailedVersion(lost));
        }
        self.warning = Some(LOST);
        Ok((latest, NewFiles::OfUser(latest)))
    }
}

/// Downloads the files of the stable version from the mesh. None if the mesh does not have this version.
async fn download_stable<'a>(
    context: &RolloutContext<'a>,
    stable: ObjectName,
) -> Result<Option<NewFiles<'a>>, ValueError> {
    let Some(key) = context.key().topic() else { return Ok(None) };
    let (value, daemon_state) = match context.values.get(&key).await {
        // The mesh has answered, but cannot tell whether the key has a value. So it has no files to offer.
        Err(ValueError::Unknown(_)) => return Ok(None),
        read => read?,
    };
    let stable_value = value.filter(|value| value.content_type() == Some(FOLDER_TYPE) && content_name(value) == stable);
    let Some(value) = stable_value else {
        // A daemon that is not current may yet receive the version, so the caller must retry.
        return match daemon_state.doubt() {
            Some(doubt) => Err(ValueError::Unavailable(doubt.to_string())),
            None => Ok(None),
        };
    };
    // A download shares the memory quota of uploads, since it too holds a whole ConfigMap while daemons answer.
    let reservation = context.config_maps.reserve_upload().await;
    let pieces: Vec<Bytes> = context.values.content(&value).await?.try_collect().await?;
    Ok(folder_files(&pieces.concat()).ok().map(|files| NewFiles::OfMesh { files, _reservation: reservation }))
}
