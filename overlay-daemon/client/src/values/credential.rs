//! A token as it is now, and what it claims. A copy is read only with the very token that its daemon has accepted.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use overlay_core::grant::Claims;
use overlay_core::identity::TopicFilter;

use super::types::ValueError;
use crate::token::Token;

pub(super) struct Credential {
    pub(super) token: Bytes,
    /// Hashes are compared in constant time.
    pub(super) hash: blake3::Hash,
}

impl Credential {
    pub(super) fn read(token: &Token) -> Result<Self, ValueError> {
        let token = token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        Ok(Self { hash: blake3::hash(&token), token })
    }

    /// Only a daemon verifies them.
    pub(super) fn claims(&self) -> Option<Claims> {
        let json = URL_SAFE_NO_PAD.decode(self.token.split(|byte| *byte == b'.').nth(1)?).ok()?;
        serde_json::from_slice(&json).ok()
    }

    /// Whether it claims to allow these keys now. A request for any others goes to a daemon, which says what is wrong.
    pub(super) fn allows(&self, keys: &[TopicFilter], unix_ms: u64) -> bool {
        let Some(claims) = self.claims().filter(|claims| !has_expired(claims, unix_ms)) else { return false };
        keys.iter().all(|key| claims.values.read.iter().any(|granted| granted.covers(key)))
    }
}

pub(super) fn has_expired(claims: &Claims, unix_ms: u64) -> bool {
    claims.exp.saturating_mul(1_000) <= unix_ms
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential")
    }
}
