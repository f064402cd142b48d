//! Capability tokens: the file that contains one, and the claims that a client needs to know.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use overlay_protocol::identity::SpiffeId;
use overlay_transport::credentials::{self, KmsError};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// A file that contains a capability token. Whoever issues the token replaces the file's content
/// before the token expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFile {
    /// What errors call the file, such as the option that named it.
    pub label: &'static str,
    /// Where the file is.
    pub path: PathBuf,
}

impl TokenFile {
    /// Reads the current token.
    ///
    /// # Errors
    /// The file cannot be read or does not contain a token.
    pub fn read(&self) -> Result<Bytes, KmsError> {
        credentials::read_token(self.label, &self.path)
    }
}

/// What a client presents to publish or subscribe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// The current content of a file. When it expires, the client goes on with the next one.
    File(TokenFile),
    /// This token. When it expires, the client can't go on.
    Fixed(FixedToken),
}

impl Token {
    /// Reads the token.
    ///
    /// # Errors
    /// The file cannot be read or does not contain a token.
    pub fn read(&self) -> Result<Bytes, KmsError> {
        match self {
            Self::File(file) => file.read(),
            Self::Fixed(token) => Ok(token.0.clone()),
        }
    }
}

impl From<TokenFile> for Token {
    fn from(file: TokenFile) -> Self {
        Self::File(file)
    }
}

/// A token that an application got elsewhere. Debug output doesn't show it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct FixedToken(Bytes);

impl FixedToken {
    /// Checks the form of a token. Only the daemon verifies its signature.
    ///
    /// # Errors
    /// Says what is wrong, as in "holds 3000 bytes, a token has at most 2048".
    pub fn parse(token: &[u8]) -> Result<Self, String> {
        credentials::parse_token(token).map(Self)
    }
}

impl std::fmt::Debug for FixedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FixedToken")
    }
}

/// Claims of a token whose signature was not verified: only the daemon does that. A client uses
/// them to find out when to renew the token, and which daemon may see it.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
pub struct UnverifiedClaims {
    /// The identity of the daemons that accept the token.
    #[serde(default)]
    pub aud: Option<SpiffeId>,
    /// Who may present the token: a SPIFFE id, or `local`.
    #[serde(default)]
    pub sub: Option<String>,
    /// The start of the token's lifetime, in seconds since 1970.
    #[serde(default)]
    pub nbf: Option<u64>,
    /// The end of the token's lifetime, in seconds since 1970.
    #[serde(default)]
    pub exp: Option<u64>,
}

impl UnverifiedClaims {
    /// Reads the claims of `token`. All are `None` if it cannot be decoded.
    #[must_use]
    pub fn of(token: &[u8]) -> Self {
        decode_claims(token).unwrap_or_default()
    }
}

/// Decodes the claims of a token without verifying its signature. None if it is no JWT, or its claims are no `T`.
///
/// This is public for the sidecar and the command line. Any version may change it.
#[doc(hidden)]
#[must_use]
pub fn decode_claims<T: DeserializeOwned>(token: &[u8]) -> Option<T> {
    let payload = token.split(|byte| *byte == b'.').nth(1)?;
    let json = URL_SAFE_NO_PAD.decode(payload).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audience_is_read_from_the_token() {
        let token = |claims: &str| format!("h.{}.s", URL_SAFE_NO_PAD.encode(claims));
        let id = "spiffe://overlay.local/ns/default/overlaynode/mesh";
        let complete = token(&format!(r#"{{"aud":"{id}","sub":"x"}}"#));
        assert_eq!(UnverifiedClaims::of(complete.as_bytes()).aud, Some(id.parse().unwrap()));
        for bad in [token("{}"), token(r#"{"aud":"mesh"}"#), "a.b.c".to_owned(), "a".to_owned()] {
            assert_eq!(UnverifiedClaims::of(bad.as_bytes()).aud, None, "{bad}");
        }
    }
}
