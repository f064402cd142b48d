//! The sidecar's metrics. They have a port of their own, because only the pod may reach that of the application.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use axum::routing::get;
use overlay_client::Client;
use overlay_formats::doubt::CURRENT;
use overlay_process::budget::Budget;
use overlay_process::stderr;
use overlay_protocol::counts::Cause;
use prometheus::core::Collector;
use prometheus::{
    Error, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

use super::credentials::CredentialFiles;
use super::feed::Item;
use crate::session_health::Monitor;

/// The beginning of a path, and its label `route`. Other requests are not counted.
const ROUTES: [(&str, &str); 6] = [
    ("/topics/", "publish"),
    ("/messages", "subscribe"),
    ("/objects", "objects"),
    ("/values", "values"),
    ("/versions", "values"),
    ("/session", "session"),
];
/// The values of the label `result`.
const RESULTS: [&str; 5] = ["ok", "invalid", "denied", "throttled", "unavailable"];

/// All series exist from the start, with value 0.
#[derive(Debug)]
pub(super) struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    duration: HistogramVec,
    subscriptions: IntGauge,
    not_current: IntGaugeVec,
    messages: IntCounter,
    gaps: IntCounter,
    reads_not_current: IntCounter,
    log_dropped: IntCounter,
    sessions: Monitor,
}

/// The client counts these itself, so they are made anew for each scrape.
fn value_metrics(client: &Client) -> Result<Registry, Error> {
    let stats = client.values().copy_stats();
    let registry = Registry::new();
    let reads = Opts::new("overlay_sidecar_value_reads_total", "Reads and lists of values, by what has answered them.");
    let reads = register(&registry, IntCounterVec::new(reads, &["source"])?)?;
    reads.with_label_values(&["copy"]).inc_by(stats.reads_from_copy);
    reads.with_label_values(&["daemon"]).inc_by(stats.reads_from_daemons);
    for (name, help, value) in [
        ("overlay_sidecar_copy_entries", "Values and recent deletions in the sidecar's memory.", stats.entries),
        ("overlay_sidecar_copy_bytes", "Bytes that the copied values take.", stats.bytes),
    ] {
        register(&registry, IntGauge::new(name, help)?)?.set(value.try_into().unwrap_or(i64::MAX));
    }
    Ok(registry)
}

/// The budget counts these itself.
fn memory_metrics(budget: &Budget) -> Result<Registry, Error> {
    budget.refresh();
    let held = budget.read_held();
    let sum = budget.sum();
    let registry = Registry::new();
    for (name, help, value) in [
        ("overlay_sidecar_memory_bytes", "Bytes that count against the memory budget.", sum),
        (
            "overlay_sidecar_memory_uncounted_bytes",
            "The part of those bytes that the sidecar has measured beyond its own count.",
            sum.saturating_sub(budget.counted()),
        ),
        (
            "overlay_sidecar_memory_held_bytes",
            "Bytes in allocations and sockets. Work is ended while they exceed the budget.",
            held,
        ),
        (
            "overlay_sidecar_memory_budget_bytes",
            "The memory budget. 0 if the container has no limit.",
            budget.limit().unwrap_or(0),
        ),
    ] {
        register(&registry, IntGauge::new(name, help)?)?.set(value.try_into().unwrap_or(i64::MAX));
    }
    for (name, help, value) in [
        ("overlay_sidecar_memory_refusals_total", "Requests that were refused for lack of memory.", budget.refusals()),
        ("overlay_sidecar_memory_disconnects_total", "Responses that were ended to free memory.", budget.disconnects()),
    ] {
        register(&registry, IntCounter::new(name, help)?)?.inc_by(value);
    }
    Ok(registry)
}

/// A silent daemon causes no event, so these are computed for each scrape.
fn session_metrics(sessions: &Monitor) -> Result<Registry, Error> {
    let registry = Registry::new();
    let open = IntGauge::new("overlay_sidecar_sessions", "Open sessions of followers, commands and the library.")?;
    register(&registry, open)?.set(sessions.open().try_into().unwrap_or(i64::MAX));
    let help = "Sessions whose client may lack changes. At least 1 is disconnected while clients fail to get one.";
    let not_current = Opts::new("overlay_sidecar_sessions_not_current", help);
    let not_current = register(&registry, IntGaugeVec::new(not_current, &["reason"])?)?;
    for (cause, count) in sessions.not_current() {
        not_current.with_label_values(&[cause.label()]).set(count.try_into().unwrap_or(i64::MAX));
    }
    Ok(registry)
}

/// The files are read for each scrape, so that a new copy shows at once.
fn credential_metrics(credentials: &CredentialFiles) -> Result<Registry, Error> {
    let registry = Registry::new();
    let help = "When the credentials that the sidecar uses expire. 0 if they cannot be read or used.";
    let expiry = IntGauge::new("overlay_sidecar_credentials_expiry_timestamp_seconds", help)?;
    let seconds = credentials.validity().map_or(0, |validity| validity.not_after_ms / 1_000);
    register(&registry, expiry)?.set(seconds.try_into().unwrap_or(i64::MAX));
    Ok(registry)
}

/// Everything that a scrape reads.
struct Sources {
    metrics: Arc<Metrics>,
    client: Client,
    budget: Arc<Budget>,
    credentials: Option<CredentialFiles>,
}

