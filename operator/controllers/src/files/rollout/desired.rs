//! Reads the user's ConfigMap, which says which version the pods should get.
//!
//! A rollout can take hours, and a mesh can have many. So [`Desired`] keeps only the hash of the files. When a version
//! becomes stable, [`read_files`] reads the ConfigMap again, and checks that the hash is still the same.
//!
//! The ConfigMap's *request* is that hash (`content`), with the hashes of two annotations. A new value of
//! `skip-rollout` makes the version stable at once, and a new value of `retry-rollout` tries a failed version again.
//! The rollout's saved state has the hashes of earlier values, and so can tell which value is new.

use std::collections::BTreeMap;

use hyper::body::Bytes;
use kube::ResourceExt;
use overlay_api::k8s::config_map;
use overlay_api::resource::{RETRY_ROLLOUT, SKIP_ROLLOUT, requested};
use overlay_client::ObjectName;
use overlay_files::rollout::Request;

use super::context::RolloutContext;
use super::error::RolloutError;

/// The data of a ConfigMap, by file name.
pub(super) type Files = BTreeMap<String, Bytes>;

/// One version of the user's ConfigMap.
pub(super) struct Desired {
    /// The hashes of the files, and of the annotations `skip-rollout` and `retry-rollout`.
    pub(super) request: Request,
    /// Tells the status and the watch which edit of the ConfigMap a decision is about.
    pub(super) resource_version: String,
    /// For the owner reference from the stable copy to the user's ConfigMap.
    pub(super) uid: String,
}

impl Desired {
    /// None if the ConfigMap does not exist.
    pub(super) async fn read(context: &RolloutContext<'_>) -> Result<Option<Self>, RolloutError> {
        let _permit = context.config_maps.permit().await;
        Ok(read_whole(context).await?.map(|(desired, _)| desired))
    }
}

/// Returns the request of the user's ConfigMap. If that is missing, returns a request for the version `if_missing`.
pub(super) fn request(desired: Option<&Desired>, if_missing: ObjectName) -> Request {
    desired.map_or(Request { content: if_missing, skip: None, retry: None }, |desired| desired.request.clone())
}

/// Reads the files of the ConfigMap, and fails unless their hash is `content`. The caller holds a permit until it has
/// written the files to the stable copy.
///
/// The error `Edited` means that the ConfigMap was changed or deleted since `Desired::read`.
pub(super) async fn read_files(context: &RolloutContext<'_>, content: ObjectName) -> Result<Files, RolloutError> {
    match read_whole(context).await? {
        Some((desired, files)) if desired.request.content == content => Ok(files),
        _ => Err(RolloutError::Edited),
    }
}

/// Reads the ConfigMap with its files from the API server. None if it does not exist. The caller holds a permit.
async fn read_whole(context: &RolloutContext<'_>) -> Result<Option<(Desired, Files)>, RolloutError> {
    let found = context.config_maps.get(&context.config_map.name).await;
    let Some(found) = found.map_err(|error| RolloutError::Unreadable(error.into()))? else { return Ok(None) };
    // `requested` ignores a value that says no, such as `skip-rollout: "false"`, which a Helm chart may render.
    let annotation = |name: &str| requested(found.annotations(), name).map(|value| ObjectName::of(value.as_bytes()));
    let skip = annotation(SKIP_ROLLOUT);
    let retry = annotation(RETRY_ROLLOUT);
    let resource_version = found.resource_version().unwrap_or_default();
    let uid = found.uid().unwrap_or_default();
    let files = config_map::files(found);
    let request = Request { content: config_map::content(&files)?, skip, retry };
    Ok(Some((Desired { request, resource_version, uid }, files)))
}
