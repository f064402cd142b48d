//! A certificate authority. A certificate has one name, the SPIFFE ID of its owner.
//!
//! Generated keys are Ed25519. The key of a CA that comes from elsewhere may also be ECDSA or RSA.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::Ed25519KeyPair;
use overlay_protocol::identity::SpiffeId;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_RSA_SHA256, PublicKeyData,
    SanType,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::{Pem, parse_x509_pem};
use zeroize::Zeroizing;

use super::error::TrustError;
use super::lifetime::CA_LIFETIME;
use super::request::RequestedKey;

/// Certificates are valid from this long before they are issued, for machines whose clock is behind.
const BACKDATE: Duration = Duration::from_secs(60);
/// How the subject of a generated CA begins.
const CA_NAME: &str = "overlay mesh CA";
/// The last line of a certificate, PEM.
const END_CERTIFICATE: &str = "-----END CERTIFICATE-----";

/// A certificate authority.
pub struct Ca {
    cert_pem: String,
    key: Zeroizing<KeyPair>,
}

/// A CA's certificate and key, to store them.
pub struct CaPem {
    /// The certificate, PEM.
    pub cert: String,
    /// The private key, PKCS #8, PEM.
    pub key: Zeroizing<String>,
}

/// A new certificate with its key.
pub struct Leaf {
    /// The certificate, PEM.
    pub cert_pem: String,
    /// The private key, PKCS #8, PEM.
    pub key_pem: Zeroizing<String>,
    /// When it becomes valid.
    pub not_before: SystemTime,
    /// When it expires.
    pub not_after: SystemTime,
}

/// A new certificate for a key that its owner generated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafCertificate {
    /// The certificate, PEM.
    pub cert_pem: String,
    /// When it becomes valid.
    pub not_before: SystemTime,
    /// When it expires.
    pub not_after: SystemTime,
}

/// The content of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafInfo {
    /// The SPIFFE ID, if it has exactly one.
    pub identity: Option<SpiffeId>,
    /// When it becomes valid.
    pub not_before: SystemTime,
    /// When it expires.
    pub not_after: SystemTime,
}

impl Ca {
    /// Generates a new CA, valid from `now` for [`CA_LIFETIME`].
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn generate(now: SystemTime) -> Result<Self, TrustError> {
        let key = new_key("generating the CA's key")?;
        let mut params = CertificateParams::default();
        params.not_before = (now - BACKDATE).into();
        params.not_after = (now + CA_LIFETIME).into();
        params.distinguished_name = DistinguishedName::new();
        // With the name of its predecessor, that one's certificates would be reported as forged, not as unknown.
        let suffix = blake3::hash(key.public_key_raw()).to_hex();
        params.distinguished_name.push(DnType::CommonName, format!("{CA_NAME} {}", &suffix[..8]));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&*key).map_err(failed("signing the CA's certificate"))?;
        Ok(Self { cert_pem: cert.pem(), key })
    }

    /// Whether a CA's certificate comes from [`Self::generate`].
    #[must_use]
    pub fn is_generated(cert: &str) -> bool {
        pem(cert).is_ok_and(|block| {
            x509(&block).is_ok_and(|cert| cert.issuer().to_string().starts_with(&format!("CN={CA_NAME}")))
        })
    }

    /// Parses a stored CA. The certificates that follow the first one are ignored: they belong to the issuers
    /// of an intermediate CA, whose other certificates no daemon may accept.
    ///
    /// # Errors
    /// Certificate or key cannot be parsed, or they do not match.
    pub fn from_pem(cert: &str, key: &str) -> Result<Self, TrustError> {
        let key = parse_key(key)?;
        let block = pem(cert)?;
        let parsed = x509(&block)?;
        if !parsed.is_ca() {
            return Err(TrustError::Parse("the certificate is not a CA certificate"));
        }
        if *parsed.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(TrustError::Parse("the CA's certificate and key do not match"));
        }
        let end = cert.find(END_CERTIFICATE).map_or(cert.len(), |at| at + END_CERTIFICATE.len());
        Ok(Self { cert_pem: format!("{}\n", &cert[..end]), key })
    }

    /// Returns certificate and key for [`Self::from_pem`].
    #[must_use]
    pub fn to_pem(&self) -> CaPem {
        CaPem { cert: self.cert_pem.clone(), key: Zeroizing::new(self.key.serialize_pem()) }
    }

    /// The certificate, PEM. Daemons accept certificates that this CA issued.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Generates a key and issues a certificate for it, valid from `now` for `lifetime`.
    ///
    /// # Errors
    /// The system has no randomness, or the CA's certificate is damaged.
    pub fn issue_leaf(&self, id: &SpiffeId, now: SystemTime, lifetime: Duration) -> Result<Leaf, TrustError> {
        let key = new_key("generating a leaf's key")?;
        let not_before = whole_seconds(now - BACKDATE);
        let not_after = whole_seconds(now + lifetime);
        let cert_pem = self.sign(&*key, id, not_before, not_after)?;
        Ok(Leaf { cert_pem, key_pem: Zeroizing::new(key.serialize_pem()), not_before, not_after })
    }

    /// Issues a certificate for a key that its owner generated. It becomes valid a little before `now`, and
    /// expires `lifetime` after that: Kubernetes rejects a longer one.
    ///
    /// # Errors
    /// The CA's certificate is damaged.
    pub fn issue_for_key(
        &self,
        key: &RequestedKey,
        id: &SpiffeId,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<LeafCertificate, TrustError> {
        let not_before = whole_seconds(now - BACKDATE);
        let not_after = whole_seconds(not_before + lifetime);
        let cert_pem = self.sign(&key.0, id, not_before, not_after)?;
        Ok(LeafCertificate { cert_pem, not_before, not_after })
    }

    fn sign(
        &self,
        key: &impl PublicKeyData,
        id: &SpiffeId,
        not_before: SystemTime,
        not_after: SystemTime,
    ) -> Result<String, TrustError> {
        const WHAT: &str = "issuing a leaf certificate";
        let mut params = CertificateParams::default();
        params.not_before = not_before.into();
        params.not_after = not_after.into();
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(id.as_str()).map_err(failed(WHAT))?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.cert_pem, &*self.key).map_err(failed(WHAT))?;
        Ok(params.signed_by(key, &issuer).map_err(failed(WHAT))?.pem())
    }

    /// Whether this CA issued the certificate.
    #[must_use]
    pub fn has_issued(&self, cert_pem: &str) -> bool {
        let (Ok(ca), Ok(leaf)) = (pem(&self.cert_pem), pem(cert_pem)) else { return false };
        let (Ok(ca), Ok(leaf)) = (x509(&ca), x509(&leaf)) else { return false };
        leaf.verify_signature(Some(ca.public_key())).is_ok()
    }
}

