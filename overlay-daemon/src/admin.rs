//! The admin server: `/metrics`, `/healthz`, `/readyz` and `/version` over HTTP (I-10). It takes no commands.

use std::sync::Arc;

use axum::extract::{RawQuery, Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use overlay_core::readiness::ReadinessReport;
use overlay_process::http::{self, Limits};
use overlay_protocol::report::Readyz;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::hub::Heartbeat;
use crate::metrics::{AdminRoute, Metrics, TEXT_FORMAT};
use crate::reload::RunningConfig;
use overlay_transport::system::clock::Clock;

/// The most connections at the same time. [`overlay_transport::DescriptorLimit`] reserves file descriptors for
/// them.
const MAX_CONNECTIONS: usize = 48;
/// The `Retry-After` of `/readyz`, in seconds.
const RETRY_AFTER_SECONDS: &str = "1";

/// What the admin server shows.
pub struct Admin {
    /// For `/metrics`.
    pub metrics: Arc<Metrics>,
    /// Finds out whether the daemon is ready, and updates the metric that says so.
    pub check_readiness: Box<dyn Fn() -> ReadinessReport + Send + Sync>,
    /// The hub's last heartbeat, for `/healthz`.
    pub heartbeat: watch::Receiver<Heartbeat>,
    /// Whether the daemon is draining.
    pub draining: watch::Receiver<bool>,
    /// The hashes of the running configuration, for `/readyz`.
    pub running: watch::Receiver<RunningConfig>,
    /// Measures the latency of responses.
    pub clock: Clock,
}

#[derive(Serialize)]
struct Version {
    name: &'static str,
    version: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'static str>,
}

/// Serves until `cancel` is triggered.
pub async fn serve(listener: TcpListener, admin: Admin, cancel: CancellationToken) {
    let metrics = Arc::clone(&admin.metrics);
    let limits = Limits { max_connections: MAX_CONNECTIONS, ..Limits::default() };
    http::serve(listener, router(admin), limits, |_| metrics.sessions.count_accept_error(), cancel).await;
}

fn router(admin: Admin) -> Router {
    let admin = Arc::new(admin);
    let measured = |route| from_fn_with_state((Arc::clone(&admin), route), measure);
    Router::new()
        .route("/metrics", get(metrics).layer(measured(AdminRoute::Metrics)))
        .route("/healthz", get(healthz).layer(measured(AdminRoute::Healthz)))
        .route("/readyz", get(readyz).layer(measured(AdminRoute::Readyz)))
        .route("/version", get(version).layer(measured(AdminRoute::Version)))
        .with_state(admin)
}

/// Measures the latency of a response, and forbids to cache it.
async fn measure(State((admin, route)): State<(Arc<Admin>, AdminRoute)>, request: Request, next: Next) -> Response {
    let began = admin.clock.instant();
    let mut response = next.run(request).await;
    admin.metrics.admin_latency(route).observe(began.elapsed().as_secs_f64());
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn metrics(State(admin): State<Arc<Admin>>) -> Response {
    (admin.check_readiness)(); // a hub that hangs doesn't update the metric
    match admin.metrics.render() {
        Ok(text) => ([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Fails if the hub hangs, which only a restart mends. A drain ends by itself, and a restart would cut it short.
async fn healthz(State(admin): State<Arc<Admin>>) -> (StatusCode, &'static str) {
    let is_stalled = admin.heartbeat.borrow().is_stalled(admin.clock.now());
    if is_stalled && !*admin.draining.borrow() {
        (StatusCode::SERVICE_UNAVAILABLE, "the daemon has stopped making progress: restart it\n")
    } else {
        (StatusCode::OK, "ok\n")
    }
}

/// With the query `joined`, a daemon that has just started also needs a session with each running peer.
async fn readyz(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Response {
    let ReadinessReport { ready, has_joined: joined, conditions } = (admin.check_readiness)();
    let RunningConfig { config, peers, .. } = admin.running.borrow().clone();
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let body = Json(Readyz { ready, config, peers, conditions, version, joined });
    if ready && (joined || query.as_deref() != Some("joined")) {
        body.into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, RETRY_AFTER_SECONDS)], body).into_response()
    }
}

async fn version() -> Json<Version> {
    let commit = option_env!("OVERLAY_COMMIT").filter(|commit| !commit.is_empty());
    Json(Version { name: env!("CARGO_PKG_NAME"), version: env!("CARGO_PKG_VERSION"), commit })
}

#[cfg(test)]
mod tests;
