//! Finds, reads and merges kubeconfig files as kubectl does.
//!
//! kube's own `Kubeconfig::read` fails for a missing file, and lets an empty `current-context` hide a later one.

mod normalise;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{env, fs};

use hyper::Uri;
use kube::config::{Cluster, Context, Kubeconfig, KubeconfigError};

use self::normalise::normalise;
use super::client_error::ConnectError;
use crate::manifest::UntypedDocument;

/// Merges the files in KUBECONFIG, or else reads `~/.kube/config`. Files that don't exist are skipped.
pub(super) fn read_default() -> Result<Kubeconfig, ConnectError> {
    let mut merged = Kubeconfig::default();
    for path in default_paths() {
        match read(&path) {
            Err(ConnectError::Kubeconfig(KubeconfigError::ReadConfig(error, _)))
                if error.kind() == ErrorKind::NotFound => {}
            next => merged = merged.merge(next?)?,
        }
    }
    Ok(merged)
}

fn default_paths() -> Vec<PathBuf> {
    match env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => env::split_paths(&list).collect(),
        None => env::home_dir().iter().map(|home| home.join(".kube/config")).collect(),
    }
}

/// Reads and normalises one file.
pub(super) fn read(path: &Path) -> Result<Kubeconfig, ConnectError> {
    let bytes = fs::read(path).map_err(|error| KubeconfigError::ReadConfig(error, path.to_owned()))?;
    let invalid = |line| ConnectError::Syntax { path: path.to_owned(), line };
    let folder = path.parent().unwrap_or(path);
    let mut merged = Kubeconfig::default();
    for document in UntypedDocument::parse_all(&bytes).map_err(invalid)? {
        merged = merged.merge(convert(&document, folder).map_err(invalid)?)?;
    }
    Ok(merged)
}

/// The document in kube's type, or the line of a field that doesn't fit it.
fn convert(document: &UntypedDocument, folder: &Path) -> Result<Kubeconfig, usize> {
    let mut value = document.to_value();
    normalise(&mut value, folder);
    serde_path_to_error::deserialize(value).map_err(|error| document.line_of(&error.path().to_string()))
}

/// Refuses a `server` without a scheme, at which kube would panic. kubectl would use HTTP and send no credentials,
/// which is rarely meant.
pub(super) fn check_server(cluster: &Cluster) -> Result<(), ConnectError> {
    let server = cluster.server.as_ref().and_then(|server| server.parse::<Uri>().ok());
    match server.as_ref().and_then(Uri::scheme_str) {
        Some("https" | "http") => Ok(()),
        _ => Err(ConnectError::Server),
    }
}

/// Whether a cluster is chosen, even if its context or its entry is missing.
pub(super) fn chooses_cluster(kubeconfig: &Kubeconfig) -> bool {
    kubeconfig.current_context.is_some()
        && current_context(kubeconfig).is_none_or(|context| !context.cluster.is_empty())
}

fn current_context(kubeconfig: &Kubeconfig) -> Option<&Context> {
    let name = kubeconfig.current_context.as_ref()?;
    kubeconfig.contexts.iter().find(|context| context.name == *name)?.context.as_ref()
}

/// The entry of `clusters` that the current context names. None if the context or that entry is missing.
pub(super) fn current_cluster(kubeconfig: &Kubeconfig) -> Option<Cluster> {
    let name = &current_context(kubeconfig)?.cluster;
    kubeconfig.clusters.iter().find(|cluster| cluster.name == *name)?.cluster.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_in_place_of_text_is_refused_as_by_kubectl() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let with_namespace = |namespace: &str| {
            fs::write(&path, format!("contexts:\n- name: a\n  context:\n    namespace: {namespace}\n")).unwrap();
            read(&path)
        };
        assert!(with_namespace("'2024'").is_ok());
        assert!(matches!(with_namespace("2024"), Err(ConnectError::Syntax { line: 4, .. })));
    }
}
