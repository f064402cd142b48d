//! Finds the token root of a run on this machine, for `overlay-operator token create`.

use std::io;
use std::path::{Path, PathBuf};

use overlay_api::build::{SOCKET_TOKEN, names};
use overlay_api::resource::OverlayNode;
use overlay_api::trust::{TokenRoot, TrustError, Zeroizing};
use overlay_protocol::identity::SpiffeId;

use super::runtime_dir;

/// The token root of a run on this machine cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenRootError {
    /// There is no directory in which a run could be.
    #[error("{0}")]
    NoRuntimeDir(String),
    /// No run on this machine has this OverlayNode.
    #[error(
        "OverlayNode {node} is not running on this machine (there is no {}): start it with 'overlay-operator local', \
         or use --namespace to create a token for a cluster", path.display()
    )]
    NotRunning {
        /// Namespace and name.
        node: String,
        /// The missing file.
        path: PathBuf,
    },
    /// A file of the run cannot be read or parsed.
    #[error("{}: {message}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        message: String,
    },
}

/// Returns the token root of the run that has this OverlayNode, and its daemons' identity.
///
/// # Errors
/// See [`TokenRootError`].
pub fn token_root(node: &OverlayNode) -> Result<(TokenRoot, SpiffeId), TokenRootError> {
    let uid = rustix::process::geteuid().as_raw();
    let root = runtime_dir::root(uid).map_err(|error| TokenRootError::NoRuntimeDir(error.to_string()))?;
    token_root_in(&root, node)
}

fn token_root_in(root: &Path, node: &OverlayNode) -> Result<(TokenRoot, SpiffeId), TokenRootError> {
    let namespace = names::namespace(node);
    let name = names::name(node);
    let path = runtime_dir::token_root_path(root, namespace, name);
    let not_running = || TokenRootError::NotRunning { node: format!("{namespace}/{name}"), path: path.clone() };
    let read = |path: &Path| match std::fs::read_to_string(path) {
        Ok(text) => Ok(Zeroizing::new(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(not_running()),
        Err(error) => Err(TokenRootError::Damaged { path: path.to_owned(), message: error.to_string() }),
    };
    let damaged =
        |path: &Path, error: TrustError| TokenRootError::Damaged { path: path.to_owned(), message: error.to_string() };
    let token_root = TokenRoot::from_pem(&read(&path)?).map_err(|error| damaged(&path, error))?;
    // The run chose the trust domain. A token that it wrote contains the whole identity.
    let token = runtime_dir::daemon_dir(root, namespace, &names::daemon(node, 0)).join(SOCKET_TOKEN);
    let claims = token_root.verify(&read(&token)?).map_err(|error| damaged(&token, error))?;
    Ok((token_root, claims.aud))
}
