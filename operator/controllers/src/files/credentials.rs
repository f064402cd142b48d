//! The certificate and the tokens with which the operator is a client of one mesh.
//!
//! Credentials expire, but renewing them should not interrupt the operator's sessions. The client library reads its
//! files again whenever it needs them. So the credentials are files on a tmpfs, and a renewal only replaces those
//! files.
//!
//! The operator has several clients of a mesh: one writes each ConfigMap, and others read the reports of pods. All of
//! them share one certificate. Each client has its own token, which grants only the values it needs.
//!
//! The operator issues these credentials itself, with the installation's keys. The files controller calls `new`, then
//! `add_client` for each client, and then `renew_if_due` before the clients start and at each reconciliation.

use std::borrow::Cow;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::SystemTime;

use overlay_api::build::{TLS_CA, names};
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::resource::{Permissions, TrustStatus, ValuePermissions};
use overlay_api::trust::{self, ClientToken, LEAF_LIFETIME, Lifetime, TrustError, renew_at};
use overlay_client::{Client, Endpoint, KeyExchange, MeshEndpoint, Tls, TokenFile};
use overlay_protocol::identity::{NameError, SpiffeId, TenantId};
use tempfile::{NamedTempFile, TempDir};
use zeroize::Zeroizing;

use super::plan::Plan;

/// A tmpfs that every pod has, also with a read-only root file system.
const SHARED_MEMORY: &str = "/dev/shm";
/// The certificate and its key are in one file, so that one rename replaces both.
const BUNDLE: &str = "tls.pem";

/// The operator can't get credentials for a mesh.
#[derive(Debug, thiserror::Error)]
pub(super) enum CredentialsError {
    #[error("cannot name the operator as a client: {0}")]
    Name(#[from] NameError),
    #[error("cannot issue the operator's credentials: {0}")]
    Trust(#[from] TrustError),
    #[error("cannot keep the operator's credentials in {SHARED_MEMORY}: {0}")]
    Io(#[from] io::Error),
}

/// The prefix of this process's folders. In a container, each run has the same process id, and so the same prefix.
fn folder_prefix() -> String {
    format!("overlay-operator-{}-", std::process::id())
}

/// Removes the credentials that an earlier run of this container has left when it was killed. Call it only at the
/// start, since it would remove this run's folders too.
pub(super) fn remove_leftovers() {
    for entry in fs::read_dir(SHARED_MEMORY).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(&folder_prefix()) {
            // This fails for the folder of another user, which should stay anyway.
            fs::remove_dir_all(entry.path()).ok();
        }
    }
}

/// A private folder with the credentials for one mesh. Dropping the value removes the folder.
pub(super) struct Credentials {
    folder: TempDir,
    mesh: SpiffeId,
    tenant: TenantId,
    /// The permissions of each token, by the number in its file name.
    tokens: Vec<ValuePermissions>,
    /// None until the files of all clients are written.
    issued: Option<Issued>,
}

/// What `renew_if_due` remembers of the files that it last wrote.
struct Issued {
    /// Identifies the installation's keys at the time of issue.
    keys: TrustStatus,
    renew_at: SystemTime,
}

impl Credentials {
    /// Credentials for the mesh with the identity `mesh`. There are no files before [`Self::renew_if_due`].
    pub(super) fn new(mesh: SpiffeId, tenant: TenantId) -> Result<Self, CredentialsError> {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let folder =
            tempfile::Builder::new().prefix(&folder_prefix()).permissions(private).tempdir_in(SHARED_MEMORY)?;
        Ok(Self { folder, mesh, tenant, tokens: Vec::new(), issued: None })
    }

    /// Creates a client with its own token. The next [`Self::renew_if_due`] writes that token.
    pub(super) fn add_client(&mut self, plan: &Plan, allowed: ValuePermissions) -> Client {
        let token = TokenFile { label: "the operator's token", path: self.token_path(self.tokens.len()) };
        self.tokens.push(allowed);
        // Make a renewal due, because the new token's file does not exist yet.
        self.issued = None;
        let tls = Tls {
            certificate: self.folder.path().join(BUNDLE),
            key: self.folder.path().join(BUNDLE),
            ca: self.folder.path().join(TLS_CA),
            // Prefer the post-quantum key exchange without requiring it, whatever the spec says. The daemons decide
            // what they accept, and those of a paused mesh may have another policy than its spec.
            key_exchange: KeyExchange::PreferHybrid,
        };
        let endpoint =
            MeshEndpoint { addresses: plan.addresses.clone(), tls, identity: self.mesh.clone(), quic: false };
        Client::new(Endpoint::Mesh(endpoint), token).with_tenant(self.tenant)
    }

    /// Writes all files if a client was added, if a third of their lifetime has passed, or if the installation's
    /// signing `keys` have changed.
    pub(super) fn renew_if_due(&mut self, keys: &InstallationKeys, now: SystemTime) -> Result<(), CredentialsError> {
        if self.issued.as_ref().is_some_and(|issued| issued.keys == keys.status && now < issued.renew_at) {
            return Ok(());
        }
        let id = names::client_identity(&self.mesh, names::OPERATOR_CLIENT)?;
        let leaf = keys.ca.issue_leaf(&id, now, LEAF_LIFETIME)?;
        let bundle = Zeroizing::new([leaf.key_pem.as_str(), &leaf.cert_pem].concat());
        self.replace(self.folder.path().join(TLS_CA), &keys.ca_bundle)?;
        self.replace(self.folder.path().join(BUNDLE), &bundle)?;
        for (index, allowed) in self.tokens.iter().enumerate() {
            let permissions = Permissions { values: allowed.clone(), ..Permissions::default() };
            let client = trust::Client { id: id.clone(), permissions: Cow::Owned(permissions) };
            let minted = ClientToken::mint(&keys.tokens, &self.mesh, &[self.tenant], &client, Lifetime::DEFAULT, now)?;
            self.replace(self.token_path(index), &minted.token)?;
        }
        self.issued = Some(Issued { keys: keys.status.clone(), renew_at: renew_at(now, leaf.not_after) });
        Ok(())
    }

    fn token_path(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("token-{index}"))
    }

    /// Replaces a file atomically, so that a client never reads half of it.
    fn replace(&self, path: PathBuf, text: &str) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(self.folder.path())?;
        file.write_all(text.as_bytes())?;
        file.persist(path)?;
        Ok(())
    }
}
