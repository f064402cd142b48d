//! The errors that end `overlay-operator inject`.

use std::io;

use overlay_api::build::labels;

use super::lookup::LookupError;

/// Why the manifests cannot be printed. A `title` has the file, line, kind and name of a manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum InjectError {
    /// The input cannot be loaded. The text has one line for each error.
    #[error("{0}")]
    Manifests(String),
    /// The result cannot be written as YAML.
    #[error("cannot write the manifests: {0}")]
    Yaml(#[source] serde_saphyr::ser::Error),
    /// The cluster cannot be asked, or has no sidecar for a label.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// A pod's label has no valid name of an OverlayNode or namespace.
    #[error(
        "{title}: the label {} is {label:?}: write NAME or NAME.NAMESPACE of an OverlayNode, or remove it",
        labels::SIDECAR
    )]
    Label { title: String, label: String },
    /// Replaces the `Lookup` error for a missing OverlayNode if the input itself defines that OverlayNode.
    #[error(
        "OverlayNode {mesh} is in these manifests, but does not exist in namespace {namespace} yet: apply it first"
    )]
    NotApplied { namespace: String, mesh: String },
    /// The pod would have no credentials. An unlisted ServiceAccount can only use the mesh's shared credentials, which
    /// exist only in the mesh's namespace, and not for every mesh.
    #[error("OverlayNode {mesh} does not list ServiceAccount {application}: add it to spec.sidecar.applications")]
    NotListed { mesh: String, application: String },
    /// The application's `files` cannot be added to this pod. Either a mount conflicts, or the pod has `hostPID`, so
    /// that the reload signal could reach any process of the node.
    #[error("{title}: {conflict}")]
    Files { title: String, conflict: String },
    #[error("cannot write a manifest: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
}
