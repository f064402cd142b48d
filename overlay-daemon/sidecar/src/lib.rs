//! `overlay-daemon sidecar`: HTTP for applications that run beside it.
//!
//! The sidecar is a client of the mesh like any other. It passes the token of each request on, and the daemon checks
//! it, so HTTP has the same admission, quotas and rules as every session. Only a request that repeats an
//! `Idempotency-Key` and its message is answered from memory. Subscriptions and reads of values with the same token share
//! what the daemon has granted to it. `docs/http.md` is the reference for applications.
//!
//! **This crate is internal:** any version may change it. Programs use HTTP, or `overlay-client`.
//!
//! | Request | Module |
//! | --- | --- |
//! | `POST /topics/TOPIC` | `publish` |
//! | `GET /messages?topic=TOPIC`, `POST /messages` | `subscribe` |
//! | `PUT /objects`; `GET`, `HEAD`, `PATCH` and `DELETE /objects/NAME` | `objects` |
//! | `/values`, `/values/KEY` and `/versions` | `values` |
//! | `POST /calls` | `calls` |
//! | `GET /session` | `session` |
//! | `GET /readyz` | `readiness` |
//! | `GET /healthz`, `GET /openapi.json` | `routes` |
//! | `GET /metrics`, on another port | `metrics` |

use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::future::{OptionFuture, join};
use overlay_client::{Client, TokenFile};
use overlay_process::budget::{Allocator, Budget};
use overlay_process::http::{self, Limits, WhenFull};
use overlay_process::signals::{Signals, TERMINATION};
use overlay_shared_state::ByteCounter;
use overlay_transport::DescriptorLimit;
use overlay_transport::listen;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

mod problem;
mod memory;
mod receive_buffers;
mod unwritten;
mod authorization;
mod pod_token;
mod bodies;
mod digest;
mod event;
mod idempotency;
mod feed;
mod parameters;
mod warning;
mod publish;
mod chunks;
mod framing;
mod subscriptions;
mod heartbeat;
mod subscribe;
mod object_turns;
mod objects;
mod values;
mod calls;
mod reclaimable;
mod session_health;
mod session;
mod credentials;
mod metrics;
mod readiness;
mod routes;
mod connection_log;
mod cap_log;

#[cfg(test)]
mod steps;

pub use credentials::CredentialFiles;
pub use event::OctetStream;
use feed::{FeedRegistry, OpenFeeds};
use idempotency::Idempotency;
use metrics::Metrics;
use pod_token::PodToken;
use readiness::Readiness;
use reclaimable::ReclaimableMemory;
use subscriptions::Subscriptions;

/// How long requests that have begun go on after SIGTERM. Supervisors allow 5 s or more for the whole stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it may then take to close the session, and again to send the last answers.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// What HTTP clients may do. The application is on the same machine, and may keep its connections.
const LIMITS: Limits = Limits {
    // Subscriptions leave some for publishing.
    max_connections: subscriptions::MAX_SUBSCRIPTIONS as usize + 1_024,
    when_full: WhenFull::Wait,
    keep_alive: true,
    head_timeout: Duration::from_secs(60),
    total_timeout: None,
    max_headers: 100,
    max_head_bytes: 64 * 1_024,
    max_body_bytes: overlay_protocol::frame::MAX_MESSAGE_BYTES,
    linger: Some(bodies::BODY_TIMEOUT),
    drain: DRAIN_TIMEOUT.saturating_add(CLOSE_TIMEOUT.saturating_mul(2)),
};

/// What an administrator chooses.
#[derive(Clone, Debug)]
pub struct Options {
    /// The address for applications.
    pub listen: SocketAddr,
    /// The address for Prometheus.
    pub metrics_listen: Option<SocketAddr>,
    /// The form in which subscribers get messages.
    pub octet_stream: OctetStream,
    /// Idempotency keys that are remembered at once. The default depends on the memory limit.
    pub max_idempotency_keys: Option<NonZeroUsize>,
    /// The bytes that the sidecar may take, if that is less than the limit of its cgroup.
    pub memory_limit: Option<NonZeroU64>,
    /// The allocator of this process.
    pub allocator: Allocator,
    /// The files whose expiry the metrics show. None on a Unix socket.
    pub credentials: Option<CredentialFiles>,
    /// The file from which the applications take their token. Their streams end when it loses a permission.
    pub pod_token: Option<TokenFile>,
}

