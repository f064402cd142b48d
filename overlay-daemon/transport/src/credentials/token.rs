//! The public keys of capability tokens, and the check of a token's signature. What a token allows is
//! decided by `overlay_protocol::grant`. A daemon cannot issue tokens.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation, decode, decode_header};
use overlay_protocol::grant::{Claims, TokenKey, VersionedClaims};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::files::{KeyFile, KmsError};

/// The most keys in a set.
pub const MAX_TOKEN_KEYS: usize = 64;

/// The claims of a token, its version, and the key that signed it.
pub(super) type SignedClaims = (Arc<Claims>, u16, TokenKey);

/// The public keys whose tokens are trusted, by key id.
pub struct TokenKeys(HashMap<String, (TokenKey, DecodingKey)>);

/// A JSON Web Key Set (RFC 7517), reduced to the members that are used.
#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Jwk>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    crv: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    kid: Option<String>,
    x: Option<String>,
    /// The private key, which must not be here.
    d: Option<IgnoredAny>,
}

impl TokenKeys {
    /// Parses a key set, which may hold Ed25519 signature keys only.
    ///
    /// # Errors
    /// What is wrong with it, without a quote from the file.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        // Position only: the parser's own message could quote the file.
        let set: Jwks = serde_json::from_slice(text).map_err(|e| {
            let line = e.line();
            let column = e.column();
            format!("is not a JSON Web Key Set (line {line}, column {column}), as 'overlay-operator token keys' prints")
        })?;
        if set.keys.is_empty() || set.keys.len() > MAX_TOKEN_KEYS {
            return Err(format!("holds {} keys, must hold 1 to {MAX_TOKEN_KEYS}", set.keys.len()));
        }
        let mut keys = HashMap::with_capacity(set.keys.len());
        for (index, jwk) in set.keys.into_iter().enumerate() {
            let (kid, key) = jwk.decode().map_err(|message| format!("key {}: {message}", index + 1))?;
            if keys.insert(kid, key).is_some() {
                return Err(format!("key {}: another key has the same \"kid\"", index + 1));
            }
        }
        Ok(Self(keys))
    }

    /// All keys.
    #[must_use]
    pub fn all(&self) -> BTreeSet<TokenKey> {
        self.0.values().map(|(key, _)| *key).collect()
    }

    /// Verifies the signature of `token` and returns its claims.
    ///
    /// # Errors
    /// 401 with the first thing that is wrong.
    pub fn verify(&self, token: &[u8]) -> Result<SignedClaims, Rejection> {
        let unauthorized = |message| Rejection::new(Status::Unauthorized, message);
        let header = decode_header(token).map_err(|_| unauthorized("the token cannot be read"))?;
        if header.alg != Algorithm::EdDSA {
            return Err(unauthorized("the token is not signed with EdDSA"));
        }
        if !is_plain(&header) {
            return Err(unauthorized("the token's header has unsupported members"));
        }
        let key = header.kid.and_then(|kid| self.0.get(&kid));
        let (id, key) = key.ok_or_else(|| unauthorized("the token's key is not known"))?;
        let mut validation = Validation::new(Algorithm::EdDSA);
        // `Grant` checks audience, subject and times, by the daemon's own clock.
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let token = decode::<VersionedClaims>(token, key, &validation).map_err(|error| {
            use jsonwebtoken::errors::ErrorKind::{Base64, InvalidSignature};
            match error.kind() {
                // Base64: the signature's. The claims are decoded only when the signature is valid.
                InvalidSignature | Base64(_) => unauthorized("the token's signature is not valid"),
                _ => unauthorized("the token's claims cannot be read"),
            }
        })?;
        let VersionedClaims { claims, version } = token.claims;
        Ok((Arc::new(claims), version, *id))
    }
}

/// Whether a header has no members but `alg`, `typ` and `kid`. A key or certificate inside a token is
/// never used, and a `crit` member is never ignored.
fn is_plain(header: &Header) -> bool {
    let Header { typ, alg: _, cty, jku, jwk, kid: _, x5u, x5c, x5t, x5t_s256, crit, enc, zip, url, nonce, extras } =
        header;
    let strings = [cty, jku, x5u, x5t, x5t_s256, url, nonce];
    typ.as_deref().is_none_or(|typ| typ == "JWT")
        && strings.iter().all(|member| member.is_none())
        && jwk.is_none()
        && x5c.is_none()
        && crit.is_none()
        && enc.is_none()
        && zip.is_none()
        && extras.inner().is_empty()
}

impl Jwk {
    fn decode(self) -> Result<(String, (TokenKey, DecodingKey)), String> {
        if self.d.is_some() {
            return Err("is a private key; a daemon accepts public keys only".into());
        }
        let optional = |member: Option<String>, expected: &str| member.is_none_or(|member| member == expected);
        let ed25519 = self.kty == "OKP" && self.crv.as_deref() == Some("Ed25519");
        if !ed25519 || !optional(self.alg, "EdDSA") || !optional(self.usage, "sig") {
            return Err("must have kty OKP, crv Ed25519, alg EdDSA and use sig".into());
        }
        let kid = self.kid.filter(|kid| (1..=128).contains(&kid.len()));
        let kid = kid.ok_or_else(|| "\"kid\" must be 1 to 128 bytes".to_owned())?;
        let key = DecodingKey::from_ed_components(self.x.as_deref().unwrap_or_default()).ok();
        let key = key.and_then(|key| Some((TokenKey(key.try_get_as_bytes().ok()?.try_into().ok()?), key)));
        Ok((kid, key.ok_or_else(|| "\"x\" must be 32 bytes in base64url".to_owned())?))
    }
}

/// Checks the signature of `token` with the key set in a file. The inner result says why the signature
/// is rejected. Errors name the file as `field`.
///
/// # Errors
/// The key set cannot be read or used.
pub fn verify_signature(field: &'static str, path: &Path, token: &[u8]) -> Result<Result<(), &'static str>, KmsError> {
    let file = KeyFile { field, path };
    let keys = TokenKeys::parse(&file.read()?).map_err(|message| file.invalid(message))?;
    Ok(keys.verify(token).map(drop).map_err(|rejection| rejection.message))
}
