//! The operator's clients of the API server.

use std::sync::Arc;

use hyper::Request;
use kube::client::Body;
use kube::{Client, Config};
use overlay_api::k8s::client_error::ConnectError;
use overlay_api::k8s::cluster::client_builder;
use overlay_api::k8s::service::MAX_QUEUED_REQUESTS;
use overlay_api::k8s::time_limit::REQUEST_TIMEOUT;
use tokio::sync::Semaphore;
use tower::buffer::BufferLayer;
use tower::layer::layer_fn;
use tower::retry::RetryLayer;
use tower::timeout::TimeoutLayer;
use tower::util::BoxCloneService;
use tower::{BoxError, Service, ServiceExt, service_fn};

use super::lease::fence::{self, WriteFence};
use crate::k8s::read_retry::ReadRetry;

/// The most requests, apart from watches, that one client has in flight. Each takes a connection.
pub(super) const MAX_CONCURRENT_REQUESTS: usize = 64;

/// The controller's clients. Each has its own connections.
pub(super) struct Clients {
    /// Carries the watches that fill the caches, and all requests that `contents` does not carry.
    pub general: Client,
    /// Carries users' ConfigMaps, up to 1 MiB each, so that these delay no other request.
    pub contents: Client,
}

impl Clients {
    /// Creates clients whose writes pass `fence`.
    pub(super) fn new(config: &Config, fence: &Arc<WriteFence>) -> Result<Self, ConnectError> {
        Ok(Self { general: fenced_client(config.clone(), fence)?, contents: fenced_client(config.clone(), fence)? })
    }
}

/// Builds one client. Each layer wraps those above it, so a request passes them from the bottom up: retries, the
/// concurrency limit, the queue, the fence, and the timeout.
fn fenced_client(config: Config, fence: &Arc<WriteFence>) -> Result<Client, ConnectError> {
    let builder = client_builder(config)?
        // The timeout of `client_builder` excludes the wait for a credential plugin, because a user may be logging in.
        // The operator has no interactive login, so this timeout includes that wait.
        .with_layer(&TimeoutLayer::new(REQUEST_TIMEOUT))
        // The Lease may be lost while a write is queued, so the fence checks the write after the queue.
        .with_layer(&fence::layer(fence))
        // The queue makes the service cloneable, which the two outer layers require.
        .with_layer(&BufferLayer::new(MAX_QUEUED_REQUESTS))
        .with_layer(&layer_fn(limit_concurrency))
        .with_layer(&RetryLayer::new(ReadRetry::default()));
    Ok(builder.build())
}

/// Limits the requests in flight to [`MAX_CONCURRENT_REQUESTS`]. Further requests wait for a permit.
///
/// Watches need no permit, since each keeps a connection of its own anyway. With many namespaces, the requests that
/// restart watches would otherwise use up the permits, and block all other requests.
fn limit_concurrency<S>(service: S) -> BoxCloneService<Request<Body>, S::Response, BoxError>
where
    S: Service<Request<Body>, Error = BoxError, Future: Send> + Clone + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    BoxCloneService::new(service_fn(move |request: Request<Body>| {
        let permits = permits.clone();
        let service = service.clone();
        async move {
            let _permit = if is_watch(&request) { None } else { Some(permits.acquire().await?) };
            service.oneshot(request).await
        }
    }))
}

fn is_watch(request: &Request<Body>) -> bool {
    request.uri().query().is_some_and(|query| query.split('&').any(|part| part == "watch=true"))
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use kube::Api;
    use kube::api::{DeleteParams, WatchParams};
    use overlay_api::resource::OverlayNode;
    use prometheus::IntCounter;
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    use super::*;

    /// A server that never answers, and its client.
    async fn silent_server() -> (TcpListener, Api<OverlayNode>) {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = Config::new(format!("http://{}", silent.local_addr().unwrap()).parse().unwrap());
        let fence = Arc::new(WriteFence::new(Instant::now(), IntCounter::new("refused", "refused").unwrap()));
        fence.open_forever();
        (silent, Api::all(fenced_client(config, &fence).unwrap()))
    }

    fn time_limits_since(started: Instant) -> u64 {
        started.elapsed().as_secs() / REQUEST_TIMEOUT.as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_without_a_response_is_repeated_once_and_a_write_never() {
        let (_server, nodes) = silent_server().await;
        let started = Instant::now();
        nodes.get("mesh").await.unwrap_err();
        assert_eq!(time_limits_since(started), 2);

        let started = Instant::now();
        nodes.delete("mesh", &DeleteParams::default()).await.unwrap_err();
        assert_eq!(time_limits_since(started), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn further_requests_wait_for_their_turn() {
        let (_server, nodes) = silent_server().await;
        let params = DeleteParams::default();
        let started = Instant::now();
        join_all((0..=MAX_CONCURRENT_REQUESTS).map(|_| nodes.delete("mesh", &params))).await;
        assert_eq!(time_limits_since(started), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn watches_take_no_turns() {
        let (_server, nodes) = silent_server().await;
        let params = WatchParams::default();
        let started = Instant::now();
        let watches = join_all((0..MAX_CONCURRENT_REQUESTS).map(|_| nodes.watch(&params, "0")));
        let write = async {
            nodes.delete("mesh", &DeleteParams::default()).await.unwrap_err();
            assert_eq!(time_limits_since(started), 1);
        };
        tokio::join!(watches, write);
    }
}
