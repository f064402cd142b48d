//! `overlay-operator run`: keeps the daemon pods of every OverlayNode as its spec describes them.
//!
//! This module starts the operator, waits for the lease, and shuts down.
//!
//! The replicas of one *installation* share a namespace, a Lease and a CA. Each replica is a *candidate* for that
//! Lease. The holder is the *leader*, and the others are *standbys*.
//!
//! | Module | Role |
//! | --- | --- |
//! | `args` | the options |
//! | `server` | serves metrics, readiness and the version over HTTP |
//! | `lease` | elects the leader, and blocks the writes of an operator that no longer leads |
//! | `clients`, `open_files` | bound the requests to the API server, and make room for their connections |
//! | `standby` | checks that a standby could do a leader's work |
//! | `controller` | wires up the control loops, which run only in the leader |
//!
//! `charts/overlay-operator/templates/rbac.yaml` lists the permissions that it needs, each with its purpose.

mod args;
mod server;
mod lease;
mod clients;
mod open_files;
mod standby;
mod controller;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use args::{Args, LogFilter, LogFormat};
use clients::Clients;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use lease::Candidate;
pub use lease::LeaseLost;
use lease::fence::WriteFence;
use lease::installations::Installations;
use open_files::OpenFiles;
pub use open_files::TooFewFiles;
use overlay_api::k8s::client_error::ConnectError;
use overlay_api::k8s::cluster::client_builder;
use overlay_process::http::{self, Limits};
use overlay_process::signals::{Signals, TERMINATION};
use overlay_process::stderr::{self, Escaped};
use overlay_transport::listen;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::log_target;
use crate::telemetry::health::Health;
use crate::telemetry::metrics::Metrics;

