//! Errors of the connection to an API server, with their causes and without secrets.
//!
//! kube's errors quote the arguments, variables and output of an auth provider, and the lines of a private key. They
//! are replaced where they arise, so that no caller can print them.

use std::error::Error;
use std::path::PathBuf;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::{Response, StatusCode};
use kube::Config;
use kube::client::{AuthError, DynBody, RustlsTlsError};
use kube::config::KubeconfigError;
use serde_json::json;
use tower::BoxError;

/// The end of the message for an error response that is not in the API server's format.
pub const PROXY_HINT: &str = "a proxy may have answered for the API server";

/// The `reason` of the error that stands for a web page. No API server sends it.
pub const WEB_PAGE: &str = "WebPage";

/// The cause in [`ConnectError::NoCluster`].
pub const NO_CLUSTER: &str = "no file in KUBECONFIG or ~/.kube/config chooses a cluster";
/// Its remedy.
pub const CHOOSE_CLUSTER: &str = "name your kubeconfig in KUBECONFIG or --kubeconfig, or choose a context with --context or `kubectl config use-context`";

/// Why there is no client for a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A kubeconfig cannot be parsed.
    #[error(
        "the kubeconfig {path:?} is invalid near line {line}: check its YAML, and quote text that looks like a number"
    )]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The first line is 1.
        line: usize,
    },
    /// A kubeconfig cannot be read, or lacks an entry.
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    /// The chosen context is in no kubeconfig.
    #[error("there is no context {0:?}: `kubectl config get-contexts` lists them")]
    NoContext(String),
    /// The chosen cluster has no usable address. It is not quoted, since it may have a password.
    #[error("the cluster's `server` in the kubeconfig must be a URL with a scheme, such as https://HOST:6443")]
    Server,
    /// Nothing names a cluster, and this process runs in no pod.
    #[error("{NO_CLUSTER}: {CHOOSE_CLUSTER}")]
    NoCluster,
    /// Nothing names a cluster, and the pod of this process has no usable ServiceAccount. The text says why.
    #[error(
        "{NO_CLUSTER}, and this pod's ServiceAccount cannot be used ({0}): set automountServiceAccountToken to true in the pod"
    )]
    NoServiceAccount(String),
    /// The credentials or the proxy cannot be used.
    #[error("{0}")]
    Client(String),
}

/// The parts of a client's configuration that its errors may name.
#[derive(Clone)]
pub(super) struct ErrorContext {
    /// Host and port.
    server: String,
    /// The program of the auth provider, or an empty string.
    plugin: String,
    /// Where the client certificate comes from.
    certificate: String,
}

impl ErrorContext {
    pub(super) fn new(config: &Config) -> Self {
        let authority = config.cluster_url.authority().map_or("", |authority| authority.as_str());
        let without_password = authority.rsplit('@').next().unwrap_or_default();
        let provider = config.auth_info.auth_provider.as_ref().and_then(|provider| provider.config.get("cmd-path"));
        let plugin = plugin_name(provider.map_or("", String::as_str));
        let certificate = match (&config.auth_info.client_certificate_data, &config.auth_info.client_certificate) {
            (None, Some(path)) => format!("the client certificate {path:?}"),
            _ => "the client certificate (of `client-certificate-data` or the credential plugin)".to_owned(),
        };
        Self { server: without_password.to_owned(), plugin, certificate }
    }

    /// Replaces an error from building a client, which runs an auth provider for the first time.
    pub(super) fn build_error(&self, error: &kube::Error) -> ConnectError {
        ConnectError::Client(match error {
            // The URL may have a password.
            kube::Error::ProxyProtocolUnsupported { .. } => {
                "the proxy's URL must begin with http, https or socks5".to_owned()
            }
            kube::Error::RustlsTls(RustlsTlsError::InvalidIdentityPem(_)) => {
                format!("{} or its key is not valid PEM", self.certificate)
            }
            // kube blames the key, and rustls doesn't export the type of the cause.
            kube::Error::RustlsTls(RustlsTlsError::InvalidPrivateKey(cause))
                if cause.to_string().contains("UnsupportedCertVersion") =>
            {
                format!(
                    "{} is X.509 v1, but must be v3: have it signed again with an extension, such as \
                     extendedKeyUsage=clientAuth",
                    self.certificate
                )
            }
            other => self.plugin_failure(other).unwrap_or_else(|| other.to_string()),
        })
    }

