//! Certificates, keys and tokens of one run, written into the daemons' directories.
//!
//! Each run has its own CA, whose private key is never written. The token root's private key is, because
//! `token create` needs it.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use overlay_core::grant::{ObjectRights, TOKEN_VERSION};
use overlay_core::identity::{SpiffeId, TenantId};

use super::plan::{Daemon, Sidecar};
use super::runtime_dir::{RuntimeDir, RuntimeDirError, replace_private, write_private};
use crate::api::OverlayNode;
use crate::build::{PEER_TOKEN, PEER_TOKEN_VERSIONS, TLS_CA, TLS_CERTIFICATE, TLS_KEY, TOKEN_KEYS, names};
use crate::trust::{
    Ca, Client, ClientToken, Leaf, TOKEN_LIFETIME, TokenPair, TokenRoot, TrustError, Zeroizing, renew_at,
};

/// Longer than any run, so that nothing has to renew certificates. They are useless after the run, because
/// its CA is gone.
const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// The delay after a failed attempt to renew the tokens.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The daemons' files cannot be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum CredentialsError {
    #[error("cannot create credentials: {0}")]
    Trust(#[from] TrustError),
    #[error(transparent)]
    RuntimeDir(#[from] RuntimeDirError),
}

/// Renews all tokens after a third of their lifetime, as the operator does in a cluster.
pub(super) struct Tokens {
    root: TokenRoot,
    files: Vec<TokenFiles>,
    sidecars: Vec<Sidecar>,
    renew_at: SystemTime,
}

/// The token files of one daemon, and what its tokens contain.
struct TokenFiles {
    identity: SpiffeId,
    tenants: Vec<TenantId>,
    trust: PathBuf,
    local: PathBuf,
}

impl Tokens {
    /// When to call [`Self::renew`].
    pub(super) fn renew_at(&self) -> SystemTime {
        self.renew_at
    }

    /// Replaces all tokens. Daemons and clients notice, and renew their open streams.
    ///
    /// # Errors
    /// A token cannot be signed or written. [`Self::renew_at`] is then in a minute.
    pub(super) fn renew(&mut self, now: SystemTime) -> Result<(), CredentialsError> {
        self.renew_at = now + RETRY_DELAY;
        for TokenFiles { identity, tenants, trust, local } in &self.files {
            let tokens = TokenPair::mint(&self.root, identity, tenants, (TOKEN_VERSION, ObjectRights::ALL), now)?;
            for (name, token) in peer_files(&tokens) {
                replace_private(&trust.join(name), token)?;
            }
            replace_private(local, &tokens.local)?;
        }
        for sidecar in &self.sidecars {
            replace_private(&sidecar.token, &sidecar_token(&self.root, sidecar, now)?)?;
        }
        self.renew_at = renew_at(now, now + TOKEN_LIFETIME);
        Ok(())
    }
}

fn sidecar_token(root: &TokenRoot, sidecar: &Sidecar, now: SystemTime) -> Result<Zeroizing<String>, TrustError> {
    let client = Client { id: sidecar.identity.clone(), permissions: &sidecar.permissions };
    ClientToken::mint(root, &sidecar.mesh, &sidecar.tenants, &client, now).map(|token| token.token)
}

/// Creates every daemon's directory, with its configuration, certificate, key and tokens. The daemons of an
/// OverlayNode share a certificate and tokens. Each sidecar has its own.
pub(super) fn write(
    dir: &mut RuntimeDir,
    nodes: &[OverlayNode],
    daemons: &[Daemon],
    sidecars: &[Sidecar],
    now: SystemTime,
) -> Result<Tokens, CredentialsError> {
    let (ca, root) = (Ca::generate(now)?, TokenRoot::generate()?);
    for node in nodes {
        dir.write_token_root(names::namespace(node), names::name(node), &root.to_pem())?;
    }
    let mut token_files = Vec::with_capacity(daemons.len());
    for replicas in daemons.chunk_by(|a, b| a.node == b.node) {
        let identity = &replicas[0].identity;
        let tenants = &nodes[replicas[0].node].spec.auth.tenants;
        let leaf = ca.issue_leaf(identity, now, LEAF_LIFETIME)?;
        let tokens = TokenPair::mint(&root, identity, tenants, (TOKEN_VERSION, ObjectRights::ALL), now)?;
        for daemon in replicas {
            write_daemon(dir, daemon, ca.cert_pem(), &leaf, &root.jwks(), &tokens)?;
            if nodes[daemon.node].spec.storage.is_some() {
                super::runtime_dir::create_storage(&daemon.directory)?;
            }
            token_files.push(TokenFiles {
                identity: identity.clone(),
                tenants: tenants.clone(),
                trust: daemon.trust.clone(),
                local: daemon.token.clone(),
            });
        }
    }
    for sidecar in sidecars {
        let leaf = ca.issue_leaf(&sidecar.identity, now, LEAF_LIFETIME)?;
        dir.create(&sidecar.directory)?;
        for (name, text) in [(TLS_CERTIFICATE, &*leaf.cert_pem), (TLS_KEY, &leaf.key_pem), (TLS_CA, ca.cert_pem())] {
            write_private(&sidecar.directory.join(name), text)?;
        }
        write_private(&sidecar.token, &sidecar_token(&root, sidecar, now)?)?;
    }
    Ok(Tokens { root, files: token_files, sidecars: sidecars.to_vec(), renew_at: renew_at(now, now + TOKEN_LIFETIME) })
}

/// The files with the token for peers, in each version.
fn peer_files(tokens: &TokenPair) -> impl Iterator<Item = (&'static str, &str)> {
    let versions = PEER_TOKEN_VERSIONS.into_iter().zip(tokens.peer_versions.iter().map(|token| token.as_str()));
    versions.chain([(PEER_TOKEN, tokens.peer())])
}

fn write_daemon(
    dir: &mut RuntimeDir,
    daemon: &Daemon,
    ca: &str,
    leaf: &Leaf,
    token_keys: &str,
    tokens: &TokenPair,
) -> Result<(), RuntimeDirError> {
    dir.create(&daemon.directory)?;
    dir.create(&daemon.trust)?;
    let files: [(&str, &str); 4] =
        [(TLS_CERTIFICATE, &leaf.cert_pem), (TLS_KEY, &leaf.key_pem), (TLS_CA, ca), (TOKEN_KEYS, token_keys)];
    for (name, text) in files.into_iter().chain(peer_files(tokens)) {
        write_private(&daemon.trust.join(name), text)?;
    }
    write_private(&daemon.token, &tokens.local)?;
    write_private(&daemon.config_file, &daemon.config)?;
    write_private(&daemon.peers_file, &daemon.peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients renew streams after half of a token's lifetime, so the new token must exist by then.
    #[test]
    fn tokens_are_renewed_before_half_their_lifetime() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("overlay");
        let node: OverlayNode = serde_json::from_value(serde_json::json!({
            "apiVersion": "overlay.rustyonions.io/v1alpha1",
            "kind": "OverlayNode",
            "metadata": { "namespace": "default", "name": "mesh" },
            "spec": { "replicas": 2, "sidecar": { "subscribe": ["news"] } },
        }))
        .unwrap();
        let nodes = [node];
        let uid = rustix::process::geteuid().as_raw();
        let ports = [1, 2, 3, 4, 5];
        let daemons = super::super::plan::plan(&nodes, &root, "overlay.local", &ports).unwrap();
        let sidecars = super::super::plan::sidecars(&nodes, &daemons, &root, &ports).unwrap();
        let mut dir = RuntimeDir::acquire(&root, &nodes, uid).unwrap();
        let began = SystemTime::now();
        let mut tokens = write(&mut dir, &nodes, &daemons, &sidecars, began).unwrap();
        let pem =
            std::fs::read_to_string(super::super::runtime_dir::token_root_path(&root, "default", "mesh")).unwrap();
        let key = TokenRoot::from_pem(&pem).unwrap();
        let expiries = || -> Vec<u64> {
            let files = daemons.iter().flat_map(|daemon| [daemon.trust.join(PEER_TOKEN), daemon.token.clone()]);
            let files = files.chain(sidecars.iter().map(|sidecar| sidecar.token.clone()));
            files.map(|file| key.verify(&std::fs::read_to_string(file).unwrap()).unwrap().exp).collect()
        };
        let (first, due) = (expiries(), tokens.renew_at());
        assert!(due > began && due.duration_since(began).unwrap() <= TOKEN_LIFETIME / 2, "{due:?}");
        tokens.renew(due).unwrap();
        let third = TOKEN_LIFETIME.as_secs() / 3;
        assert!(first.iter().zip(expiries()).all(|(before, after)| after == before + third), "{first:?}");
        assert!(tokens.renew_at() > due);
        std::fs::remove_dir_all(&daemons[1].trust).unwrap();
        assert!(tokens.renew(due).is_err() && tokens.renew_at() == due + RETRY_DELAY);
        std::fs::create_dir(&daemons[1].trust).unwrap();
        dir.remove().unwrap();
        assert!(!root.exists());
    }
}