/// How long the HTTP server may take to close its connections at the end.
const SERVER_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the operator stopped.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration for the API server is missing or invalid.
    #[error("cannot connect to an API server: {0}")]
    Client(#[source] ConnectError),
    /// The HTTP server's address is in use or not available.
    #[error("cannot listen on {address} (--admin-addr): {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
    /// The limit of open files is too low.
    #[error(transparent)]
    OpenFiles(#[from] TooFewFiles),
    /// Signals cannot be caught.
    #[error("cannot catch signals: {0}")]
    Signals(#[source] std::io::Error),
    /// A metric is invalid.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
    /// A second signal arrived during the shutdown.
    #[error("aborted by a second signal")]
    Aborted,
    /// Another operator may be the leader now.
    #[error("lost the lease: {0}")]
    LeaseLost(#[from] LeaseLost),
    /// An older installation of the operator runs. Contains its namespace.
    #[error(
        "another installation of overlay-operator runs in namespace {0}, where it holds a Lease. One installation manages all namespaces: remove this one, or that one after you have copied its keys"
    )]
    SecondInstallation(String),
    /// A task ended that should run until the shutdown.
    #[error("{0} ended unexpectedly")]
    TaskEnded(&'static str),
}

/// Runs the operator: waits for the lease, then reconciles until SIGTERM or Ctrl-C and finishes what
/// has begun. A second signal aborts.
///
/// # Errors
/// The operator cannot start, loses the lease, or is aborted.
pub fn run(args: Args) -> LocalBoxFuture<'static, Result<(), RunError>> {
    // The crate that polls or boxes a future generates its code. With a plain `async fn`, that would be the program, and
    // each edit of a command would compile the controllers again.
    run_until_stopped(args).boxed_local()
}

async fn run_until_stopped(args: Args) -> Result<(), RunError> {
    start_logging(&args);
    let open_files = OpenFiles::raise(args.watch_namespaces.len())?;
    let metrics = Arc::new(Metrics::new()?);
    let health = Arc::new(Health::new(Instant::now()));
    let fence = Arc::new(WriteFence::new(Instant::now(), metrics.writes_blocked.clone()));
    let config = args.cluster.config().await.map_err(RunError::Client)?;
    let clients = Clients::new(&config, &fence).map_err(RunError::Client)?;
    let lease_client = client_builder(config).map_err(RunError::Client)?.build();
    let signals = Signals::catch(&TERMINATION).map_err(RunError::Signals)?;
    let installations = Installations {
        client: clients.general.clone(),
        namespace: args.namespace.clone(),
        lease: args.lease_name.clone(),
        is_cluster_wide: args.watch_namespaces.is_empty(),
    };
    if let Some(namespace) = installations.older().await {
        return Err(RunError::SecondInstallation(namespace));
    }

    let stop_server = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let server = server(&args, &health, &metrics, stop_server.clone()).await?;
    tasks.spawn(server.map(|()| "the HTTP server"));

    let candidate = if args.leader_elect {
        Some(Candidate::new(lease_client, &args.namespace, args.lease_name.clone(), &args.pod_name, fence))
    } else {
        // Without an election, no lease would ever open the fence.
        fence.open_forever();
        None
    };
    let mut operator = Operator { signals, tasks, health, metrics };
    tokio::select! {
        result = operator.run(candidate, clients, args) => result?,
        namespace = installations.until_older() => return Err(RunError::SecondInstallation(namespace)),
        never = open_files.keep_checking() => match never {},
    }

    // The HTTP server ends last, so that readiness and metrics show the shutdown. The server is the only task left.
    operator.health.handle_stopping();
    stop_server.cancel();
    tokio::time::timeout(SERVER_SHUTDOWN_TIMEOUT, operator.tasks.join_next()).await.ok();
    tracing::info!(target: log_target::RUNTIME, "stopped");
    Ok(())
}

/// A started operator.
struct Operator {
    signals: Signals,
    /// The HTTP server and, in a leader, the controller. Each returns its name, for [`RunError::TaskEnded`].
    tasks: JoinSet<&'static str>,
    health: Arc<Health>,
    metrics: Arc<Metrics>,
}

impl Operator {
    /// Runs until a signal arrives: as a standby until `candidate` has the lease, then as the leader.
    /// `candidate` is None without leader election, and the operator then leads at once.
    async fn run(&mut self, mut candidate: Option<Candidate>, clients: Clients, args: Args) -> Result<(), RunError> {
        if let Some(candidate) = &mut candidate {
            tracing::info!(target: log_target::RUNTIME, identity = candidate.identity(), "waiting for the lease");
            tokio::select! {
                () = candidate.acquire(&self.health) => {}
                never = standby::keep_checking(&clients.general, &args.watch_namespaces, &self.health) => match never {},
                () = self.signals.next() => return Ok(()),
                Some(task) = self.tasks.join_next() => return Err(RunError::TaskEnded(task.unwrap_or("a task"))),
            }
        }
        tracing::info!(target: log_target::RUNTIME, "leading: reconciling OverlayNodes");
        self.health.handle_leading();
        self.metrics.leader.set(1);
        let result = self.lead(candidate.as_mut(), clients, args).await;
        self.metrics.leader.set(0);
        // A lost lease is not ours to release. After any other end, releasing the lease lets a standby take over at
        // once.
        match (&result, &mut candidate) {
            (Err(RunError::LeaseLost(error)), _) => {
                tracing::error!(target: log_target::RUNTIME, "lost the lease, exiting at once: {error}")
            }
            (_, Some(candidate)) => candidate.release().await,
            (_, None) => {}
        }
        result
    }

    /// Runs the controller until a signal arrives, then waits for the running reconciliations to finish. Returns at
    /// once if the lease is lost.
    async fn lead(&mut self, candidate: Option<&mut Candidate>, clients: Clients, args: Args) -> Result<(), RunError> {
        let lease_lost = async {
            match candidate {
                Some(candidate) => candidate.renew_until_lost().await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(lease_lost);
        let stop = CancellationToken::new();
        let controller = controller::run(clients, args, self.metrics.clone(), self.health.clone(), stop.clone());
        self.tasks.spawn(controller.map(|()| "the controller"));
        tokio::select! {
            () = self.signals.next() => {}
            error = &mut lease_lost => return Err(error.into()),
            Some(task) = self.tasks.join_next() => return Err(RunError::TaskEnded(task.unwrap_or("a task"))),
        }

        // Running reconciliations still write, so the lease is renewed until they have finished.
        tracing::info!(target: log_target::RUNTIME, "stopping: finishing what has begun");
        self.health.handle_stopping();
        stop.cancel();
        tokio::select! {
            // The HTTP server is stopped only later, so the task that ends here is the controller.
            _ = self.tasks.join_next() => Ok(()),
            error = &mut lease_lost => Err(error.into()),
            () = self.signals.next() => Err(RunError::Aborted),
        }
    }
}

/// Logs to standard error. Log lines quote text from outside, so the writer `Escaped` escapes control characters.
fn start_logging(args: &Args) {
    let builder = tracing_subscriber::fmt().with_env_filter(args.log_level.to_filter()).with_writer(|| Escaped);
    // Reporting a closed standard error to standard error would panic.
    let builder = builder.log_internal_errors(false).with_ansi(false);
    let result = match args.log_format {
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
        LogFormat::Text => builder.try_init(),
    };
    // `try_init` fails if the process has a subscriber already, which is then used.
    result.ok();
    stderr::start_queue(|lines| tracing::warn!(target: log_target::RUNTIME, lines, "{}", stderr::DROPPED_NOTICE));
}

/// Binds the HTTP server. The returned future serves until `stop` is triggered.
async fn server(
    args: &Args,
    health: &Arc<Health>,
    metrics: &Arc<Metrics>,
    stop: CancellationToken,
) -> Result<impl Future<Output = ()> + use<>, RunError> {
    let listen_error = |source| RunError::Listen { address: args.admin_addr, source };
    let listener = listen::tcp(args.admin_addr).map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    tracing::info!(
        target: log_target::RUNTIME,
        version = env!("CARGO_PKG_VERSION"),
        admin = %address,
        namespace = args.namespace,
        "started"
    );
    let on_accept_error = |error: &std::io::Error| {
        tracing::warn!(target: log_target::RUNTIME, %error, "the HTTP server cannot accept a connection");
    };
    let router = server::router(health.clone(), metrics.clone());
    Ok(http::serve(listener, router, Limits::default(), on_accept_error, stop))
}
