//! The certificates and tokens of an OverlayNode and its clients: reuses what its Secrets hold, and issues what
//! is missing, invalid or due for renewal.
//!
//! Renewal is due after a third of a lifetime, and whenever the CA, the token root, the identity or
//! the tenants change. Everything else is reused byte for byte, so that unchanged Secrets cause no
//! writes.

pub(in crate::reconcile) mod clients;

use std::time::SystemTime;

use k8s_openapi::api::core::v1::Secret;
use overlay_core::grant::{ObjectRights, TOKEN_VERSION};
use overlay_core::identity::{SpiffeId, TenantId};
use serde_json::Value;

use self::clients::ValidClient;
use super::tls_source::CertificateMode;
use crate::build::{self, Credentials, MeshClient, TlsSecret};
use crate::key_secrets::InstallationKeys;
use crate::reconcile::dereference::ExistingSecrets;
use crate::trust::{Ca, LEAF_LIFETIME, LeafInfo, TokenPair, TrustError, Zeroizing, renew_at, token_version};

/// Whose credentials they are.
#[derive(Clone, Copy)]
pub(in crate::reconcile) struct Subject<'a> {
    /// The UID of the OverlayNode.
    pub uid: &'a str,
    /// Its identity.
    pub id: &'a SpiffeId,
    /// The tenants whose messages it may carry.
    pub tenants: &'a [TenantId],
    /// How its pods get their certificates.
    pub mode: CertificateMode,
    /// Its clients in other pods.
    pub clients: &'a [MeshClient<'a>],
    /// The version of the tokens for daemons that read only one. None keeps the one that they have.
    pub token_version: Option<u16>,
}

impl Subject<'_> {
    /// Whether tokens may allow objects. Daemons of version 0.1 reject a token that does.
    fn has_objects(self) -> bool {
        self.token_version.is_none()
    }

    fn local_rights(self) -> ObjectRights {
        if self.has_objects() { ObjectRights::ALL } else { ObjectRights::default() }
    }
}

/// Valid credentials. No `Debug`: they contain private keys.
pub(in crate::reconcile) struct ValidCredentials {
    /// The contents of the Secrets.
    pub credentials: Credentials,
    /// When the first of them is due for renewal.
    pub renew_at: SystemTime,
    /// When the certificate expires that the pods share, if they do.
    pub not_after: Option<SystemTime>,
    /// Certificates that were issued now, rather than reused.
    pub issued_certificates: u64,
    /// Tokens that were issued now, rather than reused. Those of the daemons count as one.
    pub issued_tokens: u64,
}

/// Returns valid credentials for `subject`: from `existing` where possible, else new ones.
///
/// # Errors
/// Signing fails.
pub(in crate::reconcile) fn reuse_or_issue(
    existing: &ExistingSecrets,
    keys: &InstallationKeys,
    subject: Subject<'_>,
    now: SystemTime,
) -> Result<ValidCredentials, TrustError> {
    let reusable = existing.token.as_ref().and_then(|secret| reusable_tokens(secret, keys, subject, now));
    // Pods that run may read no other version.
    let version = subject.token_version.or(stored_token_version(existing)).unwrap_or(TOKEN_VERSION);
    let reusable = reusable.filter(|tokens| tokens.pair.version == version);
    let issued_tokens = reusable.is_none();
    let tokens = reusable.map_or_else(|| Tokens::issue(keys, subject, version, now), Ok)?;

    let (mut certificate, mut issued_certificate) = (None, false);
    if subject.mode == CertificateMode::Shared {
        let reusable = existing.tls.as_ref().and_then(|secret| reusable_certificate(secret, keys, subject.id, now));
        issued_certificate = reusable.is_none();
        certificate = Some(reusable.map_or_else(|| Certificate::issue(&keys.ca, subject.id, now), Ok)?);
    }
    // From before each pod had its own certificate.
    let has_unused_key = subject.mode == CertificateMode::PerPod { complete: true } && holds_key(existing, subject.uid);

    let clients = subject
        .clients
        .iter()
        .map(|client| clients::reuse_or_issue(existing.clients.get(&client.secret), keys, subject, client, now));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;

    let certificate_due = certificate.as_ref().map(|certificate| certificate.renew_at);
    let due = clients.iter().map(|client| client.renew_at).chain(certificate_due);
    let issued = |is_issued: fn(&ValidClient) -> bool| clients.iter().filter(|client| is_issued(client)).count() as u64;
    Ok(ValidCredentials {
        renew_at: due.fold(tokens.pair.renew_at, SystemTime::min),
        not_after: certificate.as_ref().map(|certificate| certificate.not_after),
        issued_certificates: u64::from(issued_certificate) + issued(|client| client.issued_certificate),
        issued_tokens: u64::from(issued_tokens) + issued(|client| client.issued_token),
        credentials: Credentials {
            tls_secret: match certificate {
                Some(Certificate { certificate, key, .. }) => {
                    TlsSecret::Present { certificate: certificate.into(), key: key.as_bytes().to_vec() }
                }
                None if has_unused_key => TlsSecret::Cleared,
                None => TlsSecret::Absent,
            },
            ca: keys.ca_bundle.clone().into(),
            token_keys: tokens.verification_keys.into(),
            peer_token: tokens.pair.peer().as_bytes().to_vec(),
            peer_token_versions: tokens.pair.peer_versions.each_ref().map(|token| token.as_bytes().to_vec()),
            local_token: tokens.pair.local.as_bytes().to_vec(),
            clients: clients.into_iter().map(|client| client.credentials).collect(),
        },
    })
}

