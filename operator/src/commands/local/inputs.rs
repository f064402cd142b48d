//! The manifests of a run, and whether somebody has edited them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use overlay_api::build::{self, names};
use overlay_api::manifest::{self, Loaded, ManifestError, Stamp};
use overlay_api::resource::{CertificateSource, NewTemplates, OverlayNode};
use overlay_process::stderr::print_line;

use super::config_maps::{self, Entries};
use super::differences;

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

/// What the manifests of a run say.
#[derive(Debug, Default)]
pub(super) struct Manifests {
    pub(super) nodes: Vec<OverlayNode>,
    /// Those that an OverlayNode names, by namespace and name.
    config_maps: BTreeMap<(String, String), Entries>,
}

impl Manifests {
    /// The entries of the ConfigMap `name` beside `node`.
    pub(super) fn config_map(&self, node: &OverlayNode, name: &str) -> Option<&Entries> {
        self.config_maps.get(&(names::namespace(node).to_owned(), name.to_owned()))
    }
}

/// `local mesh.yaml pytest` takes the command for a manifest. A missing file without an extension is probably that.
fn with_command_hint(mut errors: Vec<ManifestError>, paths: &[PathBuf]) -> Vec<ManifestError> {
    let command = paths.iter().find(|path| path.as_os_str() != "-" && path.extension().is_none() && !path.exists());
    if let Some(command) = command
        && let Some(error) = errors.iter_mut().find(|error| error.source == command.to_string_lossy())
    {
        error.message += &format!(". If it is a command, write '-- {}'", command.display());
    }
    errors
}

pub(super) struct Inputs {
    paths: Vec<PathBuf>,
    /// The files as they were loaded last, and as they were seen last. None if they can't be read again.
    stamps: Option<(Stamp, Stamp)>,
}

impl Inputs {
    pub(super) fn new(paths: Vec<PathBuf>) -> Self {
        let stamp = if paths.is_empty() { None } else { manifest::stamp(&paths) };
        Self { paths, stamps: stamp.map(|stamp| (stamp, stamp)) }
    }

    /// Whether the files have changed, and are the same as at the last call. A file that is half written may be valid.
    pub(super) fn poll_edit(&mut self) -> bool {
        let Some((loaded, seen)) = &mut self.stamps else { return false };
        let Some(stamp) = manifest::stamp(&self.paths) else { return false };
        std::mem::replace(seen, stamp) == stamp && std::mem::replace(loaded, stamp) != stamp
    }

    /// Loads the manifests, and rejects what only a cluster can run. Prints warnings to standard error.
    pub(super) fn load(&self) -> Result<Manifests, Invalid> {
        let loaded = match self.paths.as_slice() {
            [] => manifest::parse(DEFAULT_MESH, "the default mesh")
                .map(|manifests| Loaded { manifests, ..Loaded::default() }),
            paths => manifest::load(paths).map_err(|errors| with_command_hint(errors, paths)),
        };
        let loaded = loaded.map_err(Invalid)?;
        let nodes: Vec<_> = loaded.manifests.into_iter().map(|manifest| manifest.node).collect();
        let mut errors: Vec<_> = nodes.iter().filter_map(needs_cluster).collect();
        let mut config_maps = BTreeMap::new();
        for node in &nodes {
            let namespace = names::namespace(node);
            let undecided = rollouts_without_new_templates(node);
            if !undecided.is_empty() {
                // The warnings would only repeat these errors.
                errors.extend(undecided);
                continue;
            }
            let mut warnings: Vec<String> = build::warnings(node).iter().map(ToString::to_string).collect();
            for name in build::config_maps(node).iter().map(|source| &source.name) {
                match config_maps::find(&loaded.config_maps, namespace, name) {
                    Ok(Some(entries)) => drop(config_maps.insert((namespace.to_owned(), name.clone()), entries)),
                    Ok(None) => warnings.push(format!(
                        "the manifests have no ConfigMap {name} in namespace {namespace}, so the mesh keeps what it has: {}",
                        config_maps::advice(&loaded.config_maps, namespace, name)
                    )),
                    Err(error) => errors.push(error),
                }
            }
            for warning in warnings {
                print_line(format_args!("warning: {}: {warning}", label(node)));
            }
            for note in differences::notes(node) {
                print_line(format_args!("note: {}: {note}", label(node)));
            }
        }
        if errors.is_empty() { Ok(Manifests { nodes, config_maps }) } else { Err(Invalid(errors)) }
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

/// Nothing is stored here, so each rollout is new, and an API server would refuse it too.
fn rollouts_without_new_templates(node: &OverlayNode) -> Vec<ManifestError> {
    let mut errors = Vec::new();
    for (index, source) in build::config_maps(node).iter().enumerate() {
        if source.rollout.as_ref().is_some_and(|rollout| rollout.new_templates.is_none()) {
            errors.push(ManifestError {
                field: format!("spec.values.configMaps[{index}].rollout.newTemplates"),
                ..ManifestError::file(&label(node), format!("is required: {}", NewTemplates::ADVICE))
            });
        }
    }
    errors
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

    #[test]
    fn a_command_among_the_manifests_gets_a_hint() {
        let error = |path: &str| Inputs::new(vec![path.into()]).load().unwrap_err().to_string();
        assert!(error("pytest").ends_with("write '-- pytest'"), "{}", error("pytest"));
        assert!(!error("missing.yaml").contains("command"));
    }
}
