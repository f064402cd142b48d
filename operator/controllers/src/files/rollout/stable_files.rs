//! Finds the files of the stable version, when the stable copy is missing or was edited.
//!
//! A version is named by the hash of its files. So every source with the right hash has the same files.

use futures::TryStreamExt;
use hyper::body::Bytes;
use overlay_client::{ObjectName, ValueError};
use overlay_files::{FOLDER_TYPE, content_name, folder_files};

use super::context::RolloutContext;
use super::desired::Desired;
use super::owned::{NewFiles, StoredConfigMap};

/// Looks for the version `stable` in the copy (`stored`), the user's ConfigMap (`desired`) and the mesh, in that order.
/// Either ConfigMap may be missing.
///
/// None means that the files are lost, and the caller then makes another version the stable one. After an error, the
/// files may still exist.
pub(super) async fn find<'a>(
    context: &RolloutContext<'a>,
    stable: ObjectName,
    stored: Option<&StoredConfigMap>,
    desired: Option<&Desired>,
) -> Result<Option<NewFiles<'a>>, ValueError> {
    if stored.is_some_and(|stored| stored.content == stable) {
        return Ok(Some(NewFiles::Unchanged));
    }
    if desired.is_some_and(|desired| desired.request.content == stable) {
        return Ok(Some(NewFiles::OfUser(stable)));
    }
    download_stable(context, stable).await
}

/// Downloads the files of the stable version from the mesh. None if the mesh does not have this version.
///
/// The ConfigMap's key has the stable version even during a rollout, so only that key is read.
async fn download_stable<'a>(
    context: &RolloutContext<'a>,
    stable: ObjectName,
) -> Result<Option<NewFiles<'a>>, ValueError> {
    // `topic` is None only for a prefix such as `flags/*`, and a ConfigMap with a rollout is written to a single key.
    let Some(key) = context.key().topic() else { return Ok(None) };
    let (value, daemon_state) = match context.values.get(&key).await {
        // The mesh has answered, but cannot tell whether the key has a value. So it has no files to offer.
        Err(ValueError::Unknown(_)) => return Ok(None),
        read => read?,
    };
    let stable_value = value.filter(|value| value.content_type() == Some(FOLDER_TYPE) && content_name(value) == stable);
    let Some(value) = stable_value else {
        // A daemon that is not current may yet receive the version, so the caller must retry. Only the answer of a
        // current daemon shows that the files are lost.
        return match daemon_state.doubt() {
            Some(doubt) => Err(ValueError::Unavailable(doubt.to_string())),
            None => Ok(None),
        };
    };
    // A download shares the memory quota of uploads, since it too holds a whole ConfigMap while daemons answer.
    // The reservation stays with the files, and is released when they are dropped.
    let reservation = context.config_maps.reserve_upload().await;
    let pieces: Vec<Bytes> = context.values.content(&value).await?.try_collect().await?;
    // An archive that cannot be unpacked counts as lost.
    Ok(folder_files(&pieces.concat()).ok().map(|files| NewFiles::OfMesh { files, _reservation: reservation }))
}
