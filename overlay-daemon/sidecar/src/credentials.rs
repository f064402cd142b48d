//! When the credentials of a client expire. Their files may be replaced at any time, so nothing is cached.

use std::path::PathBuf;

use overlay_client::{TokenFile, UnverifiedClaims};
use overlay_transport::credentials::Validity;

/// The files of a client that expire.
#[derive(Clone, Debug)]
pub struct CredentialFiles {
    /// Its certificate.
    pub certificate: PathBuf,
    /// The token that belongs to the certificate, if its file is known.
    pub token: Option<TokenFile>,
}

impl CredentialFiles {
    /// The validity of the one that expires first. None if one of them cannot be read.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        let certificate = Validity::of_certificate(&self.certificate)?;
        let Some(file) = &self.token else { return Some(certificate) };
        let claims = UnverifiedClaims::of(&file.read().ok()?);
        let token = Validity {
            not_before_ms: claims.nbf?.saturating_mul(1_000),
            not_after_ms: claims.exp?.saturating_mul(1_000),
        };
        Some(std::cmp::min_by_key(certificate, token, |validity| validity.not_after_ms))
    }
}
