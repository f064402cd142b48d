//! `Idempotency-Key`: a request that is repeated gets the answer of the first one.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use futures::future::Shared;
use lru::LruCache;
use overlay_client::{PublishError, Receipt};
use overlay_core::message::MessageId;
use tokio::sync::OnceCell;

/// Keys that are remembered. When one more is used, the least recently used one is forgotten.
const MAX_KEYS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(4_095);

type Hash = [u8; 32];

/// What was published under which key.
#[derive(Debug)]
pub(super) struct Idempotency(Mutex<LruCache<Hash, Arc<Attempt>>>);

impl Default for Idempotency {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_KEYS)))
    }
}

/// The key was used for another request.
#[derive(Debug)]
pub(super) struct OtherRequest;

impl Idempotency {
    /// The attempt to publish `content` under `key`: the last one, unless nothing came of it.
    pub(super) fn attempt(&self, key: Hash, content: Hash) -> Result<Arc<Attempt>, OtherRequest> {
        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // If no request holds an attempt without a receipt, its message was never sent.
        let was_sent = |last: &&Arc<Attempt>| last.receipt.initialized() || Arc::strong_count(last) > 1;
        if let Some(last) = attempts.get(&key).filter(was_sent) {
            let error = last.error();
            // Without an answer, the message may have been accepted.
            let may_be_accepted = matches!(error, None | Some(PublishError::Unknown(_)));
            if may_be_accepted && last.content != content {
                return Err(OtherRequest);
            }
            if error.is_none() {
                return Ok(Arc::clone(last));
            }
        }
        let attempt = Arc::new(Attempt { content, receipt: OnceCell::new() });
        attempts.put(key, Arc::clone(&attempt));
        Ok(attempt)
    }
}

/// An attempt to publish a message. It goes on when no request waits for it.
#[derive(Debug)]
pub(super) struct Attempt {
    content: Hash,
    receipt: OnceCell<Shared<Receipt>>,
}

impl Attempt {
    /// Waits for the answer to the message. Only the first request sends it.
    pub(super) async fn answer(
        &self,
        send: impl Future<Output = Result<Receipt, PublishError>>,
    ) -> Result<MessageId, PublishError> {
        let receipt = self.receipt.get_or_try_init(async || Ok(send.await?.shared())).await?;
        receipt.clone().await
    }

    fn error(&self) -> Option<PublishError> {
        self.receipt.get()?.clone().now_or_never()?.err()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use overlay_client::{Client, FixedToken, OutgoingMessage, Token};
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_belongs_to_its_message_unless_that_has_failed() {
        let client = Client::local("/nonexistent").with_token(Token::Fixed(FixedToken::parse(b"a.b.c").unwrap()));
        let send = || client.send(OutgoingMessage::new("news".parse().unwrap(), "hello"));
        let idempotency = Idempotency::default();
        let attempt = |content| idempotency.attempt([1; 32], [content; 32]);
        let first = attempt(1).unwrap();
        assert!(timeout(Duration::from_secs(1), first.answer(send())).await.is_err());
        assert!(Arc::ptr_eq(&attempt(1).unwrap(), &first) && attempt(2).is_err());
        // No request waits for it, and still it comes to an end.
        sleep(Duration::from_secs(10)).await;
        assert!(attempt(2).is_ok());
        assert!(attempt(3).is_ok(), "nobody has sent it");
    }
}
