//! Reloads keys, certificates and tokens.

use std::sync::Arc;
use std::time::Duration;

use overlay_process::blocking;
use overlay_transport::credentials::{Keys, Reload};
use overlay_transport::system::clock::Clock;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::watch::FileWatch;
use crate::hub::Input;
use crate::metrics::Metrics;

/// How often the files are looked at. A removed token key must be rejected within a second.
const INTERVAL: Duration = Duration::from_millis(500);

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
    /// Reads the files when they or `requests` change. Runs until it is dropped.
    pub async fn run(self, mut requests: watch::Receiver<u64>) {
        let mut generation = self.keys.current().generation();
        self.metrics.reloads.set_certificate_expiry(self.keys.current().not_after_ms());
        let mut watch = FileWatch::new(self.keys.paths(), INTERVAL);
        loop {
            let were_outdated = self.keys.are_outdated();
            let is_requested = tokio::select! {
                () = watch.changed() => false,
                // Rejected files may become usable as they are, such as a certificate that isn't valid yet.
                () = sleep(INTERVAL), if were_outdated => false,
                Ok(()) = requests.changed() => true,
            };
            self.keys.evict_unused_tokens(self.clock.now());
            self.reload(is_requested).await;
            // Compared by generation, because a change of the key exchange policy loads new files too.
            let current = self.keys.current();
            if current.generation() != generation {
                generation = current.generation();
                self.metrics.reloads.count_keys(true);
                self.metrics.reloads.set_certificate_expiry(current.not_after_ms());
                tracing::info!(generation, "keys reloaded");
            } else if were_outdated && !self.keys.are_outdated() {
                tracing::info!("the key files hold the keys in use again");
            }
        }
    }

    async fn reload(&self, repeats_errors: bool) {
        let keys = Arc::clone(&self.keys);
        let unix_ms = self.clock.unix_ms();
        let reload = move || {
            if repeats_errors {
                keys.repeat_errors();
            }
            keys.reload(unix_ms)
        };
        if let Ok(Reload::Rejected(errors)) = blocking::run(reload).await {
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
        let generation = set.generation();
        let token_keys = set.token_keys();
        let peer_token = set.peer_token();
        if hub.send(Input::Keys { generation, token_keys, peer_token }).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config::KeyExchange;
    use overlay_transport::testing::{KeyVolume, LeafOptions, TestCa, TokenIssuer};
    use tokio::task::JoinSet;

    use super::*;

    /// Paused time stands still while a task is busy, so no timer causes these reloads.
    #[tokio::test(start_paused = true)]
    async fn replaced_files_are_loaded_after_a_change_or_on_request() {
        let ca = TestCa::new();
        let issuer = TokenIssuer::new();
        let files = || KeyVolume::files(&ca, &issuer, LeafOptions::default());
        let mut volume = KeyVolume::new(&files());
        let clock = Clock::start();
        let began = clock.now();
        let (tls, token) = volume.config(KeyExchange::RequireHybrid);
        let keys = Arc::new(Keys::load(&tls, &token, clock.unix_ms()).unwrap());
        let metrics = Arc::new(Metrics::new(true, "").unwrap());
        let mut updates = keys.subscribe();
        let (requests, requested) = watch::channel(0);
        let mut tasks = JoinSet::new();
        tasks.spawn(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        tasks.spawn(KeyReloader { keys, metrics: Arc::clone(&metrics), clock }.run(requested));

        volume.replace(&files());
        updates.changed().await.unwrap();
        assert_eq!(updates.borrow_and_update().generation(), 2);
        assert!(clock.now().since(began) < 2 * INTERVAL.as_millis() as u64, "{:?}", clock.now());

        let before = clock.now();
        volume.replace(&files());
        requests.send_replace(1);
        updates.changed().await.unwrap();
        assert_eq!((updates.borrow_and_update().generation(), clock.now()), (3, before), "without a tick");

        let render = || String::from_utf8(metrics.render().unwrap()).unwrap();
        let until_counted = async |result: &str, count: u32| {
            let line = format!("overlay_key_reloads_total{{result=\"{result}\",amnesia=\"on\"}} {count}\n");
            let started = std::time::SystemTime::now();
            while !render().contains(&line) {
                assert!(started.elapsed().unwrap_or_default().as_secs() < 60, "{}", render());
                tokio::task::yield_now().await;
            }
        };
        until_counted("ok", 2).await;
        let text = render();
        assert!(text.contains("overlay_certificate_expiry_timestamp_seconds{amnesia=\"on\"} 13569465600"), "{text}");

        // Only a request reports the same broken file again.
        std::fs::remove_file(&token.keys).unwrap();
        until_counted("failed", 1).await;
        requests.send_replace(2);
        until_counted("failed", 2).await;
    }
}
