//! The identity and expiry of a certificate. Signatures are checked elsewhere.

use overlay_protocol::identity::SpiffeId;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// What a leaf certificate says of its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// Its only URI SAN.
    pub identity: SpiffeId,
    /// When it expires, in milliseconds since 1970.
    pub not_after_ms: u64,
}

/// Why a certificate has no usable identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// There is no certificate, or it cannot be parsed.
    #[error("the certificate cannot be read")]
    Unreadable,
    /// There is no URI SAN, or more than one.
    #[error("the certificate has {0} URI SANs, must have exactly one")]
    Count(usize),
    /// The URI SAN is not an identity of this system.
    #[error(
        "the certificate's URI SAN is not spiffe://TRUST-DOMAIN/ns/NAMESPACE/overlaynode/NAME[/pod/POD] or …/client/NAME"
    )]
    NotSpiffe,
}

impl Leaf {
    /// Reads the first certificate of a chain.
    ///
    /// # Errors
    /// It is missing or malformed, or does not have exactly one identity.
    pub fn of_chain(chain: Option<&[CertificateDer<'_>]>) -> Result<Self, IdentityError> {
        let der = chain.and_then(<[_]>::first).ok_or(IdentityError::Unreadable)?;
        let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| IdentityError::Unreadable)?;
        if !rest.is_empty() {
            return Err(IdentityError::Unreadable);
        }
        let names = certificate.subject_alternative_name().map_err(|_| IdentityError::Unreadable)?;
        let uris = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        let uris: Vec<&str> = uris.collect();
        let [uri] = uris[..] else { return Err(IdentityError::Count(uris.len())) };
        let identity = uri.parse().map_err(|_| IdentityError::NotSpiffe)?;
        let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
        Ok(Self { identity, not_after_ms: seconds.saturating_mul(1_000) })
    }
}
