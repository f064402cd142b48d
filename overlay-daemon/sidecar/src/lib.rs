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
//! | `GET /session` | `session` |
//! | `GET /readyz` | `readiness` |
//! | `GET /healthz`, `GET /openapi.json` | here |
//! | `GET /metrics`, on another port | `metrics` |

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Router, middleware};
use futures::future::{OptionFuture, join};
use overlay_client::{Client, Endpoint, FixedToken, Token, ValueError};
use overlay_service::http::{self, Limits, Routes, WhenFull};
use overlay_service::listen;
use overlay_service::signals::{Signals, TERMINATION};
use overlay_transport::DescriptorLimit;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

pub mod format;

mod problem;
mod authorization;
mod bodies;
mod digest;
mod event;
mod memory_limit;
mod idempotency;
mod feed;
mod parameters;
mod warning;
mod publish;
mod framing;
mod subscriptions;
mod heartbeat;
mod subscribe;
mod object_turns;
mod objects;
mod values;
mod session;
mod metrics;
mod readiness;
mod connection_log;

pub use event::OctetStream;
use feed::Feeds;
use idempotency::Idempotency;
use metrics::Metrics;
use problem::Problem;
use readiness::Readiness;
use subscriptions::Subscriptions;

/// Describes the requests and their answers. `tests/processes` checks it against a running sidecar.
const OPENAPI: &str = include_str!("openapi.json");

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
    max_body_bytes: overlay_core::frame::MAX_MESSAGE_BYTES,
    linger: Some(bodies::BODY_TIMEOUT),
    drain: DRAIN_TIMEOUT.saturating_add(CLOSE_TIMEOUT.saturating_mul(2)),
};

/// What an administrator chooses.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The address for applications.
    pub listen: SocketAddr,
    /// The address for Prometheus.
    pub metrics_listen: Option<SocketAddr>,
    /// The form in which subscribers get messages.
    pub octet_stream: OctetStream,
    /// Idempotency keys that are remembered at once. The default depends on the memory limit.
    pub max_idempotency_keys: Option<NonZeroUsize>,
}

/// What all requests share.
#[derive(Debug)]
struct Sidecar {
    client: Client,
    octet_stream: OctetStream,
    bodies: bodies::Budget,
    /// The bodies with many values have their own budget, so that a single write never waits for one of them.
    value_sets: bodies::Budget,
    idempotency: Idempotency,
    feeds: Arc<Feeds>,
    subscriptions: Subscriptions,
    object_turns: Arc<object_turns::Turns>,
    /// The turns of those that pass a session through.
    sessions: Arc<Semaphore>,
    /// The bytes that its container may take.
    memory_limit: Option<usize>,
    metrics: Arc<Metrics>,
    readiness: Arc<Readiness>,
}

