//! Reads the state of a rollout from the *stable copy*, the ConfigMap in which the operator keeps the stable version.
//!
//! The state is an annotation of the copy, so that one conditional write changes both.

use kube::core::ObjectMeta;
use overlay_files::rollout::State;

/// The annotation with the [`State`].
pub(crate) const STATE: &str = "overlay.rustyonions.io/rollout";

/// The state in the metadata of a copy. None if it is missing or damaged.
pub(crate) fn state_of(metadata: &ObjectMeta) -> Result<Option<State>, String> {
    let annotation = metadata.annotations.as_ref().and_then(|annotations| annotations.get(STATE));
    annotation.map_or(Ok(None), |text| State::decode(text))
}
