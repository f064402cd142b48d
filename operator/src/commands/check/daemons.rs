//! Reads the metrics of a daemon through the API server, because a laptop reaches no pods.
//!
//! `overlay-operator check` learns from the metrics a daemon's version, peers and values, and when its credentials
//! expire. If the metrics can't be read, the command reports those checks as skipped. So errors are dropped here.
//!
//! There are two ways:
//!
//! - The API server's proxy needs only `get` on `pods/proxy`. But a NetworkPolicy drops its connections, unless the API
//!   server runs on the pod's node. No policy can allow them, since their source address depends on the network plugin.
//! - A forwarded port needs `get` and `create` on `pods/portforward`. It connects from inside the pod, so no policy
//!   applies.
//!
//! The proxy is tried first, and a forwarded port as soon as the proxy fails or is slow.

use std::pin::pin;
use std::time::Duration;

use futures::AsyncReadExt;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, Portforwarder};
use overlay_api::build::ADMIN_PORT;
use overlay_api::daemon_admin::admin_client;
use tokio::time::timeout;

use super::request::get;

/// The most bytes that are read of one response.
const MAX_BYTES: usize = 256 * 1_024;
/// How long the proxy may take before a forwarded port is tried too.
const HEAD_START: Duration = Duration::from_millis(500);

/// Returns the daemon's response to `/metrics`, or None if both ways fail. The caller must set a timeout.
pub(super) async fn metrics(client: &Client, namespace: &str, pod: &str) -> Option<String> {
    let mut proxied = pin!(by_proxy(client, namespace, pod));
    let forwarded = by_port(client, namespace, pod);
    match timeout(HEAD_START, &mut proxied).await {
        Ok(Some(text)) => Some(text),
        Ok(None) => forwarded.await,
        // The proxy may be blocked, or only slow. So its request goes on, and the first success wins.
        Err(_) => tokio::select! {
            Some(text) = proxied => Some(text),
            Some(text) = forwarded => Some(text),
            else => None,
        },
    }
}

async fn by_proxy(client: &Client, namespace: &str, pod: &str) -> Option<String> {
    let request = get(&format!("/api/v1/namespaces/{namespace}/pods/{pod}:{ADMIN_PORT}/proxy/metrics")).ok()?;
    let body = client.request_stream(request).await.ok()?;
    let mut text = String::new();
    Box::pin(body).take(MAX_BYTES as u64).read_to_string(&mut text).await.ok()?;
    Some(text)
}

async fn by_port(client: &Client, namespace: &str, pod: &str) -> Option<String> {
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let mut forwarder = Forwarder(pods.portforward(pod, &[ADMIN_PORT]).await.ok()?);
    let stream = forwarder.0.take_stream(ADMIN_PORT)?;
    let (status, text) = admin_client::get_over(stream, "localhost", "/metrics", MAX_BYTES).await?;
    status.is_success().then_some(text)
}

/// Ends the task of a forwarded port when it is dropped.
struct Forwarder(Portforwarder);

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.0.abort();
    }
}
