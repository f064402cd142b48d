//! Reads the state of a rollout from the stable copy.
//!
//! The state is an annotation of the copy, so that one conditional write changes both the state and the copy's files.
//! `rollout/` saves the state. `sync/` reads the state too, because it writes the copy to the mesh, and tells the pods
//! which version to use.

use kube::core::ObjectMeta;
use overlay_files::rollout::{LaterFormat, State};

/// The annotation with the [`State`], as JSON.
pub(crate) const STATE: &str = "overlay.rustyonions.io/rollout";

/// Decodes the state in the metadata of a stable copy. None if the annotation is missing or damaged.
///
/// # Errors
/// A later release of the operator has written the state, in a format that this release does not know. This is kept
/// apart from damage: `rollout/` restores a damaged state, but fails with this error instead of overwriting the state.
pub(crate) fn state_of(metadata: &ObjectMeta) -> Result<Option<State>, LaterFormat> {
    let annotation = metadata.annotations.as_ref().and_then(|annotations| annotations.get(STATE));
    let Some(text) = annotation else { return Ok(None) };
    State::decode(text)
}
