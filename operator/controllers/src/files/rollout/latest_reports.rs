//! Decides whether the pods' reports are about the version that the user has asked for. Performs no I/O.
//!
//! Reports lag behind the user's ConfigMap. For example, just after the user has corrected a bad version, the canaries
//! still report a refusal, which must not roll back the correction. So reports count only once the operator has written
//! the latest version to the mesh, and has read it back.
//!
//! An error is a reason for the rollout to wait.

use overlay_client::TopicFilter;
use overlay_files::status::FollowerStatus;

use crate::files::observed::Observed;
use crate::files::plan::Plan;

/// Why there are no reports about the latest version.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoReports {
    /// The latest version is not written to the mesh yet, or is not read back yet.
    #[error("the mesh does not have the new content yet")]
    NotWritten,
    /// The write has failed, or the mesh may not be current.
    #[error("{0}")]
    MeshTrouble(String),
}

/// Returns the reports about this `resource_version` of the user's ConfigMap.
///
/// `resource_version` is None if the ConfigMap is missing, and then matches no write. `key` is the ConfigMap's own key.
pub(super) fn reports_about_latest<'a>(
    plan: &Plan,
    key: &TopicFilter,
    resource_version: Option<&str>,
    observed: &'a Observed,
) -> Result<&'a [FollowerStatus], NoReports> {
    // The operator reads back only keys that an application follows. For other keys, it would wait forever.
    if !plan.followed_keys().contains(key) {
        return Ok(&[]);
    }
    let new_version_key = TopicFilter::from(&plan.new_version_key(key).ok_or(NoReports::NotWritten)?);
    let source = observed.sources.get(&new_version_key).ok_or(NoReports::NotWritten)?;
    let read_back = observed.keys.get(&new_version_key).ok_or(NoReports::NotWritten)?;
    if let Some(trouble) = source.failure.as_ref().or(read_back.doubt.as_ref()) {
        return Err(NoReports::MeshTrouble(trouble.clone()));
    }

    // The write must come from this `resource_version`, and the mesh must show that write and not an earlier one. Equal
    // hashes are not enough, since an earlier write may have had the same files.
    let written = source.written.as_ref().ok_or(NoReports::NotWritten)?;
    let is_latest = resource_version == Some(written.stamp.as_str());
    let is_read_back = !written.is_ahead_of(&new_version_key, read_back)
        && written.contents.get(new_version_key.as_str()) == read_back.content.as_ref();
    if is_latest && is_read_back { Ok(&read_back.followers) } else { Err(NoReports::NotWritten) }
}