/// The version of the token that daemons of version 0.1 present.
#[must_use]
pub(in crate::reconcile) fn stored_token_version(existing: &ExistingSecrets) -> Option<u16> {
    text(existing.token.as_ref()?, build::PEER_TOKEN).map(token_version)
}

/// Whether the Secret NAME-tls holds a private key and belongs to the OverlayNode `uid`.
fn holds_key(existing: &ExistingSecrets, uid: &str) -> bool {
    existing.tls.as_ref().is_some_and(|secret| {
        let mut owners = secret.metadata.owner_references.iter().flatten();
        let is_owned = owners.any(|owner| owner.controller == Some(true) && owner.uid == uid);
        is_owned && bytes(secret, build::TLS_KEY).is_some_and(|key| !key.is_empty())
    })
}

/// A certificate with its key.
struct Certificate {
    certificate: String,
    key: Zeroizing<String>,
    not_after: SystemTime,
    renew_at: SystemTime,
}

impl Certificate {
    fn issue(ca: &Ca, id: &SpiffeId, now: SystemTime) -> Result<Self, TrustError> {
        let leaf = ca.issue_leaf(id, now, LEAF_LIFETIME)?;
        Ok(Self {
            certificate: leaf.cert_pem,
            key: leaf.key_pem,
            not_after: leaf.not_after,
            renew_at: renew_at(leaf.not_before, leaf.not_after),
        })
    }
}

fn reusable_certificate(
    secret: &Secret,
    keys: &InstallationKeys,
    id: &SpiffeId,
    now: SystemTime,
) -> Option<Certificate> {
    let certificate = text(secret, build::TLS_CERTIFICATE)?;
    let key = text(secret, build::TLS_KEY)?;
    let info = LeafInfo::parse(certificate).ok()?;
    let renew_at = renew_at(info.not_before, info.not_after);
    let is_valid = text(secret, build::TLS_CA)? == keys.ca_bundle
        && info.identity.as_ref() == Some(id)
        && now < renew_at
        && is_key_of(key, certificate)
        && keys.ca.has_issued(certificate);
    is_valid.then(|| Certificate {
        certificate: certificate.to_owned(),
        key: key.to_owned().into(),
        not_after: info.not_after,
        renew_at,
    })
}

fn is_key_of(key: &str, certificate: &str) -> bool {
    let Ok(key) = rcgen::KeyPair::from_pem(key) else { return false };
    let key = Zeroizing::new(key);
    let Ok((_, block)) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()) else { return false };
    block.parse_x509().is_ok_and(|cert| *cert.public_key().subject_public_key.data == *key.public_key_raw())
}

/// Tokens, with the JSON Web Key Set that verifies them.
struct Tokens {
    pair: TokenPair,
    verification_keys: String,
}

impl Tokens {
    fn issue(keys: &InstallationKeys, subject: Subject<'_>, version: u16, now: SystemTime) -> Result<Self, TrustError> {
        let pair = TokenPair::mint(&keys.tokens, subject.id, subject.tenants, (version, subject.local_rights()), now)?;
        Ok(Self { pair, verification_keys: keys.token_keys.clone() })
    }
}

fn reusable_tokens(secret: &Secret, keys: &InstallationKeys, subject: Subject<'_>, now: SystemTime) -> Option<Tokens> {
    let json = |text: &str| serde_json::from_str::<Value>(text).ok();
    let verification_keys = text(secret, build::TOKEN_KEYS)?;
    if json(verification_keys)? != json(&keys.token_keys)? {
        return None;
    }
    let (peer, local) = (text(secret, build::PEER_TOKEN)?, text(secret, build::LOCAL_TOKEN)?);
    let [version1, current] = build::PEER_TOKEN_VERSIONS.map(|key| text(secret, key));
    let pair = TokenPair::parse(&keys.tokens, [version1?, current?], local, subject.id, subject.tenants)?;
    (now < pair.renew_at && pair.peer() == peer && pair.objects == subject.local_rights())
        .then(|| Tokens { pair, verification_keys: verification_keys.to_owned() })
}

fn bytes<'a>(secret: &'a Secret, key: &str) -> Option<&'a [u8]> {
    secret.data.as_ref()?.get(key).map(|b| b.0.as_slice())
}

fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    std::str::from_utf8(bytes(secret, key)?).ok()
}

#[cfg(test)]
mod tests;
