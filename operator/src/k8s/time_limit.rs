//! Ends requests whose connection is broken, which TCP may never notice.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::{Request, Response};
use kube::client::{Body, DynBody};
use tower::{BoxError, Service};

/// Time limit for the response to one request. The API server usually needs milliseconds. It gives
/// up after a minute itself, and calls of admission webhooks may take 10 seconds.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies [`REQUEST_TIMEOUT`] to a whole response, or to the start of a watch, which has a limit of its own.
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
            if !is_watch {
                body = Box::new(body.collect().await?.map_err(BoxError::from));
            }
            Ok(Response::from_parts(head, body))
        };
        Box::pin(async { tokio::time::timeout(REQUEST_TIMEOUT, whole).await.map_err(|_| "request timed out")? })
    }
}
