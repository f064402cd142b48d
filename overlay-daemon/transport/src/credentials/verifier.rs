//! Verifies the capability token of each stream with the current key set.

use std::num::NonZeroUsize;
use std::sync::Arc;

use overlay_protocol::frame::MAX_TOKEN_BYTES;
use overlay_protocol::grant::{Grant, Principal, SignedBy};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::time::{Millis, Time};
use overlay_shared_state::GenerationCache;
use tokio::sync::watch;

use super::key_set::KeySet;
use super::token::SignedClaims;

/// The most tokens in the cache. When it is full, the least recently used one is evicted.
const MAX_CACHED_TOKENS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(1_023);
/// The longest token that is cached, in bytes. Longer ones are verified each time. Parsed claims take up
/// to ten times the size of their token, so the cache takes at most some 10 MiB, which no memory budget
/// counts, and usually less than one.
const MAX_CACHED_TOKEN_BYTES: usize = 1_024;
/// How long an unused token stays in the cache, at least. It is evicted at the next reload after that.
const CACHE_MS: u64 = 20_000;

/// Verifies tokens. Valid signatures are cached until the keys change or the token is no longer used;
/// invalid ones are verified each time. Clones share the cache.
#[derive(Clone)]
pub struct TokenVerifier {
    keys: watch::Receiver<Arc<KeySet>>,
    cache: GenerationCache<blake3::Hash, SignedClaims>,
}

impl TokenVerifier {
    pub(super) fn new(keys: watch::Receiver<Arc<KeySet>>) -> Self {
        Self { keys, cache: GenerationCache::new(MAX_CACHED_TOKENS) }
    }

    /// Evicts the tokens that were not used for a while.
    pub(super) fn evict_unused(&self, now: Millis) {
        self.cache.evict_unused(now.0.saturating_sub(CACHE_MS));
    }

    #[cfg(test)]
    pub(super) fn is_cached(&self, token: &[u8], now: Millis) -> bool {
        self.cache.get(self.keys.borrow().generation(), &blake3::hash(token), now.0).is_some()
    }

    /// The current key set, and notice of each new one.
    #[must_use]
    pub fn keys(&self) -> watch::Receiver<Arc<KeySet>> {
        self.keys.clone()
    }

    /// Returns what `token` allows `principal` at `time`.
    ///
    /// # Errors
    /// 401: the token is missing, too long, not signed by a trusted key, or has claims that
    /// [`Grant::new`] rejects.
    pub fn verify(&self, token: &[u8], principal: &Principal, time: Time) -> Result<Grant, Rejection> {
        if token.is_empty() {
            return Err(Rejection::new(Status::Unauthorized, "START carries no capability token"));
        }
        if token.len() > MAX_TOKEN_BYTES {
            return Err(Rejection::new(Status::Unauthorized, "the token is too long"));
        }
        let keys = Arc::clone(&self.keys.borrow());
        let (claims, version, key) = self.claims(&keys, token, time.now)?;
        let signed_by = SignedBy { key, generation: keys.generation() };
        let grant = Grant::new(claims, signed_by, keys.audience(), principal, time.unix_ms)?;
        Ok(grant.with_version(version))
    }

    fn claims(&self, keys: &KeySet, token: &[u8], now: Millis) -> Result<SignedClaims, Rejection> {
        if token.len() > MAX_CACHED_TOKEN_BYTES {
            return keys.verify_token(token);
        }
        let id = blake3::hash(token);
        if let Some(claims) = self.cache.get(keys.generation(), &id, now.0) {
            return Ok(claims);
        }
        let claims = keys.verify_token(token)?;
        self.cache.insert(keys.generation(), id, claims.clone(), now.0);
        Ok(claims)
    }
}
