//! The operator's HTTP server: `/metrics`, `/healthz`, `/readyz` and `/version`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use tokio::time::Instant;

use crate::telemetry::health::Health;
use crate::telemetry::metrics::Metrics;

/// Builds the routes. `/healthz` serves the startup and liveness probes, and only shows that the process answers.
pub(super) fn router(health: Arc<Health>, metrics: Arc<Metrics>) -> Router {
    let version = json!({ "name": "overlay-operator", "version": env!("CARGO_PKG_VERSION") });
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/version", get(async || Json(version)))
        .route("/readyz", get(readyz).with_state(health))
        .route("/metrics", get(encode).with_state(metrics))
}

/// Answers the readiness probe. A leader is ready while all its watches are synced and working. A standby is ready
/// while it can read the Lease and list what a leader watches. An operator that is shutting down is unready.
async fn readyz(State(health): State<Arc<Health>>) -> impl IntoResponse {
    // One text for each reason why the operator is unready, such as "watch Pod: not synced yet".
    let missing = health.missing(Instant::now());
    let role = health.role().as_str();
    if missing.is_empty() {
        return (StatusCode::OK, Json(json!({ "ready": true, "role": role })));
    }
    (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "ready": false, "role": role, "missing": missing })))
}

/// Answers a scrape with the operator's own metrics.
async fn encode(State(metrics): State<Arc<Metrics>>) -> impl IntoResponse {
    match metrics.encode() {
        Ok(text) => (StatusCode::OK, [(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            [(header::CONTENT_TYPE, "text/plain; charset=utf-8")],
            error.to_string(),
        ),
    }
}
