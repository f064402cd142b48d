//! The certificates and tokens of a mesh's clients.
//!
//! A client is a program in another pod, such as a sidecar. Its Secret has a certificate that proves its identity, and
//! a token that lists its permissions. Each of the two is reused until it is invalid or due for renewal.

use std::time::SystemTime;

use k8s_openapi::api::core::v1::Secret;
use overlay_api::build::{ClientCredentials, MeshClient, SOCKET_TOKEN};
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::trust::{ClientToken, LeafInfo, Lifetime, TrustError};

use super::profile::MeshProfile;
use super::stored::{Certificate, reusable_certificate, text};

/// Valid credentials of one client. No `Debug`: they contain a private key.
pub(crate) struct ValidClient {
    /// The content of its Secret.
    pub credentials: ClientCredentials,
    /// When certificate or token is due for renewal.
    pub renew_at: SystemTime,
    /// Whether the certificate was issued now, rather than reused.
    pub issued_certificate: bool,
    /// Whether the token was issued now, rather than reused.
    pub issued_token: bool,
}

/// Returns valid credentials for `client`: from its `existing` Secret where possible, else new ones.
///
/// `secret` is the name of the client's Secret.
pub(crate) fn reuse_or_issue(
    existing: Option<&Secret>,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
    MeshClient { secret, client, lifetime }: &MeshClient<'_>,
    now: SystemTime,
) -> Result<ValidClient, TrustError> {
    let lifetime = match lifetime {
        Some(length) => Lifetime::bounded(*length, LeafInfo::parse(keys.ca.cert_pem())?.not_after),
        None => Lifetime::DEFAULT,
    };

    let reusable_certificate =
        existing.and_then(|secret| reusable_certificate(secret, keys, &client.id, lifetime, now));
    // `parse` returns None if another key has signed the token, or if a new token would have other claims. So changed
    // permissions lead to a new token.
    let reusable_token = existing.and_then(|secret| {
        let stored = text(secret, SOCKET_TOKEN)?;
        let token = ClientToken::parse(&keys.tokens, profile.id, profile.tenants, client, lifetime, stored);
        token.filter(|token| now < token.renew_at)
    });

    let issued_certificate = reusable_certificate.is_none();
    let certificate = match reusable_certificate {
        Some(certificate) => certificate,
        None => Certificate::issue(&keys.ca, &client.id, lifetime, now)?,
    };
    let issued_token = reusable_token.is_none();
    let token = match reusable_token {
        Some(token) => token,
        None => ClientToken::mint(&keys.tokens, profile.id, profile.tenants, client, lifetime, now)?,
    };
    Ok(ValidClient {
        renew_at: certificate.renew_at.min(token.renew_at),
        issued_certificate,
        issued_token,
        credentials: ClientCredentials {
            secret: secret.clone(),
            certificate: certificate.certificate.into(),
            key: certificate.key.as_bytes().to_vec(),
            token: token.token.as_bytes().to_vec(),
        },
    })
}
