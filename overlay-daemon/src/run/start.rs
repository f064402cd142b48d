//! Creates the parts of a daemon, connects them with channels, and starts their tasks.

use std::sync::Arc;

use anyhow::Context as _;
use futures::FutureExt;
use overlay_core::daemon::{Daemon, SessionId};
use overlay_core::objects::Engine;
use overlay_process::signals::Signals;
use overlay_protocol::config::{DaemonConfig, PeersConfig};
use overlay_protocol::identity::Incarnation;
use overlay_transport::credentials::Keys;
use overlay_transport::system::clock::Clock;
use overlay_transport::system::threads;
use overlay_transport::{DescriptorLimit, ProxyHealth, QuicEndpoints};
use tokio::signal::unix::SignalKind;
use tokio::sync::{mpsc, watch};

use super::daemon::{RunningDaemon, Tasks};
use super::listeners::Listeners;
use super::prepare::Prepared;
use crate::accept::{AcceptHealth, Shutdown, accept_local, accept_quic, accept_tls};
use crate::admin::{self, Admin};
use crate::config_file;
use crate::dial::{DialContext, Dialers};
use crate::hub::{BatchSender, Heartbeat, Hub, Input, Peers, QUEUE_CAPACITY, ReadinessState};
use crate::logging;
use crate::metrics::Metrics;
use crate::objects::{self, Worker};
use crate::readiness::{ReadinessMonitor, Sources};
use crate::reload::{ConfigReloader, ConfigSubscribers, KeyReloader, RunningConfig, forward_keys};
use crate::runtime::RuntimeHandles;
use crate::session::SessionContext;

/// Starts a daemon.
///
/// # Errors
/// The keys cannot be used, an address cannot be bound, or the system lacks a resource.
pub(super) async fn start(prepared: Prepared, runtimes: &RuntimeHandles) -> anyhow::Result<RunningDaemon> {
    // Caught first: a SIGHUP that comes while the daemon starts must not end it.
    let hangups = Signals::catch(&[SignalKind::hangup()]).context("cannot catch SIGHUP")?;
    let Prepared { files, config, peers, node: label, zone, confinement } = prepared;
    let clock = Clock::start();
    let running = RunningConfig::new(&config, &peers).context("cannot hash the configuration")?;
    let metrics = Arc::new(Metrics::new(config.overlay.amnesia, &running.config)?);
    let log_level = logging::start(&config.observability, clock, metrics.log_suppressed().clone())?;
    confinement.log_gaps();
    tracing::info!(file = %config_file::newest(&files.config).display(), "read the configuration");
    config_file::warnings(&files.config).into_iter().for_each(|warning| tracing::warn!("{warning}"));
    metrics.set_confinement(&confinement);
    metrics.set_zone_known(zone.is_some());
    let keys = Arc::new(load_keys(&config, clock)?);
    let incarnation = random_incarnation()?;
    let engine = objects::load(&config, (incarnation, peers.peers.len()), clock)?;

    let (hub, inputs) = mpsc::channel(QUEUE_CAPACITY);
    let (subscribers, live) = ConfigSubscribers::new(&config, running, hub.clone(), log_level);
    let descriptors = DescriptorLimit::from_system();
    let listeners = Listeners::bind(&config, &keys.current(), &live.transports, &descriptors, clock, runtimes).await?;
    listeners.log(&config, &peers, &keys.current())?;

    let (idle_writers, waiting_writers) = mpsc::channel(QUEUE_CAPACITY);
    let sessions =
        SessionContext::new(hub, idle_writers, keys.verifier(), live.transports, clock, Arc::clone(&metrics));
    let mut starter = Starter::new(sessions, Arc::clone(&keys));
    let dialers = starter.start_dialers(&peers);
    let mut daemon = new_daemon(&config, &peers, &keys, incarnation, clock);
    if let Some(label) = label {
        daemon.set_node(label);
    }
    if let Some(zone) = zone {
        daemon.set_zone(zone);
    } else if peers.exclude_own_zone {
        tracing::warn!("exclude_own_zone has no effect, because this daemon has no zone: set --zone or OVERLAY_ZONE");
    }
    let (heartbeat, readiness) = starter.start_hub((daemon, engine), dialers.peers(), inputs, waiting_writers)?;
    let (draining, is_draining) = watch::channel(false);
    let sources = Sources {
        config: live.readiness,
        heartbeat: heartbeat.clone(),
        draining: is_draining,
        accept_health: starter.accept_health.clone(),
        descriptors,
        config_applied: live.applied,
        proxy_health: starter.proxy_health.clone(),
        keys: Arc::clone(&keys),
        clock,
    };
    let monitor = Arc::new(ReadinessMonitor::new(sources, readiness, Arc::clone(&metrics)));
    starter.tasks.helpers.spawn(Arc::clone(&monitor).run());
    let check_readiness = Box::new(move || monitor.check());
    let admin = Admin {
        metrics: Arc::clone(&metrics),
        check_readiness,
        heartbeat: heartbeat.clone(),
        draining: draining.subscribe(),
        running: live.running,
        clock,
    };
    starter.start_servers(listeners, admin, runtimes);
    let drain = config.drain.clone();
    starter.start_reloads(hangups, ConfigReloader { files, config, peers, dialers, subscribers, keys, metrics, clock });
    let Starter { sessions, quic_endpoints, shutdown, tasks, .. } = starter;
    Ok(RunningDaemon { drain, hub: sessions.hub, heartbeat, draining, shutdown, quic_endpoints, tasks })
}

/// What several tasks share.
struct Starter {
    sessions: SessionContext,
    keys: Arc<Keys>,
    quic_endpoints: Arc<QuicEndpoints>,
    proxy_health: ProxyHealth,
    accept_health: AcceptHealth,
    shutdown: Shutdown,
    tasks: Tasks,
}