/// What all requests share.
#[derive(Debug)]
struct Sidecar {
    client: Client,
    octet_stream: OctetStream,
    /// Everything that grows with clients or data takes from this: see [`memory`].
    budget: Arc<Budget>,
    requests: memory::Requests,
    bodies: bodies::Quota,
    /// The bodies with many values have their own quota, so that a single write never waits for one of them.
    value_sets: bodies::Quota,
    content_cache: Arc<values::ContentCache>,
    pages: values::Pages,
    idempotency: Arc<Idempotency>,
    feeds: Arc<FeedRegistry>,
    subscriptions: Subscriptions,
    pod_token: Arc<PodToken>,
    object_turns: Arc<object_turns::Turns>,
    /// The turns of those that pass a session through.
    tunnels: session::Tunnels,
    metrics: Arc<Metrics>,
    readiness: Arc<Readiness>,
}

/// Serves applications and Prometheus until SIGTERM or SIGINT, and then answers the requests that have begun.
///
/// # Errors
/// An address cannot be used, or signals cannot be caught.
pub async fn run(options: Options, client: Client) -> anyhow::Result<()> {
    let Options {
        listen,
        metrics_listen,
        octet_stream,
        max_idempotency_keys,
        memory_limit,
        allocator,
        credentials,
        pod_token,
    } = options;
    let mut signals = Signals::catch(&TERMINATION).context("cannot catch signals")?;
    // Raises the limit on open files, which is often 1,024.
    let _ = DescriptorLimit::from_system();
    let listener = listen::tcp(listen).with_context(|| format!("cannot listen on {listen}"))?;
    let bind = |address| listen::tcp(address).with_context(|| format!("cannot listen on {address} (--metrics-listen)"));
    let metrics_listener = metrics_listen.map(bind).transpose()?;
    if let Some(listener) = &metrics_listener {
        overlay_process::stderr::print_line(format_args!("metrics on http://{}/metrics", listener.local_addr()?));
    }
    overlay_process::stderr::print_line(format_args!("listening on http://{}", listener.local_addr()?));
    let cancel = CancellationToken::new();
    let drained = CancellationToken::new();
    let metrics = Arc::new(Metrics::new()?);
    let counter = ByteCounter::default();
    let content_cache = Arc::new(values::ContentCache::new(&counter));
    let idempotency = Arc::new(Idempotency::new(max_idempotency_keys, &counter));
    let open_feeds = Arc::new(OpenFeeds::default());
    let reclaimable = ReclaimableMemory::new(
        &counter,
        &client,
        Arc::clone(&content_cache),
        Arc::clone(&idempotency),
        Arc::clone(&open_feeds),
    );
    let budget = Arc::new(Budget::of_process(counter, memory_limit.map(NonZeroU64::get), allocator, reclaimable));
    reclaimable::count_values(&client.values(), &budget);
    let pod_token = PodToken::new(pod_token);
    let sidecar = Arc::new(Sidecar {
        client: client.clone(),
        octet_stream,
        requests: memory::Requests::new(Arc::clone(&budget)),
        bodies: bodies::Quota::default(),
        value_sets: bodies::Quota::default(),
        content_cache,
        pages: values::Pages::default(),
        idempotency,
        feeds: Arc::new(FeedRegistry::new(
            client.clone(),
            Arc::clone(&pod_token),
            octet_stream,
            Arc::clone(&budget),
            open_feeds,
        )),
        subscriptions: Subscriptions::new(Arc::clone(&budget), cancel.clone()),
        pod_token,
        object_turns: object_turns::Turns::new(Arc::clone(&budget)),
        tunnels: session::Tunnels::new(Arc::clone(&budget)),
        readiness: Arc::new(Readiness::new(Arc::clone(&metrics))),
        metrics,
        budget,
    });
    let routes = routes::all(&sidecar, &drained);
    let serving = http::serve(listener, routes, LIMITS, |_| {}, cancel.clone());
    let metrics = metrics_listener.map(|listener| {
        let router = sidecar.metrics.router(client.clone(), Arc::clone(&sidecar.budget), credentials);
        http::serve(listener, router, Limits::default(), |_| {}, cancel.clone())
    });
    let serving = async {
        tokio::select! {
            _ = join(serving, OptionFuture::from(metrics)) => {}
            never = sidecar.budget.run() => match never {},
        }
    };
    tokio::pin!(serving);
    tokio::select! {
        () = &mut serving => return Ok(()),
        () = signals.next() => cancel.cancel(),
        never = connection_log::run(&client) => match never {},
        never = cap_log::run(&client) => match never {},
        never = sidecar.pod_token.follow() => match never {},
    }
    let is_idle = timeout(DRAIN_TIMEOUT, &mut serving).await.is_ok();
    // This answers the requests whose messages wait, with 504 if the mesh may have them. All others published nothing.
    let _ = timeout(CLOSE_TIMEOUT, client.close()).await;
    drained.cancel();
    if !is_idle {
        serving.await;
    }
    Ok(())
}
