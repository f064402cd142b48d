//! The CA and the token root of daemons that a test starts itself. They sign any certificate and any claims,
//! also invalid ones. They share no code with the operator's, so that no mistake hides in both.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use aws_lc_rs::signature::Ed25519KeyPair;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use overlay_protocol::grant::Claims;
use overlay_protocol::identity::{TenantId, TopicFilter};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519, PublicKeyData, SanType, SigningKey,
};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use serde_json::{Value, json};

/// SPIFFE id of the daemons under test, and the audience of their tokens.
pub const NODE: &str = "spiffe://overlay.test/ns/test/overlaynode/target";
/// Lifetime of certificates and tokens.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Common name of the CA. An attacker may give its own CA the same name.
pub const CA_NAME: &str = "overlay test CA";

/// A CA and a token root, both with new keys.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    ca: CertificateDer<'static>,
    ca_pem: String,
    token_key: KeyPair,
}

impl Authority {
    /// Generates the keys.
    ///
    /// # Errors
    /// The system provides no randomness.
    pub fn new() -> Result<Self> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let params = ca_params();
        let certificate = params.self_signed(&key)?;
        Ok(Self {
            ca: certificate.der().clone(),
            ca_pem: certificate.pem(),
            issuer: Issuer::new(params, key),
            token_key: KeyPair::generate_for(&PKCS_ED25519)?,
        })
    }

    /// The certificate of the CA, in PEM.
    #[must_use]
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The certificate of the CA, in DER.
    #[must_use]
    pub fn ca_der(&self) -> &CertificateDer<'static> {
        &self.ca
    }

    /// Signs any certificate, for any key.
    ///
    /// # Errors
    /// The parameters cannot be encoded.
    pub fn issue(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<rcgen::Certificate> {
        Ok(params.signed_by(key, &self.issuer)?)
    }

    /// A certificate for `id` and its private key, both in PEM.
    ///
    /// # Errors
    /// The id is no URI.
    pub fn leaf_pem(&self, id: &str) -> Result<(String, String)> {
        // PKCS #8 version 1, which OpenSSL reads too.
        let key = Ed25519KeyPair::generate().and_then(|key| key.to_pkcs8v1()).context("generating a key")?;
        let key = KeyPair::try_from(key.as_ref())?;
        Ok((self.issue(&leaf_params(id)?, &key)?.pem(), key.serialize_pem()))
    }

    /// A certificate for `id` with its private key, for rustls.
    ///
    /// # Errors
    /// The id is no URI.
    pub fn leaf(&self, id: &str) -> Result<Arc<CertifiedKey>> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let certificate = self.issue(&leaf_params(id)?, &key)?;
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], any_supported_type(&key)?)))
    }

    /// The public key of the token root, as a JSON Web Key Set.
    #[must_use]
    pub fn jwks(&self) -> String {
        let x = URL_SAFE_NO_PAD.encode(self.token_key.public_key_raw());
        json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": self.kid(), "x": x}]})
            .to_string()
    }

    /// Key id of the token root (`overlay-daemon/docs/client-protocol.md`, Tokens).
    #[must_use]
    pub fn kid(&self) -> String {
        blake3::hash(self.token_key.public_key_raw()).to_hex()[..16].to_owned()
    }

    /// Signs a token.
    ///
    /// # Errors
    /// The claims cannot be encoded.
    pub fn token(&self, claims: &Claims) -> Result<Bytes> {
        let header = json!({"alg": "EdDSA", "typ": "JWT", "kid": self.kid()});
        self.sign(&header, &serde_json::to_value(claims)?)
    }

    /// Signs a token with any header and any claims.
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn sign(&self, header: &Value, claims: &Value) -> Result<Bytes> {
        self.sign_text(&header.to_string(), &claims.to_string())
    }

    /// Signs a token of any two texts, JSON or not.
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn sign_text(&self, header: &str, claims: &str) -> Result<Bytes> {
        let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = URL_SAFE_NO_PAD.encode(self.token_key.sign(text.as_bytes())?);
        Ok(Bytes::from(format!("{text}.{signature}")))
    }

    /// Claims that allow `sub` everything that a client may do at [`NODE`].
    ///
    /// # Errors
    /// The system clock is before 1970.
    pub fn claims(sub: &str) -> Result<Claims> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        Ok(Claims {
            aud: NODE.parse()?,
            sub: sub.to_owned(),
            tenants: vec![TenantId(0)],
            publish: vec![TopicFilter::all()],
            subscribe: vec![TopicFilter::all()],
            objects: overlay_protocol::grant::ObjectRights::ALL,
            values: overlay_protocol::grant::ValueRights::all(),
            admin: true,
            nbf: now,
            exp: now + LIFETIME.as_secs(),
        })
    }
}

/// Changes the signature of a token.
#[must_use]
pub fn forge(token: &Bytes) -> Bytes {
    let mut forged = token.to_vec();
    // Not the last character: some of its bits are padding.
    let middle = forged.len() - 43;
    forged[middle] = if forged[middle] == b'A' { b'B' } else { b'A' };
    forged.into()
}

/// Parameters of a CA certificate.
#[must_use]
pub fn ca_params() -> CertificateParams {
    let mut params = within_lifetime(CertificateParams::default());
    params.distinguished_name.push(DnType::CommonName, CA_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Parameters of a certificate for `id`.
///
/// # Errors
/// The id is no URI.
pub fn leaf_params(id: &str) -> Result<CertificateParams> {
    let mut params = within_lifetime(CertificateParams::default());
    params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    Ok(params)
}

fn within_lifetime(mut params: CertificateParams) -> CertificateParams {
    let now = SystemTime::now();
    params.not_before = (now - Duration::from_secs(60)).into();
    params.not_after = (now + LIFETIME).into();
    params.distinguished_name = DistinguishedName::new();
    params
}
