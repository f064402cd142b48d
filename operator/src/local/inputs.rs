//! The manifests of a run, and whether somebody has edited them.

use std::path::PathBuf;

use overlay_service::stderr::print_line;

use crate::api::{CertificateSource, OverlayNode};
use crate::build::{self, names};
use crate::manifest::{self, ManifestError, Stamp};

/// What runs without a file.
const DEFAULT_MESH: &str = r#"
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {name: mesh}
spec:
  replicas: 3
  readiness: {minPeers: 1}
  sidecar: {publish: ["*"], subscribe: ["*"], objects: [get, put], values: {read: ["*"], write: ["*"]}}
"#;

/// The manifests cannot run.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub(super) struct Invalid(Vec<ManifestError>);

pub(super) struct Inputs {
    paths: Vec<PathBuf>,
    /// The files as they were loaded last, and as they were seen last. None if they can't be read again.
    stamps: Option<(Stamp, Stamp)>,
}

impl Inputs {
    pub(super) fn new(paths: Vec<PathBuf>) -> Self {
        let stamp = manifest::stamp(&paths).filter(|_| !paths.is_empty());
        Self { paths, stamps: stamp.map(|stamp| (stamp, stamp)) }
    }

    /// Whether the files have changed, and are the same as at the last call. A file that is half written may be valid.
    pub(super) fn poll_edit(&mut self) -> bool {
        let Some((loaded, seen)) = &mut self.stamps else { return false };
        let Some(stamp) = manifest::stamp(&self.paths) else { return false };
        std::mem::replace(seen, stamp) == stamp && std::mem::replace(loaded, stamp) != stamp
    }

    /// Loads the manifests, and rejects what only a cluster can run. Prints warnings to standard error.
    pub(super) fn load(&self) -> Result<Vec<OverlayNode>, Invalid> {
        let manifests = match self.paths.as_slice() {
            [] => manifest::parse(DEFAULT_MESH, "the default mesh"),
            paths => manifest::load(paths),
        };
        let nodes: Vec<_> = manifests.map_err(Invalid)?.into_iter().map(|manifest| manifest.node).collect();
        for node in &nodes {
            build::warnings(node).iter().for_each(|text| print_line(format_args!("warning: {}: {text}", label(node))));
        }
        let errors: Vec<_> = nodes.iter().filter_map(needs_cluster).collect();
        if errors.is_empty() { Ok(nodes) } else { Err(Invalid(errors)) }
    }
}

pub(super) fn label(node: &OverlayNode) -> String {
    format!("OverlayNode {}/{}", names::namespace(node), names::name(node))
}

fn needs_cluster(node: &OverlayNode) -> Option<ManifestError> {
    (node.spec.tls.source == CertificateSource::PodCertificate).then(|| ManifestError {
        source: label(node),
        document: 0,
        line: None,
        field: "spec.tls.source".to_owned(),
        message: "PodCertificate works only in a cluster: use Auto or SelfManaged".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_edit_counts_once_the_file_rests_and_may_be_invalid() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("mesh.yaml");
        fs::write(&file, DEFAULT_MESH).unwrap();
        let mut inputs = Inputs::new(vec![folder.path().to_owned()]);
        assert!(inputs.load().is_ok() && !inputs.poll_edit());
        fs::write(&file, DEFAULT_MESH.replace("replicas: 3", "tls: {source: PodCertificate}")).unwrap();
        assert_eq!([(); 3].map(|()| inputs.poll_edit()), [false, true, false]);
        let error = inputs.load().unwrap_err().to_string();
        assert!(error.starts_with("OverlayNode default/mesh: spec.tls.source: PodCertificate"), "{error}");
        assert!(Inputs::new(vec![file, "-".into()]).stamps.is_none());
    }
}
