//! Tries a CA before it is used. An administrator's may be valid, and still yield certificates that no daemon accepts.

use std::error::Error;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use overlay_protocol::identity::SpiffeId;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, RootCertStore};

use super::ca::Ca;
use super::error::TrustError;
use super::lifetime::LEAF_LIFETIME;

/// Issues a certificate, and verifies it with the library that daemons use.
///
/// # Errors
/// Daemons would refuse it. The message names the likely cause.
pub fn try_ca(ca: &Ca, now: SystemTime) -> Result<(), TrustError> {
    issue_and_verify(ca, now).map_err(|error| {
        let advice = match error.downcast_ref() {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                "whose name has no attribute twice, as DC=com,DC=example has"
            }
            _ => "with a plain name such as CN=overlay, and without name constraints",
        };
        TrustError::UselessCa { error: error.to_string(), advice }
    })
}

fn issue_and_verify(ca: &Ca, now: SystemTime) -> Result<(), Box<dyn Error>> {
    // Any identity will do: the library refuses every URI under a constraint on URIs.
    let leaf = ca.issue_leaf(&SpiffeId::overlay_node("trial.invalid", "trial", "trial")?, now, LEAF_LIFETIME)?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.cert_pem().as_bytes())?)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
    let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH)?);
    verifier.verify_client_cert(&CertificateDer::from_pem_slice(leaf.cert_pem.as_bytes())?, &[], now)?;
    Ok(())
}