impl LeafInfo {
    /// When it was issued, if a [`Ca`] has issued it.
    #[must_use]
    pub fn issued_at(&self) -> SystemTime {
        self.not_before + BACKDATE
    }

    /// Parses a certificate of any CA.
    ///
    /// # Errors
    /// It is not a valid certificate.
    pub fn parse(cert_pem: &str) -> Result<Self, TrustError> {
        let block = pem(cert_pem)?;
        let cert = x509(&block)?;
        let names = cert.subject_alternative_name().ok().flatten().map(|ext| &ext.value.general_names);
        let identity = match names.map(Vec::as_slice) {
            Some([GeneralName::URI(uri)]) => uri.parse().ok(),
            _ => None,
        };
        let at = |t: i64| UNIX_EPOCH + Duration::from_secs(u64::try_from(t).unwrap_or(0));
        let validity = cert.validity();
        Ok(Self {
            identity,
            not_before: at(validity.not_before.timestamp()),
            not_after: at(validity.not_after.timestamp()),
        })
    }
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ca").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

impl fmt::Debug for CaPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CaPem").field("cert", &self.cert).finish_non_exhaustive()
    }
}

impl fmt::Debug for Leaf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaf")
            .field("cert_pem", &self.cert_pem)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

/// Generates a key in version 1 of PKCS #8. rcgen would use version 2, which OpenSSL cannot read.
fn new_key(what: &'static str) -> Result<Zeroizing<KeyPair>, TrustError> {
    let random = |_| failed(what)(rcgen::Error::RingUnspecified);
    let key = Ed25519KeyPair::generate().and_then(|key| key.to_pkcs8v1()).map_err(random)?;
    KeyPair::try_from(key.as_ref()).map(Zeroizing::new).map_err(failed(what))
}

/// Parses the key of a CA. P-521 is not accepted because x509-parser cannot verify its signatures.
fn parse_key(text: &str) -> Result<Zeroizing<KeyPair>, TrustError> {
    const ERROR: TrustError = TrustError::Parse(
        "the CA's key must be an unencrypted Ed25519, ECDSA (P-256 or P-384) or RSA (2048 bits or more) key in PEM format: PKCS #8, SEC 1 or PKCS #1",
    );
    let accepted = [&PKCS_ED25519, &PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384, &PKCS_RSA_SHA256];
    // openssl writes a block with the parameters of the curve before an ECDSA key.
    let is_key = |block: &Pem| ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"].contains(&&*block.label);
    let block = Pem::iter_from_buffer(text.as_bytes()).flatten().find(is_key).ok_or(ERROR)?;
    let der = Zeroizing::new(block.contents);
    let key = KeyPair::try_from(der.as_slice()).map(Zeroizing::new).map_err(|_| ERROR)?;
    if accepted.contains(&key.algorithm()) { Ok(key) } else { Err(ERROR) }
}

fn failed(what: &'static str) -> impl Fn(rcgen::Error) -> TrustError {
    move |source| TrustError::Certificate { what, source }
}

fn pem(text: &str) -> Result<Pem, TrustError> {
    match parse_x509_pem(text.as_bytes()) {
        Ok((_, block)) if block.label == "CERTIFICATE" => Ok(block),
        _ => Err(TrustError::Parse("the text is not a certificate in PEM format")),
    }
}

fn x509(block: &Pem) -> Result<X509Certificate<'_>, TrustError> {
    block.parse_x509().map_err(|_| TrustError::Parse("the certificate cannot be parsed"))
}

/// Rounds down to whole seconds, as in a certificate.
fn whole_seconds(at: SystemTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}
