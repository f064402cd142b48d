//! Reads credentials from a Secret, and decides whether the stored certificate can be reused.
//!
//! Every reconciliation builds the Secrets of a mesh and of its clients again. Reusing the certificate keeps a Secret
//! unchanged, so nothing has to be written. If the certificate can't be reused, the caller issues a new one.

use std::time::SystemTime;

use k8s_openapi::api::core::v1::Secret;
use overlay_api::build;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::trust::{Ca, LeafInfo, Lifetime, TrustError, Zeroizing};
use overlay_protocol::identity::SpiffeId;

/// A certificate with its private key, both as PEM.
pub(super) struct Certificate {
    pub(super) certificate: String,
    pub(super) key: Zeroizing<String>,
    pub(super) not_after: SystemTime,
    /// When renewal is due: after a third of the lifetime. Renewal can then fail for long before the certificate
    /// expires.
    pub(super) renew_at: SystemTime,
}

impl Certificate {
    /// Creates a private key, and a certificate for it with the identity `id`.
    pub(super) fn issue(ca: &Ca, id: &SpiffeId, lifetime: Lifetime, now: SystemTime) -> Result<Self, TrustError> {
        let valid_for = lifetime.expiry(now).duration_since(now).unwrap_or_default();
        let leaf = ca.issue_leaf(id, now, valid_for)?;
        Ok(Self {
            certificate: leaf.cert_pem,
            key: leaf.key_pem,
            not_after: leaf.not_after,
            renew_at: lifetime.renewal(now),
        })
    }
}

/// The certificate in `secret`, if the signing CA has issued it for `id` and `lifetime`, and it is not due for renewal.
/// The Secret must also have the matching private key, and the current bundle of trusted CAs.
///
/// A missing or unreadable part gives None too, and is no error: a new certificate repairs the Secret.
pub(super) fn reusable_certificate(
    secret: &Secret,
    keys: &InstallationKeys,
    id: &SpiffeId,
    lifetime: Lifetime,
    now: SystemTime,
) -> Option<Certificate> {
    let certificate = text(secret, build::TLS_CERTIFICATE)?;
    let key = text(secret, build::TLS_KEY)?;
    let info = LeafInfo::parse(certificate).ok()?;
    let renew_at = lifetime.renewal(info.issued_at());
    let is_valid = text(secret, build::TLS_CA)? == keys.ca_bundle
        && info.identity.as_ref() == Some(id)
        && info.not_after == lifetime.expiry(info.issued_at())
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

/// Whether the private `key` belongs to the public key in `certificate`. False if either is not valid PEM.
fn is_key_of(key: &str, certificate: &str) -> bool {
    let Ok(key) = rcgen::KeyPair::from_pem(key) else { return false };
    let key = Zeroizing::new(key);
    let Ok((_, block)) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()) else { return false };
    block.parse_x509().is_ok_and(|cert| *cert.public_key().subject_public_key.data == *key.public_key_raw())
}

/// The content of the Secret's data under the name `key`.
pub(super) fn bytes<'a>(secret: &'a Secret, key: &str) -> Option<&'a [u8]> {
    secret.data.as_ref()?.get(key).map(|b| b.0.as_slice())
}

/// Like `bytes`, but None also if the content is not UTF-8.
pub(super) fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    std::str::from_utf8(bytes(secret, key)?).ok()
}
