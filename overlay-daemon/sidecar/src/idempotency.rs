//! `Idempotency-Key`: a request that is repeated gets the answer of the first one.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use futures::FutureExt;
use futures::future::Shared;
use lru::LruCache;
use overlay_client::{PublishError, Receipt, Topic};
use overlay_shared_state::{ByteCounter, CountedBytes};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::problem::Problem;

/// How long a key is remembered after its last use, at least.
const RETENTION: Duration = Duration::from_secs(300);
/// So many keys are remembered however old they are, as released versions do.
const MIN_KEYS: usize = 4_096;
/// With so many attempts, those that have ended are removed. The client lets half as many messages wait.
const MAX_ATTEMPTS: usize = 512;
/// The memory that a remembered key takes.
pub(super) const KEY_BYTES: usize = 128;
/// Room for 33,000 keys a second, which is more than one sidecar can publish.
const MAX_DEFAULT_KEYS: usize = 10_000_000;

/// The beginning of a hash. There can be millions of them.
type Key = [u8; 16];

/// A request with an `Idempotency-Key`.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyedRequest {
    key: Key,
    fingerprint: Fingerprint,
    event_id: blake3::Hash,
}

/// Tells requests with the same key apart.
#[derive(Clone, Copy, Debug)]
struct Fingerprint {
    /// Of topic and body.
    content: [u8; 12],
    /// Of the content type and the `ce-` headers. It only decides on a warning.
    attributes: [u8; 4],
}

impl KeyedRequest {
    pub(super) fn new(key: &str, topic: &Topic, headers: &HeaderMap, payload: &[u8]) -> Self {
        let key = hash(key);
        let content = blake3::Hasher::new().update(topic.as_str().as_bytes()).update(&[0]).update(payload).finalize();
        let event_id = blake3::Hasher::new().update(key.as_bytes()).update(content.as_bytes()).finalize();
        let headers = headers.iter().filter(|(name, _)| *name == CONTENT_TYPE || name.as_str().starts_with("ce-"));
        let mut lines: Vec<_> = headers.map(|(name, value)| [name.as_ref(), value.as_bytes()].join(&b':')).collect();
        lines.sort();
        let attributes = prefix(blake3::hash(&lines.join(&b'\n')));
        Self { key: prefix(key), fingerprint: Fingerprint { content: prefix(content), attributes }, event_id }
    }

    /// The id that its event has, whichever sidecar publishes it.
    pub(super) fn event_id(&self) -> String {
        self.event_id.to_string()
    }
}

fn hash(key: &str) -> blake3::Hash {
    blake3::hash(key.as_bytes())
}

fn prefix<const N: usize>(hash: blake3::Hash) -> [u8; N] {
    hash.as_bytes().first_chunk().copied().unwrap_or([0; N])
}

/// What was published under which key.
///
/// Only messages that the mesh has, or may have, are remembered: so the quota decides how much memory this takes. With
/// `max_keys` keys that are younger than [`RETENTION`], a new one gets 429, and none is evicted.
#[derive(Debug)]
pub(super) struct Idempotency {
    /// The maximum that an administrator has chosen.
    chosen_max_keys: Option<NonZeroUsize>,
    default_max_keys: AtomicUsize,
    keys: Mutex<Keys>,
}

/// A key is in one of the two maps.
#[derive(Debug)]
struct Keys {
    attempts: HashMap<Key, Arc<Attempt>>,
    /// Ordered by `used_at`.
    ended: LruCache<Key, Ended>,
    memory: CountedBytes,
}

/// What remains of an attempt whose message the mesh has, or may have.
#[derive(Debug)]
struct Ended {
    fingerprint: Fingerprint,
    is_accepted: bool,
    used_at: Instant,
}

impl Idempotency {
    pub(super) fn new(chosen_max_keys: Option<NonZeroUsize>, counter: &ByteCounter) -> Self {
        let keys = Keys { attempts: HashMap::new(), ended: LruCache::unbounded(), memory: counter.count(0) };
        Self { chosen_max_keys, default_max_keys: AtomicUsize::new(MAX_DEFAULT_KEYS), keys: Mutex::new(keys) }
    }

    /// By default, keys take at most a quarter of the sidecar's memory limit. Those beyond a lowered limit stay.
    pub(super) fn handle_memory_limit(&self, memory_limit: Option<u64>) {
        let bytes = memory_limit.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
        self.default_max_keys.store((bytes / 4 / KEY_BYTES).clamp(MIN_KEYS, MAX_DEFAULT_KEYS), Ordering::Relaxed);
    }

    fn max_keys(&self) -> usize {
        self.chosen_max_keys.map_or_else(|| self.default_max_keys.load(Ordering::Relaxed), NonZeroUsize::get)
    }

    /// Whether a request with this key probably repeats a message that is accepted or under way.
    pub(super) fn knows(&self, key: &str) -> bool {
        let key = prefix(hash(key));
        let keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.attempts.contains_key(&key) || keys.ended.peek(&key).is_some_and(|ended| ended.is_accepted)
    }

