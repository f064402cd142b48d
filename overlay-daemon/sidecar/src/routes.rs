//! Finds the module that answers a request, and does what all answers have in common.

use std::pin::{Pin, pin};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, middleware};
use futures::FutureExt;
use overlay_client::ValueError;
use overlay_process::http::{Routed, Routes, Shortcut};
use percent_encoding::percent_decode_str;
use tokio::task::yield_now;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::metrics::{self, Metrics};
use super::problem::{self, Problem};
use super::{Sidecar, calls, memory, objects, publish, session, subscribe, values, warning};

/// Describes the requests and their answers. `tests/processes` checks it against a running sidecar.
const OPENAPI: &str = include_str!("openapi.json");

/// Once `drained` is cancelled, requests that have no answer yet get an error.
pub(super) fn all(sidecar: &Arc<Sidecar>, drained: &CancellationToken) -> Routes {
    // The server and `/calls` each get a router and a shortcut, so that neither refers to itself.
    let shortcut = || FrequentRequests {
        sidecar: Arc::clone(sidecar),
        drained: drained.clone(),
        reads: values::Shortcut::new(Arc::clone(sidecar)),
    };
    let router_with = |more| router(Arc::clone(sidecar), drained.clone(), more);
    let single = Arc::new(SingleRoutes { shortcut: shortcut(), router: router_with(Router::new()) });
    let share = async move |request: Request| calls::share(&single.shortcut.sidecar.budget, &single, request).await;
    let router = router_with(Router::new().route("/calls", post(share)));
    Routes::with_shortcut(router, shortcut()).with_budget(Arc::clone(&sidecar.budget))
}

/// All routes but `/calls`, which passes its calls on to these.
struct SingleRoutes {
    shortcut: FrequentRequests,
    router: Router,
}

impl calls::SingleRequests for SingleRoutes {
    fn answer_at_once(&self, request: &Parts) -> Option<Response> {
        self.shortcut.answer(request)
    }

    async fn answer(&self, request: Request) -> Response {
        let answering = match self.shortcut.begin(request) {
            Routed::Shortcut(answering) => answering,
            Routed::Router(request) => Box::pin(self.router.clone().oneshot(request).map(IntoResponse::into_response)),
        };
        answering.await
    }
}

/// Answers reads of values and publications as the router would.
struct FrequentRequests {
    sidecar: Arc<Sidecar>,
    drained: CancellationToken,
    reads: values::Shortcut,
}

impl FrequentRequests {
    async fn publish(&self, topic: String, request: Request) -> Result<impl IntoResponse, Problem> {
        let _memory = self.sidecar.requests.admit(&request)?;
        let publishing = pin!(publish::publish(&self.sidecar, topic, request));
        let _future = self.sidecar.budget.count(size_of_val(&*publishing));
        publishing.await
    }
}

impl Shortcut for FrequentRequests {
    fn answer(&self, request: &Parts) -> Option<Response> {
        self.reads.answer(request)
    }

    fn begin(&self, request: Request) -> Routed<'_> {
        let Some(topic) = published_topic(&request) else { return Routed::Router(request) };
        Routed::Shortcut(Box::pin(async move {
            let began = Instant::now();
            let answer = until_drained(&self.drained, pin!(self.publish(topic, request))).await;
            let response = answer.unwrap_or_else(|| Err(Problem::stopping())).into_response();
            self.sidecar.metrics.count_request("publish", &response, began.elapsed());
            response
        }))
    }
}

fn published_topic(request: &Request) -> Option<String> {
    let path = request.uri().path().strip_prefix("/topics/")?;
    let topic = percent_decode_str(path).decode_utf8().ok()?;
    (request.method() == Method::POST && !topic.is_empty()).then(|| topic.into_owned())
}

/// Answers a request that has no other answer when the drain ends: with 504 if it may have written a value, or with 503.
async fn answer_at_stop(
    State(drained): State<CancellationToken>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let may_have_written = !request.method().is_safe() && request.uri().path().starts_with("/values");
    match until_drained(&drained, pin!(next.run(request))).await {
        Some(response) => Ok(response),
        None if may_have_written => Err(ValueError::Unconfirmed("the sidecar is stopping".to_owned()).into()),
        None => Err(Problem::stopping()),
    }
}

/// Waits for an answer, or returns None when the drain ends. An answer that is ready wins, even after the drain.
async fn until_drained<T>(drained: &CancellationToken, answer: Pin<&mut impl Future<Output = T>>) -> Option<T> {
    tokio::select! {
        biased;
        answer = answer => Some(answer),
        () = drained.cancelled() => None,
    }
}

/// Refuses a request for which there is no memory.
async fn admit(State(sidecar): State<Arc<Sidecar>>, mut request: Request, next: Next) -> Result<Response, Problem> {
    let _memory = sidecar.requests.admit(&request)?;
    memory::detach_head(&mut request);
    Ok(next.run(request).await)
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

/// After the machine has slept, no timer has told the subscriptions and watches yet that their deadlines have passed.
async fn check_readiness(State(sidecar): State<Arc<Sidecar>>) -> Result<&'static str, Problem> {
    sidecar.feeds.check_deadlines();
    sidecar.client.values().check_deadlines();
    // Those that were woken report their state meanwhile.
    yield_now().await;
    sidecar.readiness.check()
}

/// `more` has the route `/calls`, or nothing. When the sidecar stops, each of its calls gets the answer of its own route.
fn router(sidecar: Arc<Sidecar>, drained: CancellationToken, more: Router<Arc<Sidecar>>) -> Router {
    let ignore_query = || middleware::from_fn(warning::ignore_query);
    Router::new()
        .route("/topics/{*topic}", post(publish::route))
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
        .merge(more)
        // Not for probes.
        .route_layer(middleware::from_fn_with_state(Arc::clone(&sidecar), admit))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(check_readiness))
        .route("/openapi.json", get(async || ([(CONTENT_TYPE, "application/json")], OPENAPI)))
        .fallback(problem::not_found)
        .method_not_allowed_fallback(problem::method_not_allowed)
        .layer(middleware::from_fn_with_state(Arc::clone(&sidecar.metrics), finish_answer))
        .with_state(sidecar)
}
