//! Whether the status of an OverlayNode is about its latest spec.
//!
//! The API server raises `metadata.generation` with each edit of the spec. The operator has *observed* a generation once
//! it has written a status for it, and *applied* it once it has also written the mesh's objects. For example, an edit of
//! a paused mesh is observed, but not applied.

use super::spec::OverlayNode;

impl OverlayNode {
    /// Whether an operator has seen the latest spec, even if it could not apply it.
    pub fn is_spec_observed(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.observed_generation == self.metadata.generation)
    }

    /// Whether the latest spec is applied.
    pub fn is_spec_applied(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.applied_generation == self.metadata.generation)
    }

    /// Whether the OverlayNode is being deleted, so that no spec will be applied any more.
    pub fn is_being_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }
}
