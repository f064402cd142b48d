//! Opens connections to the API server, directly or through a proxy, and keeps idle ones in a pool.
//!
//! This replaces kube's own HTTP client, whose pool can't be configured. It keeps an idle connection for 90 s, and so
//! hands out one dead connection after the other when an API server's machine has vanished.
//!
//! Connections speak HTTP/1.1, so each watch has its own. With HTTP/2, all would share one, since hyper opens no second.
//! The API server allows 100 streams on it, so a 101st watch could block every request.

use std::net::SocketAddr;
use std::time::Duration;
use std::{io, vec};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::rt::{Read, Write};
use hyper::{Response, Uri};
use hyper_util::client::legacy::Builder;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{Connection, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::Config;
use kube::client::{Body, ConfigExt, DynBody};
use percent_encoding::percent_decode_str;
use tower::util::BoxService;
use tower::{BoxError, Service, ServiceBuilder, service_fn};

use super::service::HttpService;
use super::time_limit::REQUEST_TIMEOUT;

/// How long the pool keeps an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The Service `kubernetes` leads to a dead API server for a while, so another attempt is better than a long wait.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

// When a request times out, all connections that fell silent with its own have left the pool.
const _: () = assert!(IDLE_TIMEOUT.as_secs() < REQUEST_TIMEOUT.as_secs());

/// A service that sends requests to the cluster of `config`.
pub(super) fn service(config: &Config) -> kube::Result<HttpService> {
    let mut tcp = HttpConnector::new_with_resolver(service_fn(resolve));
    tcp.enforce_http(false);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let Some(proxy) = &config.proxy_url else { return service_over(tcp, config) };
    match proxy.scheme_str() {
        Some("socks5") => service_over(SocksV5::new(proxy.clone(), tcp), config),
        Some("http") => service_over(tunnel(proxy, tcp), config),
        Some("https") => service_over(tunnel(proxy, config.rustls_https_connector_with_connector(tcp)?), config),
        _ => Err(kube::Error::ProxyProtocolUnsupported { proxy_url: Box::new(proxy.clone()) }),
    }
}

/// Replaces hyper's resolver, which panics if no thread can start. The connector sets the port.
async fn resolve(name: Name) -> io::Result<vec::IntoIter<SocketAddr>> {
    Ok(overlay_transport::resolve(&format!("{name}:0")).await?.into_iter())
}

/// Connects through an HTTP proxy, with the user and the password in its URL.
fn tunnel<C>(proxy: &Uri, connector: C) -> Tunnel<C> {
    let tunnel = Tunnel::new(proxy.clone(), connector);
    match proxy_authorization(proxy) {
        Some(header) => tunnel.with_auth(header),
        None => tunnel,
    }
}

fn proxy_authorization(proxy: &Uri) -> Option<HeaderValue> {
    let (user_and_password, _) = proxy.authority()?.as_str().rsplit_once('@')?;
    let decoded: Vec<u8> = percent_decode_str(user_and_password).collect();
    HeaderValue::try_from(format!("Basic {}", STANDARD.encode(decoded))).ok()
}

fn service_over<C>(connector: C, config: &Config) -> kube::Result<HttpService>
where
    C: Service<Uri, Future: Send, Error: Into<BoxError>> + Clone + Send + Sync + 'static,
    C::Response: Connection + Read + Write + Send + Unpin,
{
    let pool = Builder::new(TokioExecutor::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_timer(TokioTimer::new())
        .build::<_, Body>(config.rustls_https_connector_with_connector(connector)?);
    let service = ServiceBuilder::new()
        .map_response(box_body)
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(pool);
    Ok(BoxService::new(service))
}

fn box_body(response: Response<Incoming>) -> Response<Box<DynBody>> {
    response.map(|body| -> Box<DynBody> { Box::new(body.map_err(BoxError::from)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_gets_the_decoded_password() {
        let header = |url: &str| proxy_authorization(&url.parse().unwrap());
        assert_eq!(header("http://proxy:3128"), None);
        assert_eq!(header("http://me:a%40b@proxy:3128").unwrap(), format!("Basic {}", STANDARD.encode("me:a@b")));
    }
}
