//! Repeats the operator's reads, so that only a lasting failure reaches a decision or a status.
//!
//! A busy API server sends 429 routinely. A write is never repeated here: its reconciliation must decide again.

use std::time::Duration;

use hyper::header::RETRY_AFTER;
use hyper::{Method, Request, Response, StatusCode};
use kube::client::Body;
use overlay_transport::system::backoff::doubled;
use tokio::time::{Sleep, sleep};
use tower::BoxError;
use tower::retry::Policy;
use tower::timeout::error::Elapsed;

/// The delay before the first retry, unless `Retry-After` asks for more. It doubles with each retry.
const FIRST_DELAY: Duration = Duration::from_millis(200);
/// The limit for all delays of one read together.
///
/// The API server's `Retry-After` starts at 1 s, and exceeds this only after a lasting overload.
const MAX_TOTAL_DELAY: Duration = Duration::from_secs(25);
const MAX_RETRIES: u32 = 3;

/// The retries of one request so far. tower gives each request its own copy.
#[derive(Clone, Default)]
pub(crate) struct ReadRetry {
    retries: u32,
    total_delay: Duration,
    has_timed_out: bool,
}

impl<B> Policy<Request<Body>, Response<B>, BoxError> for ReadRetry {
    type Future = Sleep;

    fn retry(&mut self, _: &mut Request<Body>, result: &mut Result<Response<B>, BoxError>) -> Option<Sleep> {
        let requested_delay = result.as_ref().ok().and_then(retry_after);
        let is_timeout = result.as_ref().is_err_and(|error| error.is::<Elapsed>());
        let may_retry = match result.as_ref().map(Response::status) {
            // A role may be changing just now. But most refusals last, so they get only one retry.
            Ok(StatusCode::FORBIDDEN) => self.retries == 0,
            Ok(status) if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() => {
                requested_delay.is_some() || self.retries < MAX_RETRIES
            }
            Ok(_) => false,
            // The connection may be dead, and the next attempt gets another. If that is silent too, the server is.
            Err(_) if is_timeout => !self.has_timed_out,
            Err(_) => self.retries < MAX_RETRIES,
        };
        self.has_timed_out |= is_timeout;
        let delay = doubled(FIRST_DELAY, self.retries, MAX_TOTAL_DELAY).max(requested_delay.unwrap_or_default());
        self.retries += 1;
        self.total_delay = self.total_delay.saturating_add(delay);
        (may_retry && self.total_delay <= MAX_TOTAL_DELAY).then(|| sleep(delay))
    }

    /// tower sends a request only once if this returns None.
    fn clone_request(&mut self, request: &Request<Body>) -> Option<Request<Body>> {
        if !is_read(request) {
            return None;
        }
        let mut copy = Request::new(request.body().try_clone()?);
        copy.method_mut().clone_from(request.method());
        copy.uri_mut().clone_from(request.uri());
        copy.headers_mut().clone_from(request.headers());
        copy.extensions_mut().clone_from(request.extensions());
        Some(copy)
    }
}

/// Whether `request` stores nothing. The operator reads the Secrets of meshes with a dry run.
fn is_read(request: &Request<Body>) -> bool {
    let uri = request.uri();
    let is_dry_run = uri.query().is_some_and(|query| query.split('&').any(|part| part == "dryRun=All"));
    let is_review = request.method() == Method::POST && uri.path().ends_with("/selfsubjectaccessreviews");
    request.method() == Method::GET || is_dry_run || is_review
}

/// The API server sends this header in seconds, and never as a date.
fn retry_after<B>(response: &Response<B>) -> Option<Duration> {
    response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::Instant;
    use tower::ServiceExt;
    use tower::retry::Retry;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_reads_are_repeated_and_never_before_retry_after() {
        for (method, target, code, retry_after, expected_ms) in [
            ("GET", "/pods", 200, "", &[0][..]),
            ("GET", "/pods/a", 404, "", &[0]),
            ("GET", "/pods", 403, "", &[0, 200]),
            ("GET", "/pods", 500, "", &[0, 200, 600, 1_400]),
            ("GET", "/pods", 429, "6", &[0, 6_000, 12_000, 18_000, 24_000]),
            ("GET", "/pods", 429, "0", &[0, 200, 600, 1_400, 3_000, 6_200, 12_600]),
            ("GET", "/pods", 429, "18446744073709551615", &[0]),
            ("PATCH", "/secrets/a?&dryRun=All", 429, "", &[0, 200, 600, 1_400]),
            ("PATCH", "/secrets/a", 429, "1", &[0]),
            ("DELETE", "/pods/selfsubjectaccessreviews", 500, "", &[0]),
        ] {
            let start = Instant::now();
            let attempts = RefCell::new(Vec::new());
            let server = tower::service_fn(|_: Request<Body>| {
                // Each timer may be rounded up by a millisecond.
                attempts.borrow_mut().push(start.elapsed().as_millis() / 10 * 10);
                let response = Response::builder().status(code).header(RETRY_AFTER, retry_after).body(());
                std::future::ready(response.map_err(BoxError::from))
            });
            let request = Request::builder().method(method).uri(target).body(Body::empty()).unwrap();
            Retry::new(ReadRetry::default(), server).oneshot(request).await.unwrap();
            assert_eq!(*attempts.borrow(), expected_ms, "{method} {target}: {code}");
        }
    }
}
