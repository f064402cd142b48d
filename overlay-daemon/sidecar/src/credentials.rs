//! When the credentials of a client expire. Their files may be replaced at any time, so nothing is cached.

use std::sync::Arc;

use overlay_client::{Tls, TokenFile, UnverifiedClaims};
use overlay_transport::credentials::{CertificateInUse, ClientKeyReader, Validity};
use overlay_transport::system::clock::Clock;

/// The files of a client that expire.
#[derive(Clone, Debug)]
pub struct CredentialFiles {
    /// Its certificate, key and CAs.
    pub tls: Tls,
    /// The client's own reader of those files, which may still use an earlier certificate.
    pub reader: Arc<ClientKeyReader>,
    /// The token that belongs to the certificate, if its file is known.
    pub token: Option<TokenFile>,
}

impl CredentialFiles {
    /// The certificate with which the client would connect now, if it has one.
    #[must_use]
    pub fn certificate(&self) -> Option<CertificateInUse> {
        self.reader.certificate_in_use(&self.tls, Clock::start().unix_ms())
    }

    /// The validity of that certificate or of the token, whichever expires first. None if one of them is unusable.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        let certificate = self.certificate()?.validity;
        let Some(file) = &self.token else { return Some(certificate) };
        let claims = UnverifiedClaims::of(&file.read().ok()?);
        let token = Validity {
            not_before_ms: claims.nbf?.saturating_mul(1_000),
            not_after_ms: claims.exp?.saturating_mul(1_000),
        };
        Some(std::cmp::min_by_key(certificate, token, |validity| validity.not_after_ms))
    }
}
