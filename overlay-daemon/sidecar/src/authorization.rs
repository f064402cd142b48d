//! The capability token of a request.

use std::sync::OnceLock;

use axum::extract::FromRequestParts;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use overlay_client::{FixedToken, Token, decode_claims};
use overlay_protocol::grant::Claims;

use super::problem::Problem;

const HOW: &str = "send the header 'Authorization: Bearer TOKEN', with the content of the file $OVERLAY_TOKEN_FILE";

/// The token in the header `Authorization`. The daemon verifies it.
#[derive(Debug)]
pub(super) struct BearerToken {
    token: Token,
    hash: OnceLock<blake3::Hash>,
}

impl BearerToken {
    pub(super) fn parse(text: &[u8]) -> Result<Self, Problem> {
        let unauthorized = |error| Problem::new(StatusCode::UNAUTHORIZED, format!("the header Authorization {error}"));
        let token = FixedToken::parse(text).map_err(unauthorized)?;
        Ok(Self { token: Token::Fixed(token), hash: OnceLock::new() })
    }

    pub(super) fn token(&self) -> Token {
        self.token.clone()
    }

    /// Tells it from other tokens. Hashes are compared in constant time.
    pub(super) fn hash(&self) -> blake3::Hash {
        *self.hash.get_or_init(|| blake3::hash(&self.token.read().unwrap_or_default()))
    }

    /// What it claims, unverified.
    pub(super) fn claims(&self) -> Option<Claims> {
        let token = self.token.read().ok()?;
        decode_claims(&token)
    }
}

/// The token in the headers of a request, as it was sent.
pub(super) fn bearer(headers: &HeaderMap) -> Result<&[u8], Problem> {
    let value = headers.get(AUTHORIZATION).ok_or_else(|| Problem::no_token(format!("there is no token: {HOW}")))?;
    let (scheme, token) = value.as_bytes().split_at_checked(7).unwrap_or_default();
    if !scheme.eq_ignore_ascii_case(b"Bearer ") {
        return Err(Problem::no_token(format!("this is no bearer token: {HOW}")));
    }
    Ok(token)
}

impl<S: Sync> FromRequestParts<S> for BearerToken {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::parse(bearer(&parts.headers)?)
    }
}
