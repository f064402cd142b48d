//! When a credential is valid.

use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::pem;

/// The period in which a certificate or a token is valid, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Its start.
    pub not_before_ms: u64,
    /// Its end.
    pub not_after_ms: u64,
}

impl Validity {
    /// That of the first certificate in a PEM text. Nothing is verified, so this also works after it has expired.
    pub(super) fn of_certificate(content: &[u8]) -> Option<Self> {
        let chain = pem::certificates(content).ok()?;
        let (_, certificate) = X509Certificate::from_der(chain.first()?).ok()?;
        let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000);
        let validity = certificate.validity();
        Some(Self { not_before_ms: ms(validity.not_before), not_after_ms: ms(validity.not_after) })
    }
}
