//! The certificates and tokens of an OverlayNode and its clients: reuses what its Secrets hold, and issues what
//! is missing, invalid or due for renewal.
//!
//! Renewal is due after a third of a lifetime, and whenever the CA, the key that signs tokens, the identity, the
//! lifetime or the tenants change. Everything else is reused byte for byte, so that unchanged Secrets cause no writes.
//!
//! The daemons have a pair of tokens: they present the *peer token* to each other, and clients present the *local
//! token* on a daemon's Unix socket. Both are in the Secret NAME-token, where NAME is the OverlayNode's name. If the
//! daemons share a certificate, that is in NAME-tls. Each sidecar's or other client's credentials have a Secret of
//! their own.

pub(crate) mod clients;
mod profile;
mod stored;

use std::time::SystemTime;

use k8s_openapi::api::core::v1::Secret;
use overlay_api::build::{self, Credentials, TlsSecret};
use overlay_api::k8s::owners;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::trust::{Lifetime, TokenPair, TrustError};
use serde_json::Value;

pub(crate) use self::profile::MeshProfile;
use self::stored::{Certificate, bytes, reusable_certificate, text};
use super::tls_source::CertificateMode;
use crate::dereference::ExistingSecrets;

/// Valid credentials. No `Debug`: they contain private keys.
pub(crate) struct ValidCredentials {
    /// The contents of the Secrets.
    pub credentials: Credentials,
    /// The earliest time at which any of the certificates and tokens is due for renewal.
    pub renew_at: SystemTime,
    /// When the daemons' shared certificate expires. None if each pod has its own certificate.
    pub not_after: Option<SystemTime>,
    /// Certificates that were issued now, rather than reused.
    pub issued_certificates: u64,
    /// Tokens that were issued now, rather than reused, for the metrics. The daemons' tokens count as one.
    pub issued_tokens: u64,
}

/// Returns valid credentials for a mesh and its clients: from `existing` where possible, else new ones. The caller
/// writes them to the Secrets.
///
/// # Errors
/// Signing fails.
pub(crate) fn reuse_or_issue(
    existing: &ExistingSecrets,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
    now: SystemTime,
) -> Result<ValidCredentials, TrustError> {
    let reusable = existing.token.as_ref().and_then(|secret| reusable_tokens(secret, keys, profile, now));
    let are_tokens_new = reusable.is_none();
    let tokens = match reusable {
        Some(tokens) => tokens,
        None => Tokens::issue(keys, profile, now)?,
    };

    // Only a shared certificate is issued here. Otherwise each pod requests its own.
    let mut certificate = None;
    let mut is_certificate_new = false;
    if profile.mode == CertificateMode::Shared {
        let reusable = existing
            .tls
            .as_ref()
            .and_then(|secret| reusable_certificate(secret, keys, profile.id, Lifetime::DEFAULT, now));
        is_certificate_new = reusable.is_none();
        certificate = match reusable {
            Some(stored) => Some(stored),
            None => Some(Certificate::issue(&keys.ca, profile.id, Lifetime::DEFAULT, now)?),
        };
    }
    // After a switch to a certificate for each pod, old pods still use the shared key.
    let has_unused_key = profile.mode == CertificateMode::PerPod { complete: true } && holds_key(existing, profile.uid);

    let clients = profile
        .clients
        .iter()
        .map(|client| clients::reuse_or_issue(existing.clients.get(&client.secret), keys, profile, client, now));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;

    let certificate_due = certificate.as_ref().map(|certificate| certificate.renew_at);
    let due = clients.iter().map(|client| client.renew_at).chain(certificate_due);
    let new_client_certificates = clients.iter().filter(|client| client.issued_certificate).count() as u64;
    let new_client_tokens = clients.iter().filter(|client| client.issued_token).count() as u64;
    Ok(ValidCredentials {
        renew_at: due.fold(tokens.pair.renew_at, SystemTime::min),
        not_after: certificate.as_ref().map(|certificate| certificate.not_after),
        issued_certificates: u64::from(is_certificate_new) + new_client_certificates,
        issued_tokens: u64::from(are_tokens_new) + new_client_tokens,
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
            peer_token: tokens.pair.peer.as_bytes().to_vec(),
            local_token: tokens.pair.local.as_bytes().to_vec(),
            clients: clients.into_iter().map(|client| client.credentials).collect(),
        },
    })
}

/// Whether the Secret NAME-tls holds a private key and belongs to the OverlayNode `uid`.
fn holds_key(existing: &ExistingSecrets, uid: &str) -> bool {
    existing.tls.as_ref().is_some_and(|secret| {
        let is_owned = owners::controller(secret).is_some_and(|owner| owner.uid == uid);
        is_owned && bytes(secret, build::TLS_KEY).is_some_and(|key| !key.is_empty())
    })
}

/// Tokens, with the JSON Web Key Set that verifies them.
struct Tokens {
    pair: TokenPair,
    verification_keys: String,
}

impl Tokens {
    /// Signs new peer and local tokens for the daemons.
    fn issue(keys: &InstallationKeys, profile: MeshProfile<'_>, now: SystemTime) -> Result<Self, TrustError> {
        let pair = TokenPair::mint(&keys.tokens, profile.id, profile.tenants, now)?;
        Ok(Self { pair, verification_keys: keys.token_keys.clone() })
    }
}

/// The tokens in `secret`, if they fit `keys` and `profile` and are not due for renewal.
fn reusable_tokens(
    secret: &Secret,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
    now: SystemTime,
) -> Option<Tokens> {
    let json = |text: &str| serde_json::from_str::<Value>(text).ok();
    // The Secret also has the keys that verify tokens, which must be the keys that are trusted now. Both sets are
    // compared as JSON, so that their formatting does not matter.
    let verification_keys = text(secret, build::TOKEN_KEYS)?;
    if json(verification_keys)? != json(&keys.token_keys)? {
        return None;
    }
    let peer = text(secret, build::PEER_TOKEN)?;
    let local = text(secret, build::LOCAL_TOKEN)?;
    let pair = TokenPair::parse(&keys.tokens, peer, local, profile.id, profile.tenants)?;
    let is_reusable = now < pair.renew_at;
    is_reusable.then(|| Tokens { pair, verification_keys: verification_keys.to_owned() })
}

#[cfg(test)]
mod tests;
