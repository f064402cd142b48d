//! Reloads keys, certificates and tokens.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::watch::INTERVAL;
use crate::hub::Input;
use crate::metrics::Metrics;
use overlay_transport::clock::Clock;
use overlay_transport::credentials::{Keys, Reload};

/// How often unused tokens are evicted from the cache. The files are then read too, whatever their metadata says.
const CALM_INTERVAL: Duration = Duration::from_secs(20);

/// The task that reloads the key files.
pub struct KeyReloader {
    /// The keys to replace.
    pub keys: Arc<Keys>,
    /// Counts reloads.
    pub metrics: Arc<Metrics>,
    /// The daemon's clock.
    pub clock: Clock,
}

impl KeyReloader {
    /// Reads the files after `changes` and `requests`. Runs until it is dropped.
    pub async fn run(self, mut changes: watch::Receiver<()>, mut requests: watch::Receiver<u64>) {
        let mut generation = self.keys.current().generation();
        self.metrics.reloads.set_certificate_expiry(self.keys.current().not_after_ms());
        loop {
            // Rejected files may become usable as they are, such as a certificate that isn't valid yet.
            let interval = if self.keys.are_outdated() { INTERVAL } else { CALM_INTERVAL };
            tokio::select! {
                () = sleep(interval) => {}
                Ok(()) = changes.changed() => {}
                Ok(()) = requests.changed() => self.keys.repeat_errors(),
            }
            self.keys.evict_unused_tokens(self.clock.now());
            self.reload().await;
            // Compared by generation, because a change of the key exchange policy loads new files too.
            let current = self.keys.current();
            if current.generation() != generation {
                generation = current.generation();
                self.metrics.reloads.count_keys(true);
                self.metrics.reloads.set_certificate_expiry(current.not_after_ms());
                tracing::info!(generation, "keys reloaded");
            }
        }
    }

    async fn reload(&self) {
        let (keys, unix_ms) = (Arc::clone(&self.keys), self.clock.unix_ms());
        if let Ok(Reload::Rejected(errors)) = tokio::task::spawn_blocking(move || keys.reload(unix_ms)).await {
            self.metrics.reloads.count_keys(false);
            let errors = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            tracing::warn!(errors, "new keys cannot be used, the old ones stay in use");
        }
    }
}

/// Sends the token keys and the token for peers of each new key set to the hub.
pub async fn forward_keys(keys: Arc<Keys>, hub: mpsc::Sender<Input>) {
    let mut updates = keys.subscribe();
    while updates.changed().await.is_ok() {
        let set = Arc::clone(&updates.borrow_and_update());
        let (generation, token_keys, peer_tokens) = (set.generation(), set.token_keys(), set.peer_tokens());
        if hub.send(Input::Keys { generation, token_keys, peer_tokens }).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::config::KeyExchange;
    use tokio::task::JoinSet;

    use super::*;
    use overlay_transport::testing::{KeyVolume, LeafOptions, TestCa, TokenIssuer};

    /// A broken file is counted once for each change, not each time that it is read.
    #[tokio::test(start_paused = true)]
    async fn replaced_files_are_loaded_after_a_change_or_on_request() {
        let (ca, issuer) = (TestCa::new(), TokenIssuer::new());
        let files = || KeyVolume::files(&ca, &issuer, LeafOptions::default());
        let mut volume = KeyVolume::new(&files());
        let clock = Clock::start();
        let began = clock.now();
        let (tls, token) = volume.config(KeyExchange::RequireHybrid);
        let keys = Arc::new(Keys::load(&tls, &token, clock.unix_ms()).unwrap());
        let metrics = Arc::new(Metrics::new(true, "").unwrap());
        let mut updates = keys.subscribe();
        let (requests, requested) = watch::channel(0);
        let (changes, changed) = watch::channel(());
        let mut tasks = JoinSet::new();
        tasks.spawn(KeyReloader { keys, metrics: Arc::clone(&metrics), clock }.run(changed, requested));

        volume.replace(&files());
        changes.send_replace(());
        updates.changed().await.unwrap();
        assert_eq!(updates.borrow_and_update().generation(), 2);
        assert!(clock.now().since(began) < 2 * INTERVAL.as_millis() as u64, "{:?}", clock.now());

        let before = clock.now();
        volume.replace(&files());
        requests.send_replace(1);
        updates.changed().await.unwrap();
        assert_eq!((updates.borrow_and_update().generation(), clock.now()), (3, before), "without a tick");

        // Paused time advances only when every task is idle.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let text = String::from_utf8(metrics.render().unwrap()).unwrap();
        assert!(text.contains("overlay_key_reloads_total{result=\"ok\",amnesia=\"on\"} 2"), "{text}");
        assert!(text.contains("overlay_certificate_expiry_timestamp_seconds{amnesia=\"on\"} 13569465600"), "{text}");
    }
}
