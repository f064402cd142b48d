//! The keys of the installation: its CA and its token root, in two Secrets of the operator's
//! namespace.
//!
//! The operator creates missing keys only while no OverlayNode has a certificate. Later a new CA
//! would split every mesh: daemons with certificates of the old CA and of the new one reject each
//! other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ObjectMeta;
use tokio::time::Instant;

use super::apply::Writer;
use super::dereference::Reader;
use super::problem::{Problem, Reason, describe};
use crate::build::{TLS_CERTIFICATE, TLS_KEY, TOKEN_KEYS, TOKEN_ROOT_KEY, labels, names};
use crate::trust::{Ca, TokenRoot, TrustError, Zeroizing, try_ca};

/// How long the keys are cached. A restored or replaced Secret is used after this time.
const MAX_AGE: Duration = Duration::from_secs(2);
/// Attempts to read or create the keys. Concurrent reconciliations may create them at the same
/// time; all but the first then read them again.
const ATTEMPTS: usize = 3;

/// The keys that sign certificates and tokens.
pub(super) struct InstallationKeys {
    /// Signs certificates.
    pub ca: Ca,
    /// Signs tokens.
    pub tokens: TokenRoot,
}

/// Reads, caches and creates the installation's keys.
pub(super) struct Installation {
    reader: Reader,
    writer: Writer,
    namespace: String,
    latest: Mutex<Option<(Instant, Arc<InstallationKeys>)>>,
}

impl Installation {
    /// The installation whose operator runs in `namespace`.
    #[must_use]
    pub(super) fn new(reader: Reader, writer: Writer, namespace: String) -> Self {
        Self { reader, writer, namespace, latest: Mutex::new(None) }
    }

    /// The keys. Creates them if they are missing and no OverlayNode has a certificate yet.
    ///
    /// # Errors
    /// They are missing but in use, they are invalid, or a request fails.
    pub(super) async fn keys(&self) -> Result<Arc<InstallationKeys>, Problem> {
        if let Some(keys) = self.cached() {
            return Ok(keys);
        }
        for _ in 0..ATTEMPTS {
            // Check before reading: another reconciliation may create the keys and issue the
            // first certificate in between.
            let in_use = self.reader.caches.any_has_certificate();
            let ca = self.read(names::CA_SECRET).await?;
            let root = self.read(names::TOKEN_ROOT_SECRET).await?;
            match (ca, root) {
                (Some(ca), Some(root)) => return self.parse(&ca, &root),
                (None, _) if in_use => return Err(self.missing(names::CA_SECRET)),
                (_, None) if in_use => return Err(self.missing(names::TOKEN_ROOT_SECRET)),
                (ca, root) => self.create(ca.is_none(), root.is_none()).await?,
            }
        }
        let (ca, root) = (names::CA_SECRET, names::TOKEN_ROOT_SECRET);
        let message = format!(
            "something deletes the Secrets {ca} and {root} in namespace {} right after they are created",
            self.namespace
        );
        Err(Problem { reason: Reason::ApplyFailed, message })
    }

    /// The keys; never creates them.
    ///
    /// # Errors
    /// They are missing or invalid, or a request fails.
    pub(super) async fn existing_keys(&self) -> Result<Arc<InstallationKeys>, Problem> {
        if let Some(keys) = self.cached() {
            return Ok(keys);
        }
        let ca = self.read(names::CA_SECRET).await?.ok_or_else(|| self.missing(names::CA_SECRET))?;
        let root = self.read(names::TOKEN_ROOT_SECRET).await?.ok_or_else(|| self.missing(names::TOKEN_ROOT_SECRET))?;
        self.parse(&ca, &root)
    }

