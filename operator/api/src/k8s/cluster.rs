//! Connects to the API server of a kubeconfig, or of the cluster that this process runs in.

use std::env;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use hyper::{Response, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use kube::client::retry::RetryPolicy;
use kube::client::{ClientBuilder, DynBody};
use kube::config::{Cluster, InClusterError, KubeConfigOptions, KubeconfigError};
use kube::{Client, Config};
use overlay_process::stderr::print_line;
use tokio::time::Instant;
use tower::buffer::BufferLayer;
use tower::layer::layer_fn;
use tower::retry::RetryLayer;
use tower::util::{BoxService, MapErrLayer, MapResponseLayer};

use super::client_error::{ConnectError, ErrorContext, replace_web_page};
use super::credentials::{self, TokenSource};
use super::service::{HttpService, MAX_QUEUED_REQUESTS};
use super::time_limit::TimeLimit;
use super::{connections, kubeconfig};

/// For this long, a 429 is no outage: a healthy API server sends it while it fills a cache.
const BUSY_GRACE: Duration = Duration::from_secs(10);

/// The options that choose a cluster, as for kubectl.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterArgs {
    /// The kubeconfig file [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The context in the kubeconfig [default: its current one]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
}

impl ClusterArgs {
    /// A client for commands such as `check` and `wait`. `overlay-operator run` builds its own clients from `config`.
    pub async fn client(&self) -> Result<Client, ConnectError> {
        let config = self.config().await?;
        // These retries take minutes, and hide the responses. So they are outside of the layer that warns.
        let retry = RetryLayer::new(RetryPolicy::server_retry());
        // Retries need a service that can be cloned.
        let buffer = BufferLayer::new(MAX_QUEUED_REQUESTS);
        let warn = MapResponseLayer::new(warn_of_outage);
        Ok(client_builder(config)?.with_layer(&warn).with_layer(&buffer).with_layer(&retry).build())
    }

    /// The configuration, with the cluster and the proxy that kubectl would use. Waits for a credential plugin.
    pub async fn config(&self) -> Result<Config, ConnectError> {
        let mut kubeconfig = self.kubeconfig.as_deref().map_or_else(kubeconfig::read_default, kubeconfig::read)?;
        if self.context.is_some() {
            kubeconfig.current_context.clone_from(&self.context);
        }
        // A choice that is wrong must not fall back to the cluster that this process runs in.
        let has_option = self.kubeconfig.is_some() || self.context.is_some();
        if !has_option && !kubeconfig::chooses_cluster(&kubeconfig) {
            return Config::incluster().map_err(|error| match error {
                // The kubelet sets these variables in every pod.
                InClusterError::ReadEnvironmentVariable(_) => ConnectError::NoCluster,
                other => ConnectError::NoServiceAccount(other.to_string()),
            });
        }
        let cluster = kubeconfig::current_cluster(&kubeconfig);
        if let Some(cluster) = &cluster {
            kubeconfig::check_server(cluster)?;
        }
        let mut config = match Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await {
            Err(KubeconfigError::LoadContext(name)) => return Err(ConnectError::NoContext(name)),
            other => other?,
        };
        config.proxy_url = cluster.and_then(|cluster| proxy(cluster, &config.cluster_url));
        credentials::log_in(&mut config.auth_info).await?;
        Ok(config)
    }
}

/// Says once why a command waits.
fn warn_of_outage(response: Response<Box<DynBody>>) -> Response<Box<DynBody>> {
    static WARNING: Once = Once::new();
    static BUSY_SINCE: OnceLock<Instant> = OnceLock::new();
    let status = response.status();
    let stays_busy =
        status == StatusCode::TOO_MANY_REQUESTS && BUSY_SINCE.get_or_init(Instant::now).elapsed() >= BUSY_GRACE;
    if stays_busy || matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) {
        WARNING.call_once(|| print_line(format_args!("warning: the cluster answers with {status}: trying again")));
    }
    response
}

/// Every client is built with this, so that its errors [have their causes and no secrets](super::client_error),
/// and each attempt of a request has a time limit. That leaves out the wait for a credential plugin, and so for a login.
pub fn client_builder(mut config: Config) -> Result<ClientBuilder<HttpService>, ConnectError> {
    let context = ErrorContext::new(&config);
    let token = TokenSource::take_from(&mut config.auth_info)?;
    let service = connections::service(&config).map_err(|error| context.build_error(&error))?;
    let replace_errors = MapErrLayer::new(move |error| context.request_error(error));
    let replace_pages = MapResponseLayer::new(replace_web_page);
    Ok(ClientBuilder::new(service, config.default_namespace)
        .with_layer(&replace_errors)
        .with_layer(&replace_pages)
        .with_layer(&layer_fn(TimeLimit))
        .with_layer(&BoxService::layer())
        .with_layer(&token))
}

/// The proxy of the kubeconfig, or else that of the environment.
///
/// This replaces the choice of kube 5.0, which looks in NO_PROXY for the proxy's address instead of the server's.
fn proxy(cluster: Cluster, server: &Uri) -> Option<Uri> {
    let variable = |names: [&str; 2]| names.iter().find_map(|name| env::var(name).ok().filter(|v| !v.is_empty()));
    let exceptions = variable(["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let from_environment = match variable(["HTTPS_PROXY", "https_proxy"]) {
        Some(url) if !is_direct(server, &exceptions) => Some(url),
        _ => None,
    };
    let url = cluster.proxy_url.filter(|url| !url.is_empty()).or(from_environment)?;
    let with_scheme = if url.contains("://") { url } else { format!("http://{url}") };
    with_scheme.parse().ok()
}

/// Whether `server` is reached without a proxy. `exceptions` is the value of NO_PROXY. As for kubectl, loopback needs
/// no proxy, and an exception may name a port or begin with `*.`.
fn is_direct(server: &Uri, exceptions: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = format!(":{}", server.port_u16().unwrap_or(443));
    // The matcher knows neither ports nor `*.`, so both are removed. An exception with another port than the server's
    // keeps that port, and matches nothing.
    let exceptions = exceptions.split(',').map(|entry| entry.trim().trim_end_matches(&port).trim_start_matches("*."));
    let exceptions: Vec<&str> = exceptions.collect();
    // The matcher only evaluates the exceptions, so its proxy is a placeholder.
    let matcher = Matcher::builder().all("http://proxy.invalid").no(exceptions.join(",")).build_lossy();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    // The matcher applies `*` only to host names, but the server may be an IP address.
    is_loopback || exceptions.contains(&"*") || matcher.intercept(server).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_about_the_server() {
        for (server, exceptions, expected) in [
            ("https://192.0.2.1:6443", "localhost, 192.0.2.0/24", true),
            ("https://192.0.2.1:6443", "192.0.2.1:6443", true),
            ("https://192.0.2.1:6443", "*", true),
            ("https://api.example.org", ".example.org", true),
            ("https://api.example.org", "*.example.org", true),
            ("https://[::1]:6443", "", true),
            ("https://192.0.2.1:6443", "127.0.0.1,192.0.2.1:80", false),
            ("https://api.example.org", "", false),
        ] {
            assert_eq!(is_direct(&server.parse().unwrap(), exceptions), expected, "{server}, {exceptions}");
        }
    }
}
