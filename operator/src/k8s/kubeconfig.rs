//! Finds and merges kubeconfig files as kubectl does.
//!
//! kube's own `Kubeconfig::read` fails for a missing file, and lets an empty `current-context` hide a later one.

use std::env;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kube::config::{Cluster, Context, Kubeconfig, KubeconfigError};

use super::client_error::ConnectError;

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

/// Reads one file. To kubectl, an empty string is the same as an absent field.
pub(super) fn read(path: &Path) -> Result<Kubeconfig, ConnectError> {
    let mut file = Kubeconfig::read_from(path).map_err(|error| match error {
        KubeconfigError::Parse(error) => {
            ConnectError::Syntax { path: path.to_owned(), line: error.location().map_or(1, |at| at.line()) }
        }
        other => other.into(),
    })?;
    let contexts = file.contexts.iter_mut().filter_map(|named| named.context.as_mut());
    let namespaces = contexts.map(|context| &mut context.namespace);
    for field in namespaces.chain([&mut file.current_context, &mut file.kind, &mut file.api_version]) {
        field.take_if(|text| text.is_empty());
    }
    Ok(file)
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
