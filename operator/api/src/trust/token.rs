//! Signs and verifies capability tokens: JSON Web Tokens with the claims of [`overlay_protocol::grant`].

use std::fmt;

use jsonwebtoken::jwk::{Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use overlay_protocol::grant::{Claims, VersionedClaims};
use rcgen::{KeyPair, PKCS_ED25519};
use serde::Serialize;
use zeroize::Zeroizing;

use super::error::TrustError;

/// Length of a key id in hexadecimal digits.
const KEY_ID_LENGTH: usize = 16;

/// The Ed25519 key that signs tokens.
pub struct TokenRoot {
    key: Zeroizing<KeyPair>,
    kid: String,
    jwks: String,
}

impl TokenRoot {
    /// Generates a new key.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn generate() -> Result<Self, TrustError> {
        let what = "generating the token root's key";
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(|source| TrustError::Certificate { what, source })?;
        Self::new(key)
    }

    /// Parses a stored key.
    ///
    /// # Errors
    /// It cannot be parsed, or it is not an Ed25519 key.
    pub fn from_pem(key: &str) -> Result<Self, TrustError> {
        let what = "reading the token root's key";
        let key = KeyPair::from_pkcs8_pem_and_sign_algo(key, &PKCS_ED25519)
            .map_err(|source| TrustError::Certificate { what, source })?;
        Self::new(key)
    }

    fn new(key: KeyPair) -> Result<Self, TrustError> {
        let key = Zeroizing::new(key);
        let mut kid = blake3::hash(key.public_key_raw()).to_hex().to_string();
        kid.truncate(KEY_ID_LENGTH);
        let mut public = Jwk::from_decoding_key(&decoding_key(&key), Some(Algorithm::EdDSA))?;
        public.common.public_key_use = Some(PublicKeyUse::Signature);
        public.common.key_id = Some(kid.clone());
        let jwks = serde_json::to_string(&JwkSet { keys: vec![public] }).map_err(jsonwebtoken::errors::Error::from)?;
        Ok(Self { key, kid, jwks })
    }

    /// Returns the private key for [`Self::from_pem`], PKCS #8.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.key.serialize_pem())
    }

    /// The key's id. The header of each token contains it.
    #[must_use]
    pub fn kid(&self) -> &str {
        &self.kid
    }

    /// The public key as a JSON Web Key Set, with which daemons verify tokens.
    #[must_use]
    pub fn jwks(&self) -> String {
        self.jwks.clone()
    }

    /// Signs a token with these claims.
    ///
    /// # Errors
    /// The library rejects the key.
    pub fn mint(&self, claims: &impl Serialize) -> Result<Zeroizing<String>, TrustError> {
        let header = Header { kid: Some(self.kid.clone()), ..Header::new(Algorithm::EdDSA) };
        let key = EncodingKey::from_ed_der(self.key.serialized_der());
        Ok(Zeroizing::new(jsonwebtoken::encode(&header, claims, &key)?))
    }

    /// Verifies a token's signature and returns its claims. Accepts expired tokens.
    ///
    /// # Errors
    /// It is not a token, or another key signed it.
    pub fn verify(&self, token: &str) -> Result<Claims, TrustError> {
        self.verify_version(token).map(|token| token.claims)
    }

    /// Verifies a token's signature, and returns its claims and version. Accepts expired tokens.
    ///
    /// # Errors
    /// It is not a token, or another key signed it.
    pub fn verify_version(&self, token: &str) -> Result<VersionedClaims, TrustError> {
        let mut validation = Validation::new(Algorithm::EdDSA);
        validation.validate_exp = false;
        validation.validate_nbf = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        Ok(jsonwebtoken::decode::<VersionedClaims>(token.trim(), &decoding_key(&self.key), &validation)?.claims)
    }
}

/// Joins JSON Web Key Sets.
///
/// # Errors
/// One of them is not valid.
pub fn key_set<'a>(sets: impl Iterator<Item = &'a str>) -> Result<String, TrustError> {
    let sets = sets.map(serde_json::from_str).collect::<Result<Vec<JwkSet>, _>>();
    let joined = sets.map(|sets| JwkSet { keys: sets.into_iter().flat_map(|set| set.keys).collect() });
    Ok(joined.and_then(|set| serde_json::to_string(&set)).map_err(jsonwebtoken::errors::Error::from)?)
}

fn decoding_key(key: &KeyPair) -> DecodingKey {
    DecodingKey::from_ed_der(key.public_key_raw())
}

impl fmt::Debug for TokenRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenRoot").field("kid", &self.kid).finish_non_exhaustive()
    }
}
