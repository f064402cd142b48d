//! Reloads the configuration and the peers file. A file with an error changes nothing. A setting that
//! needs a restart keeps its old value while the others are applied. Both are logged and counted once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use overlay_process::blocking;
use overlay_protocol::config::{DaemonConfig, KeyExchange, Peer, PeersConfig, Readiness};
use overlay_protocol::transport::Transport;
use overlay_transport::credentials::Keys;
use overlay_transport::system::clock::Clock;
use overlay_transport::{LiveConfig, TransportConfigs};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::watch::FileWatch;
use crate::config_file::{self, FileError};
use crate::dial::Dialers;
use crate::hub::Input;
use crate::logging::LevelHandle;
use crate::metrics::Metrics;

/// How often the files are looked at.
const INTERVAL: Duration = Duration::from_secs(1);

/// The hashes of the running configuration: what was applied, not what the files contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningConfig {
    /// [`DaemonConfig::hash`]
    pub config: String,
    /// [`PeersConfig::hash`]
    pub peers: String,
}

impl RunningConfig {
    /// Hashes a configuration.
    ///
    /// # Errors
    /// It cannot be written as TOML.
    pub fn new(config: &DaemonConfig, peers: &PeersConfig) -> Result<Self, toml::ser::Error> {
        Ok(Self { config: config.hash()?, peers: peers.hash()? })
    }
}

/// The configuration files.
#[derive(Clone, Debug)]
pub struct ConfigFiles {
    /// `overlay.toml`
    pub config: PathBuf,
    /// The peers file.
    pub peers: PathBuf,
}

impl ConfigFiles {
    /// Every file that a reload may read.
    fn paths(&self) -> Vec<PathBuf> {
        [self.config.clone(), self.peers.clone()].into_iter().chain(config_file::newer(&self.config)).collect()
    }
}

/// Those who get parts of a new configuration.
pub struct ConfigSubscribers {
    transports: watch::Sender<TransportConfigs>,
    readiness: watch::Sender<Readiness>,
    running: watch::Sender<RunningConfig>,
    applied: watch::Sender<bool>,
    /// Gets the limits of gossip, sessions and memory, and the peers.
    hub: mpsc::Sender<Input>,
    log_level: LevelHandle,
}

/// The receiving ends of [`ConfigSubscribers`].
pub struct LiveSettings {
    /// Timeouts and limits of connections.
    pub transports: LiveConfig,
    /// Thresholds of readiness.
    pub readiness: watch::Receiver<Readiness>,
    /// The hashes of the running configuration.
    pub running: watch::Receiver<RunningConfig>,
    /// Whether the files were applied completely.
    pub applied: watch::Receiver<bool>,
}

impl ConfigSubscribers {
    /// Creates the channels, with the configuration at startup as their first value.
    #[must_use]
    pub fn new(
        config: &DaemonConfig,
        running: RunningConfig,
        hub: mpsc::Sender<Input>,
        log_level: LevelHandle,
    ) -> (Self, LiveSettings) {
        let (transports, live_transports) = watch::channel(TransportConfigs::from(config));
        let (readiness, live_readiness) = watch::channel(config.readiness.clone());
        let (running, live_running) = watch::channel(running);
        let (applied, live_applied) = watch::channel(true);
        let live = LiveSettings {
            transports: live_transports.into(),
            readiness: live_readiness,
            running: live_running,
            applied: live_applied,
        };
        (Self { transports, readiness, running, applied, hub, log_level }, live)
    }
}

/// The task that reloads the configuration files.
pub struct ConfigReloader {
    /// The files.
    pub files: ConfigFiles,
    /// The running configuration.
    pub config: DaemonConfig,
    /// The running configuration of peers.
    pub peers: PeersConfig,
    /// Dials the configured peers.
    pub dialers: Dialers,
    /// Get each new configuration.
    pub subscribers: ConfigSubscribers,
    /// Are built again when the key exchange policy changes.
    pub keys: Arc<Keys>,
    /// Counts reloads.
    pub metrics: Arc<Metrics>,
    /// The daemon's clock.
    pub clock: Clock,
}

impl ConfigReloader {
    /// Reads the files when they or `requests` change. Runs until it is dropped, which also
    /// ends the sessions with dialed peers.
    pub async fn run(mut self, mut requests: watch::Receiver<u64>) {
        let mut watch = FileWatch::new(self.files.paths(), INTERVAL);
        let mut reported = None;
        loop {
            let is_applied = *self.subscribers.applied.borrow();
            tokio::select! {
                Some(()) = self.dialers.join_next() => continue,
                () = watch.changed() => {}
                // The cause may pass, such as a lack of file descriptors.
                () = sleep(INTERVAL), if !is_applied => {}
                // A request repeats problems that were already reported.
                Ok(()) = requests.changed() => reported = None,
            }
            let files = self.files.clone();
            let running = self.config.clone();
            let read = move || {
                let config = config_file::read_daemon(&files.config);
                let peers = config_file::read_peers(&files.peers, Some(config.as_ref().unwrap_or(&running)));
                (config, peers, !files.peers.exists())
            };
            let Ok((config, peers, is_removed)) = blocking::run(read).await else { continue };
            let problems = self.apply(config, peers).await;
            if !problems.is_empty() && reported.as_ref() != Some(&problems) {
                self.metrics.reloads.count_config(false);
                // A scale-down takes the peers file of a daemon away before it has stopped.
                if problems.len() == 1 && is_removed {
                    tracing::info!(problems = problems.join("; "), "some configuration changes are not applied");
                } else {
                    tracing::warn!(problems = problems.join("; "), "some configuration changes are not applied");
                }
            } else if problems.is_empty() && !is_applied {
                tracing::info!("the configuration files are in use again as they are");
            }
            self.subscribers.applied.send_replace(problems.is_empty());
            reported = Some(problems);
        }
    }