    /// Replaces the error of a request without a response. A request runs the plugin again if its token is about to expire.
    pub(super) fn request_error(&self, error: BoxError) -> BoxError {
        if let Some(failure) = self.plugin_failure(&*error) {
            return failure.into();
        }
        // The HTTP client's own message is only `client error (Connect)`.
        let mut message = format!("the request to {} failed", self.server);
        for cause in causes(&*error).map(ToString::to_string) {
            if !message.ends_with(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        message.into()
    }

    /// Names the plugin and how it ended, if it is a cause of `error`.
    fn plugin_failure(&self, error: &(dyn Error + 'static)) -> Option<String> {
        let outcome = match causes(error).find_map(|cause| cause.downcast_ref::<AuthError>())? {
            AuthError::AuthExecRun { out, .. } => format!("failed with {}", out.status),
            AuthError::ParseTokenKey(_) => "printed no valid JSON".to_owned(),
            // Its text may quote the whole `cmd-path`.
            AuthError::AuthExec(_) if !self.plugin.is_empty() => "cannot be started, or printed no token".to_owned(),
            _ => return None,
        };
        Some(format!("the credential plugin {} {outcome}", self.plugin))
    }
}

/// A plugin's command without the arguments that people put there by mistake.
pub(super) fn plugin_name(command: &str) -> String {
    match command.split_once(char::is_whitespace) {
        Some((first_word, _)) => format!("{first_word} … (its command has a space)"),
        None => command.to_owned(),
    }
}

/// Replaces a web page with an error in the API server's format. kube would make an error page its message, and parse
/// a login page as JSON.
pub(super) fn replace_web_page(mut response: Response<Box<DynBody>>) -> Response<Box<DynBody>> {
    let is_page = response.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
    if !is_page {
        return response;
    }
    let status = response.status();
    if !status.is_client_error() && !status.is_server_error() {
        *response.status_mut() = StatusCode::BAD_GATEWAY;
    }
    let message = format!("{status}, as a web page: {PROXY_HINT}");
    let error =
        json!({ "status": "Failure", "code": response.status().as_u16(), "reason": WEB_PAGE, "message": message });
    let body: Box<DynBody> = Box::new(Full::new(Bytes::from(error.to_string())).map_err(BoxError::from));
    response.map(|_| body)
}

/// The API server's message, or why there is none.
#[must_use]
pub fn describe(error: &kube::Error) -> String {
    let status = match error {
        kube::Error::Api(status) => status,
        kube::Error::SerdeError(cause) if cause.is_syntax() => return format!("the response is no JSON: {PROXY_HINT}"),
        _ => return error.to_string(),
    };
    if !status.message.is_empty() {
        return status.message.clone();
    }
    // kube takes any JSON object for a `Status`, which then has no code either.
    match status.code {
        0 => format!("an error without a message: {PROXY_HINT}"),
        code => format!("the error {code} without a message: {PROXY_HINT}"),
    }
}

/// `error`, its source, and so on.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

#[cfg(test)]
mod tests {
    use kube::core::Status;

    use super::*;

    #[tokio::test]
    async fn a_web_page_becomes_an_error_with_a_reason() {
        for (code, expected) in [(403, 403), (200, 502)] {
            let page: Box<DynBody> = Box::new(Full::new(Bytes::from("<p>")).map_err(BoxError::from));
            let response = Response::builder().status(code).header(CONTENT_TYPE, "text/html").body(page).unwrap();
            let body = replace_web_page(response).into_body().collect().await.unwrap().to_bytes();
            let status: Status = serde_json::from_slice(&body).unwrap();
            assert_eq!((status.reason.as_str(), status.code), (WEB_PAGE, expected));
        }
    }
}
