//! A tower layer that gives each attempt of a request to the API server a time limit.
//!
//! TCP may never notice that a connection is broken. Without a limit, a request on that connection would wait for ever.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::header::UPGRADE;
use hyper::{Request, Response};
use kube::client::{Body, DynBody};
use tower::timeout::error::Elapsed;
use tower::{BoxError, Service};

/// Time limit for the response to one request. The API server usually needs milliseconds. The limit leaves time for an
/// admission webhook, which may take 10 seconds, and is below the API server's own limit of a minute.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies [`REQUEST_TIMEOUT`] to a whole response, including its body.
///
/// For a stream, the limit covers only the headers. The controllers limit the silence of a watch themselves. The
/// error is [`Elapsed`].
pub(crate) struct TimeLimit<S>(pub S);

impl<S> Service<Request<Body>> for TimeLimit<S>
where
    S: Service<Request<Body>, Response = Response<Box<DynBody>>, Error = BoxError, Future: Send + 'static>,
{
    type Response = S::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<S::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let is_stream = is_stream(&request);
        let response = self.0.call(request);
        let whole = async move {
            let (head, mut body) = response.await?.into_parts();
            // The body is read here, so that the limit also covers a connection that breaks after the headers.
            // The collected bytes become the new body, which the caller then reads from memory.
            if !is_stream {
                body = Box::new(body.collect().await?.map_err(BoxError::from));
            }
            Ok(Response::from_parts(head, body))
        };
        Box::pin(async { tokio::time::timeout(REQUEST_TIMEOUT, whole).await.map_err(|_| Elapsed::new())? })
    }
}

/// Whether the response may have no end: a watch, a forwarded port, or a pod's own answer.
fn is_stream(request: &Request<Body>) -> bool {
    let uri = request.uri();
    let is_watch = uri.query().is_some_and(|query| query.split('&').any(|part| part == "watch=true"));
    // The path of a pod's proxy is /api/v1/namespaces/NAMESPACE/pods/NAME/proxy/…
    let is_proxied = uri.path().starts_with("/api/v1/") && uri.path().split('/').nth(7) == Some("proxy");
    is_watch || is_proxied || request.headers().contains_key(UPGRADE)
}
