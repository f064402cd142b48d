//! A tower layer that gives the operator's requests to the API server a time limit.
//!
//! TCP may never notice that a connection is broken. Without a limit, a request on that connection would wait for ever.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::{Request, Response};
use kube::client::{Body, DynBody};
use tower::{BoxError, Service};

/// Time limit for the response to one request. The API server usually needs milliseconds. The limit leaves time for an
/// admission webhook, which may take 10 seconds, and is below the API server's own limit of a minute.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies [`REQUEST_TIMEOUT`] to a whole response, including its body.
///
/// For a watch, the limit covers only the headers, because the body is a stream of events that lasts for minutes.
/// kube's `watcher` reconnects by itself when that stream has been silent for about five minutes.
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
        let is_watch = request.uri().query().is_some_and(|query| query.split('&').any(|part| part == "watch=true"));
        let response = self.0.call(request);
        let whole = async move {
            let (head, mut body) = response.await?.into_parts();
            // The body is read here, so that the limit also covers a connection that breaks after the headers.
            // The collected bytes become the new body, which the caller then reads from memory.
            if !is_watch {
                body = Box::new(body.collect().await?.map_err(BoxError::from));
            }
            Ok(Response::from_parts(head, body))
        };
        Box::pin(async { tokio::time::timeout(REQUEST_TIMEOUT, whole).await.map_err(|_| "request timed out")? })
    }
}
