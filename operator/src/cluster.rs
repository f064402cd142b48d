//! Connects to the API server of a kubeconfig, or of the cluster that this process runs in.

use std::env;
use std::net::IpAddr;

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::config::Kubeconfig;
use kube::{Client, Config};

/// A client for a command of a user.
pub(crate) async fn client() -> Result<Client, kube::Error> {
    Client::try_from(config().await?)
}

/// The configuration, with the proxy that kubectl would use.
pub(crate) async fn config() -> Result<Config, kube::Error> {
    let mut config = Config::infer().await.map_err(kube::Error::InferConfig)?;
    // kube 5.0 looks for the address of the proxy in NO_PROXY, instead of that of the server.
    if let Some(cluster) = current_cluster() {
        let variable = |names: [&str; 2]| names.iter().find_map(|name| env::var(name).ok().filter(|v| !v.is_empty()));
        let exceptions = variable(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        let of_shell =
            variable(["HTTPS_PROXY", "https_proxy"]).filter(|_| !is_direct(&config.cluster_url, &exceptions));
        let proxy = cluster.proxy_url.filter(|url| !url.is_empty()).or(of_shell);
        let with_scheme = |url: String| if url.contains("://") { url } else { format!("http://{url}") };
        config.proxy_url = proxy.and_then(|url| with_scheme(url).parse().ok());
    }
    Ok(config)
}

fn current_cluster() -> Option<kube::config::Cluster> {
    let Kubeconfig { current_context, contexts, clusters, .. } = Kubeconfig::read().ok()?;
    let context = contexts.into_iter().find(|context| Some(&context.name) == current_context.as_ref())?.context?;
    clusters.into_iter().find(|cluster| cluster.name == context.cluster)?.cluster
}

/// Whether `server` is reached without a proxy. As for kubectl, loopback always is, and an exception may name a port or
/// begin with `*.`.
fn is_direct(server: &Uri, exceptions: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = format!(":{}", server.port_u16().unwrap_or(443));
    let exceptions = exceptions.split(',').map(|entry| entry.trim().trim_end_matches(&port).trim_start_matches("*."));
    let exceptions: Vec<&str> = exceptions.collect();
    let matcher = Matcher::builder().all("http://proxy.invalid").no(exceptions.join(",")).build();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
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
