//! Reads the state of a rollout from the *stable copy*, the ConfigMap in which the operator keeps the stable version.
//!
//! The state is an annotation of the copy, so that one conditional write changes both.

use kube::core::ObjectMeta;
use overlay_files::rollout::{LaterFormat, State};

/// The annotation with the [`State`].
pub(crate) const STATE: &str = "overlay.rustyonions.io/rollout";

/// Decodes the state in the metadata of a stable copy. None if the annotation is missing or damaged.
pub(crate) fn state_of(metadata: &ObjectMeta) -> Result<Option<State>, LaterFormat> {
    let annotation = metadata.annotations.as_ref().and_then(|annotations| annotations.get(STATE));
    let Some(text) = annotation else { return Ok(None) };
    State::decode(text)
}
