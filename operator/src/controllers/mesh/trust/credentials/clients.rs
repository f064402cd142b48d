//! The certificates and tokens of a mesh's clients.

use std::borrow::Cow;
use std::time::SystemTime;

use k8s_openapi::api::core::v1::Secret;

use super::stored::{Certificate, reusable_certificate, text};
use super::subject::Subject;
use crate::build::{ClientCredentials, MeshClient, SOCKET_TOKEN};
use crate::key_secrets::InstallationKeys;
use crate::trust::{ClientToken, TrustError};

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

/// Returns valid credentials for `client`: from `existing` where possible, else new ones.
pub(crate) fn reuse_or_issue(
    existing: Option<&Secret>,
    keys: &InstallationKeys,
    subject: Subject<'_>,
    MeshClient { secret, client }: &MeshClient<'_>,
    now: SystemTime,
) -> Result<ValidClient, TrustError> {
    let mut permissions = client.permissions.clone().into_owned();
    if !subject.allows_objects_and_values() {
        (permissions.objects, permissions.values) = Default::default();
    }
    let client = &crate::trust::Client { id: client.id.clone(), permissions: Cow::Owned(permissions) };
    let certificate = existing.and_then(|secret| reusable_certificate(secret, keys, &client.id, now));
    let token = existing.and_then(|secret| {
        let token = ClientToken::parse(&keys.tokens, subject.id, subject.tenants, client, text(secret, SOCKET_TOKEN)?);
        token.filter(|token| now < token.renew_at)
    });
    let issued_certificate = certificate.is_none();
    let issued_token = token.is_none();
    let certificate = certificate.map_or_else(|| Certificate::issue(&keys.ca, &client.id, now), Ok)?;
    let mint = || ClientToken::mint(&keys.tokens, subject.id, subject.tenants, client, now);
    let token = token.map_or_else(mint, Ok)?;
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
