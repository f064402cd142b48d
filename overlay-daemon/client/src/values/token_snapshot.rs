//! The content of a token at one moment.
//!
//! No daemon sees a read that the copy answers, so the client has to check the token itself. It can't verify a signature.
//! Instead, it lets a token read the copy only if a daemon has accepted exactly the same bytes. A token file may change at
//! any time, so these checks work on a snapshot.

use bytes::Bytes;
use overlay_protocol::grant::Claims;
use overlay_protocol::identity::TopicFilter;

use super::error::ValueError;
use crate::token::{Token, decode_claims};

pub(super) struct TokenSnapshot {
    pub(super) bytes: Bytes,
    /// Tokens are compared by this hash, because that comparison takes constant time.
    pub(super) hash: blake3::Hash,
}

impl TokenSnapshot {
    pub(super) fn take(token: &Token) -> Result<Self, ValueError> {
        let bytes = token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        Ok(Self { hash: blake3::hash(&bytes), bytes })
    }

    /// The claims, which are not verified. None if they cannot be decoded.
    pub(super) fn claims(&self) -> Option<Claims> {
        decode_claims(&self.bytes)
    }

    /// Whether the token claims the right to read all these keys at this time. If it doesn't, the request goes to a
    /// daemon, which explains what is wrong.
    pub(super) fn may_read(&self, keys: &[TopicFilter], unix_ms: u64) -> bool {
        let Some(claims) = self.claims() else { return false };
        let is_granted = |key: &TopicFilter| claims.values.read.iter().any(|granted| granted.covers(key));
        !has_expired(&claims, unix_ms) && keys.iter().all(is_granted)
    }
}

impl std::fmt::Debug for TokenSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenSnapshot")
    }
}

/// A token that a daemon has accepted, which proves its claims.
pub(super) struct AcceptedToken {
    pub(super) hash: blake3::Hash,
    pub(super) claims: Claims,
}

impl AcceptedToken {
    pub(super) fn has_expired(&self, unix_ms: u64) -> bool {
        has_expired(&self.claims, unix_ms)
    }

    /// Whether this token can be the renewal of `other`: it has the same subject, and lasts at least as long.
    pub(super) fn renews(&self, other: &Self) -> bool {
        self.claims.sub == other.claims.sub && self.claims.exp >= other.claims.exp
    }
}

fn has_expired(claims: &Claims, unix_ms: u64) -> bool {
    claims.exp.saturating_mul(1_000) <= unix_ms
}
