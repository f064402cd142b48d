//! Finds out which version is stable, and makes the stable copy have it.
//!
//! The copy may have been deleted, edited, or overwritten with an old export, and the OverlayNode may have been created again
//! without its status. None of that may bring a version that was rolled back to all pods. So the stable version is the first
//! of these that is known: what this director or the status remembers, what running pods report, what the copy says, and the
//! user's ConfigMap. A copy that agrees with the user's ConfigMap is right in any case.

use futures::TryStreamExt;
use hyper::body::Bytes;
use overlay_client::{ObjectName, ValueError};
use overlay_files::rollout::{Request, State};
use overlay_files::{FOLDER_TYPE, content_name, folder_files};

use super::context::RolloutContext;
use super::desired::{Desired, request};
use super::error::RolloutError;
use super::owned::{Found, NewFiles, OwnedConfigMap};
use super::known_versions::Verdicts;

const LOST: &str = "the stable content was lost, so the ConfigMap's content has become stable without a rollout";

/// What a director knows apart from the copy.
pub(crate) struct Recovery {
    known: Verdicts,
    /// It goes into a copy that is restored.
    last_state: Option<State>,
    /// What the ConfigMap asked for at first. Without any state, it tells a new value of `skip-rollout` from an old one.
    first_request: Option<Request>,
    pub(crate) warning: Option<&'static str>,
}

impl Recovery {
    pub(crate) fn new(known: Verdicts) -> Self {
        Self { known, last_state: None, first_request: None, warning: None }
    }

    /// Notes a state that is saved.
    pub(crate) fn remember(&mut self, state: &State) {
        if state.candidate().is_some() || self.known.stable != Some(state.stable()) {
            self.warning = None;
        }
        self.known = Verdicts::of_state(state);
        self.last_state = Some(state.clone());
    }

    /// Returns the saved state. Before that, it creates the first copy, or restores one that is wrong.
    pub(crate) async fn ensure_copy(
        &mut self,
        context: &RolloutContext<'_>,
        copy: &mut OwnedConfigMap,
        desired: Option<&Desired>,
    ) -> Result<State, RolloutError> {
        let found = copy.found.as_ref();
        let latest = desired.map(|desired| desired.request.content);
        if let Some(state) = found.and_then(Found::intact_state)
            && [latest, self.known.stable, self.known.candidate].contains(&Some(state.stable()))
        {
            return Ok(state.clone());
        }

        // The files come from the first place that has them: the copy, the user's ConfigMap, or the key.
        let expected = self.find_stable(context, found, desired).await.ok_or(RolloutError::Missing)?;
        let (stable, files) = if found.is_some_and(|found| found.content == expected) {
            (expected, NewFiles::Unchanged)
        } else if latest == Some(expected) {
            (expected, NewFiles::OfUser(expected))
        } else if let Some(files) = read_key(context, expected).await? {
            (expected, files)
        } else {
            self.substitute(context, expected, found, desired).await?
        };

        // The state of another version would take an old value of `skip-rollout` for a new one.
        let mut states = found.and_then(|found| found.state.as_ref()).into_iter().chain(&self.last_state);
        let kept = states.find(|state| stable == expected && state.stable() == expected).cloned();
        let state = kept.unwrap_or_else(|| State::new(stable, &request(desired, stable)));
        copy.save(context, Some(&state), files).await?;
        self.known.stable = Some(stable);
        Ok(state)
    }

    async fn find_stable(
        &mut self,
        context: &RolloutContext<'_>,
        found: Option<&Found>,
        desired: Option<&Desired>,
    ) -> Option<ObjectName> {
        let saved = found.and_then(|found| found.state.as_ref());
        let of_copy = saved.map(State::stable).or(found.map(|found| found.content));
        let Some(Desired { request, .. }) = desired else { return self.known.stable.or(of_copy) };
        if context.config_map.rollout.is_none() || self.is_skipped(saved, request) {
            return Some(request.content);
        }
        if self.known.stable.is_none() {
            self.known = Verdicts::of_pods(context, found.is_some()).await.unwrap_or_default();
        }
        // A copy of this OverlayNode that its status does not name is left from a time without the entry, and may have any age.
        let is_left_over = found.is_some_and(|found| found.owner_uids.contains(&context.plan.uid));
        let of_backup = if is_left_over { None } else { of_copy };
        Some(self.known.stable.or(of_backup).unwrap_or(request.content))
    }

    /// Whether `skip-rollout` has a new value. The state in an old export lacks the later values, so it can't tell.
    fn is_skipped(&mut self, saved: Option<&State>, request: &Request) -> bool {
        let first = self.first_request.get_or_insert_with(|| request.clone());
        let current = saved.filter(|saved| Some(saved.stable()) == self.known.stable);
        match self.last_state.as_ref().or(current) {
            Some(state) => state.is_skipped_by(request),
            None => request.skip.is_some() && request.skip != first.skip,
        }
    }

    /// Chooses the version that takes the place of a stable one that nobody has any more.
    async fn substitute(
        &mut self,
        context: &RolloutContext<'_>,
        lost: ObjectName,
        found: Option<&Found>,
        desired: Option<&Desired>,
    ) -> Result<(ObjectName, NewFiles<'static>), RolloutError> {
        // An earlier stable version is better than one that has not been tried.
        if let Some(earlier) = found.and_then(Found::intact_state) {
            return Ok((earlier.stable(), NewFiles::Unchanged));
        }
        let latest = desired.ok_or(RolloutError::Missing)?.request.content;
        // The status does not show a failure while a rolling update may still end it.
        if self.last_state.is_none() && self.known.failed.is_none() {
            self.known.failed = Verdicts::of_pods(context, true).await.and_then(|reported| reported.failed);
        }
        if self.known.failed == Some(latest) {
            return Err(RolloutError::OnlyFailedVersion(lost));
        }
        self.warning = Some(LOST);
        Ok((latest, NewFiles::OfUser(latest)))
    }
}

/// None if the mesh does not have this version either.
async fn read_key<'a>(context: &RolloutContext<'a>, stable: ObjectName) -> Result<Option<NewFiles<'a>>, ValueError> {
    let Some(key) = context.key().topic() else { return Ok(None) };
    let (value, state) = match context.values.get(&key).await {
        Err(ValueError::Unknown(_)) => return Ok(None),
        read => read?,
    };
    let Some(value) = value.filter(|it| it.content_type() == Some(FOLDER_TYPE) && content_name(it) == stable) else {
        return state.doubt().map_or(Ok(None), |doubt| Err(ValueError::Unavailable(doubt.to_string())));
    };
    let reservation = context.config_maps.reserve_upload().await;
    let pieces: Vec<Bytes> = context.values.content(&value).await?.try_collect().await?;
    Ok(folder_files(&pieces.concat()).ok().map(|files| NewFiles::OfKey { files, _reservation: reservation }))
}
