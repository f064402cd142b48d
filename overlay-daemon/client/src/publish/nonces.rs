//! The nonces of a client's publishers.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use overlay_protocol::message::PublisherNonce;

/// Counts up from a random number. Each message needs a nonce, in case it begins a new publisher.
#[derive(Default)]
pub(crate) struct Nonces {
    first: OnceLock<u128>,
    used: AtomicU64,
}

impl Nonces {
    /// None if the system gives no random numbers.
    pub(crate) fn next(&self) -> Option<PublisherNonce> {
        let first = self.first.get().copied().or_else(random)?;
        let first = self.first.get_or_init(|| first);
        let offset = self.used.fetch_add(1, Ordering::Relaxed);
        Some(PublisherNonce(first.wrapping_add(offset.into())))
    }
}

impl std::fmt::Debug for Nonces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Nonces").finish_non_exhaustive()
    }
}

fn random() -> Option<u128> {
    let mut bytes = [0; 16];
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random.fill(&mut bytes).ok().map(|()| u128::from_be_bytes(bytes))
}
