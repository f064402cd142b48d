//! Parses certificate requests (PKCS #10), as the kubelet sends them for a pod.
//!
//! Only the public key and its signature count. The operator decides everything else in the certificate.

use std::fmt;

use rcgen::SubjectPublicKeyInfo;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

/// Ed25519 (RFC 8410, section 3).
const ED25519: &str = "1.3.101.112";

/// The public key of a request. The signature proves that the requester has the private key.
pub struct RequestedKey(pub(super) SubjectPublicKeyInfo);

/// A request that cannot get a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// It cannot be parsed.
    #[error("the request is not a valid PKCS #10 request")]
    Unreadable,
    /// The key has another algorithm.
    #[error("the key must be Ed25519: set keyType to ED25519")]
    KeyType,
    /// The signature does not match the key.
    #[error("the request is not signed with its own key")]
    Unproven,
}

impl RequestedKey {
    /// Parses a request in DER format.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub fn parse(der: &[u8]) -> Result<Self, RequestError> {
        let (rest, request) = X509CertificationRequest::from_der(der).map_err(|_| RequestError::Unreadable)?;
        if !rest.is_empty() {
            return Err(RequestError::Unreadable);
        }
        let key = &request.certification_request_info.subject_pki;
        if key.algorithm.algorithm.to_id_string() != ED25519 {
            return Err(RequestError::KeyType);
        }
        request.verify_signature().map_err(|_| RequestError::Unproven)?;
        SubjectPublicKeyInfo::from_der(key.raw).map(Self).map_err(|_| RequestError::Unreadable)
    }
}

impl fmt::Debug for RequestedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RequestedKey")
    }
}
