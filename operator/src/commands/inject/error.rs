//! The errors that end `inject`.

use std::io;

use super::lookup::LookupError;
use crate::build::labels;

/// Why the manifests cannot be printed. A `title` has the file, line, kind and name of a manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum InjectError {
    #[error("{0}")]
    Manifests(String),
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(
        "{title}: the label {} is {label:?}: write NAME or NAME.NAMESPACE of an OverlayNode, or remove it",
        labels::SIDECAR
    )]
    Label { title: String, label: String },
    #[error(
        "OverlayNode {mesh} is in these manifests, but does not exist in namespace {namespace} yet: apply it first"
    )]
    NotApplied { namespace: String, mesh: String },
    #[error("OverlayNode {mesh} does not list ServiceAccount {application}: add it to spec.sidecar.applications")]
    NotListed { mesh: String, application: String },
    #[error("{title}: {conflict}")]
    Files { title: String, conflict: String },
    #[error("cannot write a manifest: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
}