    /// Applies what can change while the daemon runs. Returns what was not applied, and why.
    async fn apply(
        &mut self,
        config: Result<DaemonConfig, FileError>,
        peers: Result<PeersConfig, FileError>,
    ) -> Vec<String> {
        let old_config = self.config.clone();
        let old_peers = self.peers.clone();
        let mut problems = Vec::new();
        let peers = peers.map_err(|error| error.to_string()).and_then(|new| {
            let path = self.files.peers.display();
            if new.name == self.peers.name {
                Ok(new)
            } else {
                Err(format!("{path}: name: changing it to {} needs a restart", new.name))
            }
        });
        match config {
            Ok(new) => problems.extend(self.apply_config(&new, peers.as_ref().unwrap_or(&old_peers)).await),
            Err(error) => problems.push(error.to_string()),
        }
        match peers {
            Ok(new) => self.peers = new,
            Err(problem) => problems.push(problem),
        }
        if self.config != old_config || self.peers != old_peers {
            self.publish(&old_config, &old_peers).await;
        }
        problems
    }

    /// Applies the settings of `new` that need no restart. `peers` are those that will be dialed.
    async fn apply_config(&mut self, new: &DaemonConfig, peers: &PeersConfig) -> Vec<String> {
        let mut problems = Vec::new();
        let mut applied = self.config.with_live_settings(new);
        let policy = applied.tls.key_exchange;
        if policy != KeyExchange::RequireHybrid
            && let Some(peer) = quic_peer(peers)
        {
            applied.tls.key_exchange = self.config.tls.key_exchange;
            problems.push(format!("tls.key_exchange: must be RequireHybrid while {peer} is dialed over QUIC"));
        }
        if !self.set_key_exchange(applied.tls.key_exchange).await {
            applied.tls.key_exchange = self.config.tls.key_exchange;
            problems.push("tls.key_exchange: cannot change while the key files have errors".to_owned());
        }
        let need_restart = applied.differences(new);
        if !need_restart.is_empty() {
            let path = self.files.config.display();
            problems.push(format!("{path}: these settings need a restart: {}", need_restart.join(", ")));
        }
        self.config = applied;
        problems
    }

    /// Applies a key exchange policy to new handshakes. Returns false if the key files cannot be used.
    async fn set_key_exchange(&self, policy: KeyExchange) -> bool {
        if policy == self.config.tls.key_exchange {
            return true;
        }
        let keys = Arc::clone(&self.keys);
        let unix_ms = self.clock.unix_ms();
        blocking::run(move || keys.set_key_exchange(policy, unix_ms)).await.unwrap_or(false)
    }

    /// Sends the running configuration to everyone whom a change concerns, and shows its hashes.
    async fn publish(&mut self, old_config: &DaemonConfig, old_peers: &PeersConfig) {
        let subscribers = &self.subscribers;
        if self.config != *old_config {
            subscribers.transports.send_replace(TransportConfigs::from(&self.config));
            subscribers.readiness.send_replace(self.config.readiness.clone());
            subscribers.log_level.set(self.config.observability.log_level);
            if subscribers.hub.send(Input::Config(Box::new(self.config.clone()))).await.is_err() {
                return;
            }
        }
        if self.peers != *old_peers {
            self.dialers.update(&self.peers);
            if subscribers.hub.send(Input::Peers(self.dialers.peers())).await.is_err() {
                return;
            }
        }
        match RunningConfig::new(&self.config, &self.peers) {
            Ok(running) => {
                let old = subscribers.running.send_replace(running.clone());
                self.metrics.reloads.set_config(&old.config, &running.config);
                self.metrics.reloads.count_config(true);
                tracing::info!(config = running.config, peers = running.peers, "configuration changed");
            }
            Err(error) => tracing::error!(%error, "cannot hash the configuration"),
        }
    }
}

/// The name of a peer that is dialed over QUIC, if there is one.
fn quic_peer(peers: &PeersConfig) -> Option<&str> {
    let is_quic = |peer: &&Peer| peer.transport == Transport::Quic;
    peers.peers.iter().find(is_quic).map(|peer| peer.name.as_str())
}
