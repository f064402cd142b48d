//! Certificates, keys and tokens of one run, written into the daemons' directories.
//!
//! Each run has its own CA, whose private key is never written. The token root's private key is, because
//! `token create` needs it.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use overlay_api::build::{PEER_TOKEN, TLS_CA, TLS_CERTIFICATE, TLS_KEY, TOKEN_KEYS, names};
use overlay_api::resource::OverlayNode;
use overlay_api::trust::{
    Ca, Client, ClientToken, Lifetime, TOKEN_LIFETIME, TokenPair, TokenRoot, TrustError, Zeroizing, renew_at,
};
use overlay_protocol::identity::{SpiffeId, TenantId};

use super::plan::{Daemon, Sidecar};
use super::runtime_dir::{RuntimeDir, RuntimeDirError, create_storage, replace_private, replace_shared};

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

/// The keys of a run. It renews all tokens after a third of their lifetime, as the operator does in a cluster.
pub(super) struct Credentials {
    ca: Ca,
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

impl Credentials {
    pub(super) fn new(now: SystemTime) -> Result<Self, CredentialsError> {
        let ca = Ca::generate(now)?;
        let root = TokenRoot::generate()?;
        Ok(Self { ca, root, files: Vec::new(), sidecars: Vec::new(), renew_at: now })
    }

    /// Writes the tokens of each program. A new one also gets its directory, a certificate and a key.
    pub(super) fn write(
        &mut self,
        dir: &mut RuntimeDir,
        nodes: &[OverlayNode],
        daemons: &[Daemon],
        sidecars: &[Sidecar],
        now: SystemTime,
    ) -> Result<(), CredentialsError> {
        for node in nodes {
            dir.write_token_root(names::namespace(node), names::name(node), &self.root.to_pem())?;
        }
        let mut files = Vec::new();
        for Daemon { node, identity, directory, trust, token, .. } in daemons {
            let spec = &nodes[*node].spec;
            if !directory.exists() {
                dir.create(directory)?;
                self.certify(dir, trust, identity, now)?;
                replace_private(&trust.join(TOKEN_KEYS), &self.root.jwks())?;
            }
            if spec.storage.is_some() {
                create_storage(directory)?;
            }
            let identity = identity.clone();
            let tenants = spec.auth.tenants.clone();
            files.push(TokenFiles { identity, tenants, trust: trust.clone(), local: token.clone() });
        }
        for sidecar in sidecars {
            if !sidecar.directory.exists() {
                self.certify(dir, &sidecar.directory, &sidecar.identity, now)?;
            }
        }
        self.files = files;
        self.sidecars = sidecars.to_vec();
        self.renew(now)?;
        sidecars.iter().flat_map(|sidecar| &sidecar.shared_token).for_each(|file| dir.remove_at_end(file));
        Ok(())
    }

    /// Creates a directory with a certificate, its key and the CA.
    fn certify(
        &self,
        dir: &mut RuntimeDir,
        path: &Path,
        id: &SpiffeId,
        now: SystemTime,
    ) -> Result<(), CredentialsError> {
        let leaf = self.ca.issue_leaf(id, now, LEAF_LIFETIME)?;
        dir.create(path)?;
        let files = [(TLS_CERTIFICATE, &*leaf.cert_pem), (TLS_KEY, &leaf.key_pem), (TLS_CA, self.ca.cert_pem())];
        Ok(files.into_iter().try_for_each(|(name, text)| replace_private(&path.join(name), text))?)
    }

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
            let tokens = TokenPair::mint(&self.root, identity, tenants, now)?;
            replace_private(&trust.join(PEER_TOKEN), &tokens.peer)?;
            replace_private(local, &tokens.local)?;
        }
        for sidecar in &self.sidecars {
            let token = sidecar_token(&self.root, sidecar, now)?;
            replace_private(&sidecar.token, &token)?;
            sidecar.shared_token.iter().try_for_each(|file| replace_shared(file, &token))?;
        }
        self.renew_at = renew_at(now, now + TOKEN_LIFETIME);
        Ok(())
    }
}

fn sidecar_token(root: &TokenRoot, sidecar: &Sidecar, now: SystemTime) -> Result<Zeroizing<String>, TrustError> {
    let client = Client { id: sidecar.identity.clone(), permissions: Cow::Borrowed(&sidecar.permissions) };
    ClientToken::mint(root, &sidecar.mesh, &sidecar.tenants, &client, Lifetime::DEFAULT, now).map(|token| token.token)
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
        let daemons =
            crate::commands::local::plan::plan(&nodes, &Default::default(), &root, "overlay.local", &mut |_, _| Ok(1))
                .unwrap();
        let sidecars = crate::commands::local::plan::sidecars(&nodes, &daemons, &root, &mut |_, _| Ok(1)).unwrap();
        let mut dir = RuntimeDir::acquire(&root, &nodes, uid).unwrap();
        let began = SystemTime::now();
        let mut tokens = Credentials::new(began).unwrap();
        tokens.write(&mut dir, &nodes, &daemons, &sidecars, began).unwrap();
        let pem =
            std::fs::read_to_string(crate::commands::local::runtime_dir::token_root_path(&root, "default", "mesh"))
                .unwrap();
        let key = TokenRoot::from_pem(&pem).unwrap();
        let expiries = || -> Vec<u64> {
            let files = daemons.iter().flat_map(|daemon| [daemon.trust.join(PEER_TOKEN), daemon.token.clone()]);
            let files = files.chain(sidecars.iter().map(|sidecar| sidecar.token.clone()));
            files.map(|file| key.verify(&std::fs::read_to_string(file).unwrap()).unwrap().exp).collect()
        };
        let first = expiries();
        let due = tokens.renew_at();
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
