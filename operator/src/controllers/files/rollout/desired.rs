//! Reads the user's ConfigMap. Its files are not kept, since a rollout can take hours and a mesh can have many.

use std::collections::BTreeMap;

use hyper::body::Bytes;
use kube::ResourceExt;
use overlay_client::ObjectName;
use overlay_files::rollout::Request;

use super::context::RolloutContext;
use super::error::RolloutError;
use crate::api::{RETRY_ROLLOUT, SKIP_ROLLOUT, requested};
use crate::k8s::config_map;

pub(crate) type Files = BTreeMap<String, Bytes>;

/// One version of the user's ConfigMap.
pub(crate) struct Desired {
    pub(crate) request: Request,
    pub(crate) resource_version: String,
    pub(crate) uid: String,
}

impl Desired {
    /// None if the ConfigMap does not exist.
    pub(crate) async fn read(context: &RolloutContext<'_>) -> Result<Option<Self>, RolloutError> {
        let _permit = context.config_maps.permit().await;
        Ok(read_whole(context).await?.map(|(desired, _)| desired))
    }
}

/// What the user asks for. A ConfigMap that is deleted asks for the version `if_missing`.
pub(crate) fn request(desired: Option<&Desired>, if_missing: ObjectName) -> Request {
    desired.map_or(Request { content: if_missing, skip: None, retry: None }, |desired| desired.request.clone())
}

/// The files of the ConfigMap, if it still has this version. The caller holds a permit.
pub(crate) async fn read_files(context: &RolloutContext<'_>, content: ObjectName) -> Result<Files, RolloutError> {
    match read_whole(context).await? {
        Some((desired, files)) if desired.request.content == content => Ok(files),
        _ => Err(RolloutError::Edited),
    }
}

async fn read_whole(context: &RolloutContext<'_>) -> Result<Option<(Desired, Files)>, RolloutError> {
    let found = context.config_maps.api().get_opt(&context.config_map.name).await;
    let Some(found) = found.map_err(|error| RolloutError::Unreadable(error.into()))? else { return Ok(None) };
    let annotation = |name: &str| requested(found.annotations(), name).map(|value| ObjectName::of(value.as_bytes()));
    let skip = annotation(SKIP_ROLLOUT);
    let retry = annotation(RETRY_ROLLOUT);
    let resource_version = found.resource_version().unwrap_or_default();
    let uid = found.uid().unwrap_or_default();
    let files = config_map::files(found);
    let request = Request { content: config_map::content(&files)?, skip, retry };
    Ok(Some((Desired { request, resource_version, uid }, files)))
}