    /// Whether the budget decides about a new key. The first keys always fit, and one beyond the maximum gets its 429.
    pub(super) fn needs_admission(&self) -> bool {
        (MIN_KEYS..self.max_keys()).contains(&self.keys.lock().unwrap_or_else(PoisonError::into_inner).len())
    }

    /// Frees the keys whose time is over, as the next attempt would.
    pub(super) fn forget_expired(&self, now: Instant) {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).forget_old(MIN_KEYS, None, now);
    }

    /// The attempt to publish a request: the last one with its key, unless nothing came of it.
    pub(super) fn attempt(&self, request: KeyedRequest, now: Instant) -> Result<Arc<Attempt>, Problem> {
        let KeyedRequest { key, fingerprint, .. } = request;
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let max_keys = self.max_keys();
        let is_crowded = keys.attempts.len() >= MAX_ATTEMPTS || keys.len() >= max_keys;
        if is_crowded || keys.attempts.contains_key(&key) {
            keys.collect_ended(now);
        }
        keys.forget_old(MIN_KEYS.min(max_keys - 1), Some(&key), now);
        if let Some(attempt) = keys.attempts.get(&key) {
            return attempt.fingerprint.check(fingerprint).map(|()| Arc::clone(attempt));
        }
        if let Some(ended) = keys.ended.get_mut(&key) {
            ended.used_at = now;
            ended.fingerprint.check(fingerprint)?;
            if ended.is_accepted {
                return Ok(Arc::new(Attempt { fingerprint: ended.fingerprint, receipt: None }));
            }
            keys.ended.pop(&key);
        } else if keys.len() >= max_keys {
            let oldest = keys.ended.peek_lru().map_or(now, |(_, ended)| ended.used_at);
            let detail = format!(
                "the sidecar remembers {max_keys} Idempotency-Keys, each for 5 minutes: raise its memory limit \
                 (spec.sidecar.resources.limits.memory), or --max-idempotency-keys"
            );
            return Err(Problem::throttled(detail, (oldest + RETENTION).saturating_duration_since(now)));
        }
        let attempt = Arc::new(Attempt { fingerprint, receipt: Some(OnceCell::new()) });
        keys.attempts.insert(key, Arc::clone(&attempt));
        Ok(attempt)
    }
}

impl Keys {
    fn len(&self) -> usize {
        self.attempts.len() + self.ended.len()
    }

    fn collect_ended(&mut self, now: Instant) {
        self.attempts.retain(|key, attempt| {
            let Some(receipt) = attempt.receipt.as_ref().and_then(OnceCell::get) else {
                // If no request holds an attempt without a receipt, its message was never sent.
                return Arc::strong_count(attempt) > 1;
            };
            let Some(answer) = receipt.clone().now_or_never() else { return true };
            if matches!(answer, Ok(_) | Err(PublishError::Unknown(_))) {
                self.ended
                    .put(*key, Ended { fingerprint: attempt.fingerprint, is_accepted: answer.is_ok(), used_at: now });
            }
            false
        });
    }

    /// Forgets the keys whose time is over, but for the newest `kept`, and stops at the key `in_use`.
    fn forget_old(&mut self, kept: usize, in_use: Option<&Key>, now: Instant) {
        let is_old = |(key, ended): (&Key, &Ended)| Some(key) != in_use && ended.used_at + RETENTION <= now;
        while self.len() > kept && self.ended.peek_lru().is_some_and(is_old) {
            self.ended.pop_lru();
        }
        self.memory.set(self.len() * KEY_BYTES);
    }
}

impl Fingerprint {
    fn check(self, repeated: Self) -> Result<(), Problem> {
        let detail = "this Idempotency-Key was used for another message: take a new key for each";
        if self.content == repeated.content {
            Ok(())
        } else {
            Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail))
        }
    }
}

/// An attempt to publish a message. It goes on when no request waits for it.
#[derive(Debug)]
pub(super) struct Attempt {
    fingerprint: Fingerprint,
    /// `None` if the message was accepted before.
    receipt: Option<OnceCell<Shared<Receipt>>>,
}

impl Attempt {
    /// Waits for the answer to the message. Only the first request sends it.
    pub(super) async fn answer(
        &self,
        send: impl Future<Output = Result<Receipt, PublishError>>,
    ) -> Result<(), PublishError> {
        let Some(receipt) = &self.receipt else { return Ok(()) };
        let receipt = receipt.get_or_try_init(async || Ok(send.await?.shared())).await?;
        receipt.clone().await.map(drop)
    }

    /// Whether its message has another content type or other `ce-` headers than `request`.
    pub(super) fn has_other_attributes(&self, request: KeyedRequest) -> bool {
        self.fingerprint.attributes != request.fingerprint.attributes
    }
}

#[cfg(test)]
mod tests;