impl Starter {
    fn new(sessions: SessionContext, keys: Arc<Keys>) -> Self {
        Self {
            sessions,
            keys,
            quic_endpoints: Arc::default(),
            proxy_health: ProxyHealth::default(),
            accept_health: AcceptHealth::default(),
            shutdown: Shutdown::default(),
            tasks: Tasks::default(),
        }
    }

    fn start_dialers(&self, peers: &PeersConfig) -> Dialers {
        let context = DialContext {
            own_name: format!("{} {}", self.keys.current().identity(), peers.name).into(),
            keys: Arc::clone(&self.keys),
            quic_endpoints: Arc::clone(&self.quic_endpoints),
            proxy_health: self.proxy_health.clone(),
            sessions: self.sessions.clone(),
        };
        Dialers::start(&peers.peers, context)
    }

    /// Starts the hub, and the worker for objects. Returns the heartbeat, and the channel that tells it the daemon's readiness.
    fn start_hub(
        &mut self,
        (daemon, engine): (Daemon, Engine),
        peers: Peers,
        inputs: mpsc::Receiver<Input>,
        idle_writers: mpsc::Receiver<(SessionId, BatchSender)>,
    ) -> std::io::Result<(watch::Receiver<Heartbeat>, watch::Sender<ReadinessState>)> {
        let (heartbeat, current_heartbeat) = watch::channel(Heartbeat::default());
        let (readiness, current_readiness) = watch::channel(ReadinessState::default());
        let (objects, events) = std::sync::mpsc::sync_channel(1);
        let SessionContext { hub, metrics, clock, .. } = self.sessions.clone();
        let worker = threads::start(move || Worker { engine, events, hub, metrics, clock }.run())?;
        self.tasks.servers.spawn(worker.map(drop));
        let hub = Hub {
            daemon,
            clock: self.sessions.clock,
            metrics: Arc::clone(&self.sessions.metrics),
            read_bytes: self.sessions.read_bytes.clone(),
            max_unread_bytes: Arc::clone(&self.sessions.max_unread_bytes),
            window_memory: self.sessions.window_memory.clone(),
            peers,
            inputs,
            idle_writers,
            readiness: current_readiness,
            objects,
            heartbeat,
        };
        self.tasks.servers.spawn(hub.run(self.shutdown.all.clone()));
        Ok((current_heartbeat, readiness))
    }

    /// Starts the accept loops and the admin server.
    fn start_servers(&mut self, listeners: Listeners, admin: Admin, runtimes: &RuntimeHandles) {
        let Self { keys, sessions, accept_health, shutdown, tasks, .. } = self;
        let accept_loops = &mut tasks.accept_loops;
        for listener in [Some(listeners.tls), listeners.onion].into_iter().flatten() {
            let keys = Arc::clone(keys);
            let sessions = sessions.clone();
            let health = accept_health.clone();
            let accept = accept_tls(listener, keys, sessions, health, shutdown.clone(), runtimes.sessions.clone());
            accept_loops.spawn_on(accept, &runtimes.handshakes);
        }
        if let Some(listener) = listeners.quic {
            let keys = Arc::clone(keys);
            let sessions = sessions.clone();
            let accept = accept_quic(listener, keys, sessions, shutdown.clone(), runtimes.sessions.clone());
            accept_loops.spawn_on(accept, &runtimes.quic);
        }
        let sessions = sessions.clone();
        let health = accept_health.clone();
        accept_loops.spawn(accept_local(listeners.local, sessions, health, shutdown.clone()));
        tasks.servers.spawn_on(admin::serve(listeners.admin, admin, shutdown.all.clone()), &runtimes.sessions.workers);
    }

    /// Starts to reload configuration and keys, when their files change and on SIGHUP.
    fn start_reloads(&mut self, mut hangups: Signals, config: ConfigReloader) {
        let (requests, requested) = watch::channel(0);
        let helpers = &mut self.tasks.helpers;
        helpers.spawn(async move {
            loop {
                hangups.next().await;
                tracing::info!("SIGHUP: reloading configuration, peers and keys");
                requests.send_modify(|count| *count += 1);
            }
        });
        let SessionContext { hub, metrics, clock, .. } = &self.sessions;
        let keys = KeyReloader { keys: Arc::clone(&self.keys), metrics: Arc::clone(metrics), clock: *clock };
        helpers.spawn(config.run(requested.clone()));
        helpers.spawn(keys.run(requested));
        helpers.spawn(forward_keys(Arc::clone(&self.keys), hub.clone()));
    }
}

fn load_keys(config: &DaemonConfig, clock: Clock) -> anyhow::Result<Keys> {
    Keys::load(&config.tls, &config.token, clock.unix_ms())
        .map_err(|errors| anyhow::anyhow!("{}", errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")))
}

/// The state machine of the daemon, with its keys.
fn new_daemon(
    config: &DaemonConfig,
    peers: &PeersConfig,
    keys: &Keys,
    incarnation: Incarnation,
    clock: Clock,
) -> Daemon {
    let keys = keys.current();
    let mut daemon = Daemon::new(config.clone(), peers, keys.identity().clone(), incarnation, clock.now());
    daemon.handle_keys(keys.generation(), keys.token_keys());
    daemon.handle_token(keys.peer_token());
    daemon
}

/// A random number that tells this process from earlier ones of the same daemon.
fn random_incarnation() -> anyhow::Result<Incarnation> {
    let mut bytes = [0; 8];
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random.fill(&mut bytes).map_err(|_| anyhow::anyhow!("the system provides no random numbers"))?;
    Ok(Incarnation(u64::from_be_bytes(bytes)))
}