/// Serves applications and Prometheus until SIGTERM or SIGINT, and then answers the requests that have begun.
///
/// # Errors
/// An address cannot be used, or signals cannot be caught.
pub async fn run(options: Options, endpoint: Endpoint) -> anyhow::Result<()> {
    let Options { listen, metrics_listen, octet_stream, max_idempotency_keys } = options;
    let mut signals = Signals::catch(&TERMINATION).context("cannot catch signals")?;
    // Raises the limit on open files, which is often 1,024.
    let _ = DescriptorLimit::from_system();
    let listener = listen::tcp(listen).with_context(|| format!("cannot listen on {listen}"))?;
    let bind = |address| listen::tcp(address).with_context(|| format!("cannot listen on {address} (--metrics-listen)"));
    let metrics_listener = metrics_listen.map(bind).transpose()?;
    if let Some(listener) = &metrics_listener {
        overlay_service::stderr::print_line(format_args!("metrics on http://{}/metrics", listener.local_addr()?));
    }
    overlay_service::stderr::print_line(format_args!("listening on http://{}", listener.local_addr()?));
    // Every request brings its own token.
    let client = Client::new(endpoint, Token::Fixed(FixedToken::default()));
    let cancel = CancellationToken::new();
    let drained = CancellationToken::new();
    let metrics = Arc::new(Metrics::new()?);
    let memory_limit = memory_limit::read();
    let sidecar = Arc::new(Sidecar {
        client: client.clone(),
        octet_stream,
        bodies: bodies::Budget::default(),
        value_sets: bodies::Budget::default(),
        idempotency: Idempotency::new(max_idempotency_keys.unwrap_or_else(|| Idempotency::capacity_in(memory_limit))),
        feeds: Arc::new(Feeds::new(client.clone(), octet_stream)),
        subscriptions: Subscriptions::new(cancel.clone()),
        object_turns: object_turns::Turns::new(),
        sessions: Arc::new(Semaphore::new(session::MAX_SESSIONS)),
        memory_limit,
        readiness: Arc::new(Readiness::new(Arc::clone(&metrics))),
        metrics,
    });
    let shortcut = values::Shortcut::new(Arc::clone(&sidecar));
    let router = router(Arc::clone(&sidecar), drained.clone());
    let routes = Routes::with_shortcut(router, move |request| shortcut.answer(request));
    let serving = http::serve(listener, routes, LIMITS, |_| {}, cancel.clone());
    let metrics = metrics_listener.map(|listener| {
        http::serve(listener, sidecar.metrics.router(client.clone()), Limits::default(), |_| {}, cancel.clone())
    });
    let serving = join(serving, OptionFuture::from(metrics));
    tokio::pin!(serving);
    tokio::select! {
        _ = &mut serving => return Ok(()),
        () = signals.next() => cancel.cancel(),
        never = connection_log::run(&client) => match never {},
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

/// Answers a request that has no other answer when the drain ends: with 504 if it may have written a value, or with 503.
async fn answer_at_stop(
    State(drained): State<CancellationToken>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let may_have_written = !request.method().is_safe() && request.uri().path().starts_with("/values");
    tokio::select! {
        biased;
        response = next.run(request) => Ok(response),
        () = drained.cancelled() => Err(if may_have_written {
            ValueError::Unconfirmed("the sidecar is stopping".to_owned()).into()
        } else {
            Problem::stopping()
        }),
    }
}

/// Gives every error the same form, and counts the request.
async fn finish_answer(State(metrics): State<Arc<Metrics>>, request: Request, next: Next) -> Response {
    let route = metrics::route(request.uri().path());
    let began = Instant::now();
    let response = problem::complete(next.run(request).await).await;
    if let Some(route) = route {
        metrics.count_request(route, &response, began.elapsed());
    }
    response
}

fn router(sidecar: Arc<Sidecar>, drained: CancellationToken) -> Router {
    let ignore_query = || middleware::from_fn(warning::ignore_query);
    Router::new()
        .route("/topics/{*topic}", post(publish::publish))
        .route("/objects", post(objects::put).put(objects::put))
        .route(
            "/objects/{name}",
            get(objects::get).delete(objects::remove).route_layer(ignore_query()).patch(objects::extend),
        )
        .route("/values/{*key}", get(values::get).route_layer(ignore_query()).put(values::set).delete(values::delete))
        .route("/values", post(values::fill).put(values::replace).delete(values::delete_prefix))
        .route("/versions", post(values::begin_replace))
        // Not for subscriptions: EventSource tries again after a lost connection, but not after an error status.
        .route_layer(middleware::from_fn_with_state(drained, answer_at_stop))
        .route("/messages", get(subscribe::subscribe).post(subscribe::subscribe))
        .route("/values", get(values::list_or_watch))
        .route("/session", get(session::open))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(async |State(sidecar): State<Arc<Sidecar>>| sidecar.readiness.check()))
        .route("/openapi.json", get(async || ([(CONTENT_TYPE, "application/json")], OPENAPI)))
        .fallback(problem::not_found)
        .method_not_allowed_fallback(problem::method_not_allowed)
        .layer(middleware::from_fn_with_state(Arc::clone(&sidecar.metrics), finish_answer))
        .with_state(sidecar)
}