    fn cached(&self) -> Option<Arc<InstallationKeys>> {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        latest.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE).map(|(_, keys)| keys.clone())
    }

    async fn read(&self, name: &str) -> Result<Option<Secret>, Problem> {
        self.reader.get(&self.namespace, name).await.map_err(|error| self.request_failed("read", name, &error))
    }

    /// Parses the Secrets and caches the keys.
    fn parse(&self, ca: &Secret, root: &Secret) -> Result<Arc<InstallationKeys>, Problem> {
        let text = |secret: &Secret, key: &str| {
            let bytes = secret.data.as_ref().and_then(|data| data.get(key));
            Zeroizing::new(bytes.and_then(|b| String::from_utf8(b.0.clone()).ok()).unwrap_or_default())
        };
        let ca = Ca::from_pem(&text(ca, TLS_CERTIFICATE), &text(ca, TLS_KEY));
        let ca = ca.and_then(|ca| try_ca(&ca, SystemTime::now()).map(|()| ca));
        let ca = ca.map_err(|e| self.invalid(names::CA_SECRET, &e))?;
        let tokens = TokenRoot::from_pem(&text(root, TOKEN_ROOT_KEY));
        let tokens = tokens.map_err(|e| self.invalid(names::TOKEN_ROOT_SECRET, &e))?;
        let keys = Arc::new(InstallationKeys { ca, tokens });
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), keys.clone()));
        Ok(keys)
    }

    async fn create(&self, ca: bool, root: bool) -> Result<(), Problem> {
        let mut secrets = Vec::new();
        if ca {
            let pem = Ca::generate(SystemTime::now()).map_err(|e| self.invalid(names::CA_SECRET, &e))?.to_pem();
            let data = [(TLS_CERTIFICATE, pem.cert.as_bytes()), (TLS_KEY, pem.key.as_bytes())];
            secrets.push(secret(names::CA_SECRET, "kubernetes.io/tls", data));
        }
        if root {
            let root = TokenRoot::generate().map_err(|e| self.invalid(names::TOKEN_ROOT_SECRET, &e))?;
            let (key, public) = (root.to_pem(), root.jwks());
            let data = [(TOKEN_ROOT_KEY, key.as_bytes()), (TOKEN_KEYS, public.as_bytes())];
            secrets.push(secret(names::TOKEN_ROOT_SECRET, "Opaque", data));
        }
        for secret in secrets {
            let name = secret.metadata.name.as_deref().unwrap_or_default();
            let created = self.writer.create_secret(&self.namespace, &secret).await;
            if created.map_err(|error| self.request_failed("create", name, &error))? {
                tracing::info!(
                    namespace = self.namespace,
                    secret = name,
                    "created a key of the installation: back it up"
                );
            }
        }
        Ok(())
    }

    fn missing(&self, name: &str) -> Problem {
        let message = format!(
            "Secret {name} is missing in namespace {}, but OverlayNodes have certificates that depend on it. If another installation of the operator manages them, remove this one. Otherwise restore the Secret from a backup, or copy it from the namespace of the release that created it. If you have neither, delete all OverlayNodes and apply them again: the operator then creates a new one.",
            self.namespace
        );
        Problem { reason: Reason::CaMissing, message }
    }

    fn invalid(&self, name: &str, error: &TrustError) -> Problem {
        let message = format!("Secret {name} in namespace {} cannot be used: {error}", self.namespace);
        Problem { reason: Reason::CaInvalid, message }
    }

    fn request_failed(&self, verb: &str, name: &str, error: &kube::Error) -> Problem {
        let message = format!("cannot {verb} Secret {name} in namespace {}: {}", self.namespace, describe(error));
        Problem { reason: Reason::ApplyFailed, message }
    }
}

fn secret<'a>(name: &str, kind: &str, data: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Secret {
    let labels = BTreeMap::from([
        (labels::MANAGED_BY.to_owned(), labels::OPERATOR.to_owned()),
        ("app.kubernetes.io/part-of".to_owned(), "overlay".to_owned()),
    ]);
    Secret {
        metadata: ObjectMeta { name: Some(name.to_owned()), labels: Some(labels), ..Default::default() },
        type_: Some(kind.to_owned()),
        data: Some(data.into_iter().map(|(key, bytes)| (key.to_owned(), ByteString(bytes.to_vec()))).collect()),
        ..Default::default()
    }
}