fn render(Sources { metrics, client, budget, credentials }: &Sources) -> Result<String, Error> {
    metrics.log_dropped.inc_by(stderr::take_dropped());
    let mut families = metrics.registry.gather();
    families.extend(session_metrics(&metrics.sessions)?.gather());
    families.extend(value_metrics(client)?.gather());
    families.extend(memory_metrics(budget)?.gather());
    if let Some(credentials) = credentials {
        families.extend(credential_metrics(credentials)?.gather());
    }
    TextEncoder::new().encode_to_string(&families)
}

impl Metrics {
    pub(super) fn new() -> Result<Self, Error> {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help)?);
        let gauge = |options| register(&registry, IntGauge::with_opts(options)?);
        let info = Opts::new("overlay_sidecar_build_info", "The version of the running program.");
        gauge(info.const_label("version", env!("CARGO_PKG_VERSION")))?.set(1);
        let requests = Opts::new("overlay_sidecar_requests_total", "Answered requests of the application.");
        let requests = register(&registry, IntCounterVec::new(requests, &["route", "result"])?)?;
        let duration =
            HistogramOpts::new("overlay_sidecar_request_duration_seconds", "Seconds until a response begins.");
        // From 1 ms to 16 s. Few, because there is a sidecar in every pod.
        let duration = duration.buckets(prometheus::exponential_buckets(0.001, 4.0, 8)?);
        let duration = register(&registry, HistogramVec::new(duration, &["route"])?)?;
        for (_, route) in ROUTES {
            duration.with_label_values(&[route]);
            for result in RESULTS {
                requests.with_label_values(&[route, result]);
            }
        }
        let not_current = "Open subscriptions that may lack messages which were accepted more than 10 s ago.";
        let not_current = Opts::new("overlay_sidecar_subscriptions_not_current", not_current);
        let not_current = register(&registry, IntGaugeVec::new(not_current, &["reason"])?)?;
        for cause in Cause::ALL {
            not_current.with_label_values(&[cause.label()]);
        }
        Ok(Self {
            not_current,
            requests,
            duration,
            subscriptions: gauge(Opts::new("overlay_sidecar_subscriptions", "Open subscriptions."))?,
            messages: counter("overlay_sidecar_messages_delivered_total", "Messages sent to subscribers.")?,
            gaps: counter("overlay_sidecar_gaps_total", "Gap events sent to subscribers, who have missed messages.")?,
            reads_not_current: counter(
                "overlay_sidecar_value_reads_not_current_total",
                "Reads and lists of values whose answer said that it is not current.",
            )?,
            log_dropped: counter("overlay_sidecar_log_dropped_total", stderr::DROPPED_HELP)?,
            sessions: Monitor::default(),
            registry,
        })
    }

    pub(super) fn sessions(&self) -> &Monitor {
        &self.sessions
    }

    /// The number of open subscriptions that are not current for this cause.
    pub(super) fn not_current(&self, cause: Cause) -> IntGauge {
        self.not_current.with_label_values(&[cause.label()])
    }

    /// Counts an answered request of the application.
    pub(super) fn count_request(&self, route: &str, response: &Response, duration: Duration) {
        let [ok, invalid, denied, throttled, unavailable] = RESULTS;
        let result = match response.status().as_u16() {
            101 | 200..=399 => ok,
            // That a key is absent is an answer.
            404 if route == "values" => ok,
            // A shared call of a large value is repeated alone.
            421 => ok,
            401 | 403 => denied,
            429 => throttled,
            500.. => unavailable,
            _ => invalid,
        };
        self.requests.with_label_values(&[route, result]).inc();
        self.duration.with_label_values(&[route]).observe(duration.as_secs_f64());
        if route == "values" && response.headers().get(CURRENT).is_some_and(|current| current == "false") {
            self.reads_not_current.inc();
        }
    }

    /// Serves `/metrics`.
    pub(super) fn router(
        self: &Arc<Self>,
        client: Client,
        budget: Arc<Budget>,
        credentials: Option<CredentialFiles>,
    ) -> Router {
        let answer = async |State(sources): State<Arc<Sources>>| match render(&sources) {
            Ok(text) => Ok(([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], text)),
            Err(_) => Err(StatusCode::INTERNAL_SERVER_ERROR),
        };
        let sources = Sources { metrics: Arc::clone(self), client, budget, credentials };
        Router::new().route("/metrics", get(answer)).with_state(Arc::new(sources))
    }
}

fn register<C: Collector + Clone + 'static>(registry: &Registry, metric: C) -> Result<C, Error> {
    registry.register(Box::new(metric.clone())).map(|()| metric)
}

/// The label `route` of a path. None if its requests are not counted.
pub(super) fn route(path: &str) -> Option<&'static str> {
    ROUTES.into_iter().find(|(beginning, _)| path.starts_with(beginning)).map(|(_, route)| route)
}

/// Counts a subscription as open until it is dropped.
pub(super) struct OpenSubscription(Arc<Metrics>);

impl OpenSubscription {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        metrics.subscriptions.inc();
        Self(metrics)
    }

    /// Counts what the subscriber is sent.
    pub(super) fn count(&self, item: &Item) {
        match item {
            Item::Message { .. } => self.0.messages.inc(),
            Item::Gap { .. } => self.0.gaps.inc(),
        }
    }
}

impl Drop for OpenSubscription {
    fn drop(&mut self) {
        self.0.subscriptions.dec();
    }
}
