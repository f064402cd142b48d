//! `overlay-daemon sidecar`: HTTP for applications that run beside it.
//!
//! The sidecar is a client of the mesh like any other. It passes the token of each request on, and the daemon checks
//! it, so HTTP has the same admission, quotas and rules as every session. Only a request that repeats an
//! `Idempotency-Key` and its message is answered from memory, and subscriptions with the same token share what the
//! daemon has granted to it. `HTTP.md` is the reference for applications.
//!
//! | Request | Module |
//! | --- | --- |
//! | `POST /topics/TOPIC` | `publish` |
//! | `GET /messages?topic=TOPIC`, `POST /messages` | `subscribe` |
//! | `PUT /objects`; `GET`, `HEAD` and `DELETE /objects/NAME` | `objects` |
//! | `GET /healthz`, `GET /openapi.json` | here |
//! | `GET /metrics`, on another port | `metrics` |

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{get, post};
use axum::{Router, middleware};
use futures::future::{OptionFuture, join};
use overlay_client::{Client, Endpoint, FixedToken, Token};
use overlay_service::http::{self, Limits, WhenFull};
use overlay_service::listen;
use overlay_service::signals::{Signals, TERMINATION};
use overlay_transport::DescriptorLimit;
use tokio_util::sync::CancellationToken;

mod problem;
mod authorization;
mod bodies;
mod event;
mod idempotency;
mod publish;
mod feed;
mod parameters;
mod framing;
mod subscribe;
mod objects;
mod metrics;

use bodies::Bodies;
use feed::Feeds;
use idempotency::Idempotency;
use metrics::Metrics;
use subscribe::Subscriptions;

/// Describes the requests and their answers. `tests/processes` checks it against a running sidecar.
const OPENAPI: &str = include_str!("sidecar/openapi.json");

/// What HTTP clients may do. The application is on the same machine, and may keep its connections.
const LIMITS: Limits = Limits {
    // Subscriptions leave some for publishing.
    max_connections: subscribe::MAX_SUBSCRIPTIONS as usize + 1_024,
    when_full: WhenFull::Wait,
    keep_alive: true,
    head_timeout: Duration::from_secs(60),
    total_timeout: None,
    max_headers: 100,
    max_head_bytes: 64 * 1_024,
    max_body_bytes: overlay_core::frame::MAX_MESSAGE_BYTES,
    linger: Some(bodies::BODY_TIMEOUT),
};

/// What all requests share.
#[derive(Debug)]
struct Sidecar {
    client: Client,
    bodies: Bodies,
    idempotency: Idempotency,
    feeds: Arc<Feeds>,
    subscriptions: Subscriptions,
    object_requests: objects::ObjectRequests,
    metrics: Arc<Metrics>,
}

/// Serves applications on `listen`, and Prometheus on `metrics_listen`, until SIGTERM or SIGINT.
///
/// # Errors
/// An address cannot be used, or signals cannot be caught.
pub async fn run(listen: SocketAddr, metrics_listen: Option<SocketAddr>, endpoint: Endpoint) -> anyhow::Result<()> {
    let mut signals = Signals::catch(&TERMINATION).context("cannot catch signals")?;
    // Raises the limit on open files, which is often 1,024.
    let _ = DescriptorLimit::from_system();
    let listener = listen::tcp(listen).with_context(|| format!("cannot listen on {listen}"))?;
    let bind = |address| listen::tcp(address).with_context(|| format!("cannot listen on {address} (--metrics-listen)"));
    let metrics_listener = metrics_listen.map(bind).transpose()?;
    if let Some(listener) = &metrics_listener {
        crate::stderr::print_line(format_args!("metrics on http://{}/metrics", listener.local_addr()?));
    }
    crate::stderr::print_line(format_args!("listening on http://{}", listener.local_addr()?));
    // Every request brings its own token.
    let client = Client::new(endpoint, Token::Fixed(FixedToken::default()));
    let sidecar = Arc::new(Sidecar {
        client: client.clone(),
        bodies: Bodies::default(),
        idempotency: Idempotency::default(),
        feeds: Arc::new(Feeds::new(client.clone())),
        subscriptions: Subscriptions::default(),
        object_requests: objects::ObjectRequests::default(),
        metrics: Arc::new(Metrics::new()?),
    });
    let cancel = CancellationToken::new();
    let serving = http::serve(listener, router(Arc::clone(&sidecar)), LIMITS, |_| {}, cancel.clone());
    let metrics = metrics_listener
        .map(|listener| http::serve(listener, sidecar.metrics.router(), Limits::default(), |_| {}, cancel.clone()));
    let serving = join(serving, OptionFuture::from(metrics));
    tokio::pin!(serving);
    tokio::select! {
        _ = &mut serving => {}
        () = signals.next() => {
            sidecar.subscriptions.stop().await;
            cancel.cancel();
            serving.await;
        }
    }
    client.close().await;
    Ok(())
}

fn router(sidecar: Arc<Sidecar>) -> Router {
    Router::new()
        .route("/topics/{*topic}", post(publish::publish))
        .route("/messages", get(subscribe::subscribe).post(subscribe::subscribe))
        .route("/objects", post(objects::put).put(objects::put))
        .route("/objects/{name}", get(objects::get).delete(objects::remove))
        .route("/healthz", get(async || "ok\n"))
        .route("/openapi.json", get(async || ([(CONTENT_TYPE, "application/json")], OPENAPI)))
        .fallback(problem::not_found)
        .method_not_allowed_fallback(problem::method_not_allowed)
        .layer(middleware::map_response(problem::complete))
        .layer(middleware::from_fn_with_state(Arc::clone(&sidecar.metrics), metrics::observe))
        .with_state(sidecar)
}
