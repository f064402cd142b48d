//! Adds the user's bearer token to requests, as client-go does.
//!
//! kube's own layer panics at a token with a line end, and prefers `token` to `tokenFile`. It runs a credential plugin
//! three times for each client, in calls that no timeout can end. So kube gets neither tokens nor plugins.

mod bearer;
mod token_file;
mod plugin;
mod plugin_cache;

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, StatusCode};
use kube::client::Body;
use kube::config::{AuthInfo, ExecConfig};
use tower::buffer::Buffer;
use tower::util::BoxService;
use tower::{Layer, ServiceExt, service_fn};

use self::token_file::TokenFile;
use super::client_error::ConnectError;
use super::service::{HttpService, MAX_QUEUED_REQUESTS};

/// Runs the user's plugin, if there is one. That precedes all requests, since a login may outlast their time limits,
/// and a client's certificate is fixed when the client is built.
pub(super) async fn log_in(user: &mut AuthInfo) -> Result<(), ConnectError> {
    let Some(exec) = &user.exec else { return Ok(()) };
    let credential = plugin_cache::current(exec).await.map_err(|error| ConnectError::Client(error.to_string()))?;
    if let Some(identity) = &credential.identity {
        user.client_certificate_data = Some(STANDARD.encode(&identity.certificate));
        user.client_key_data = Some(STANDARD.encode(&identity.key).into());
    }
    if credential.token.is_none() {
        user.exec = None;
    }
    Ok(())
}

/// Where a client's bearer token comes from. As a layer, it sets the header `Authorization`.
pub(super) enum TokenSource {
    None,
    Fixed(HeaderValue),
    File(Arc<TokenFile>),
    Plugin(Arc<ExecConfig>),
}

impl TokenSource {
    /// Removes the token's fields from `user`, which is normalised.
    pub(super) fn take_from(user: &mut AuthInfo) -> Result<Self, ConnectError> {
        if let Some(exec) = user.exec.take() {
            return Ok(Self::Plugin(Arc::new(exec)));
        }
        let source = match (user.token_file.take(), take_fixed_token(user)?) {
            (Some(path), fallback) => Self::File(Arc::new(TokenFile::open(path.into(), fallback)?)),
            (None, Some(token)) => Self::Fixed(token),
            (None, None) => return Ok(Self::None),
        };
        if user.username.is_some() && user.password.is_some() {
            let message = "the kubeconfig's user has both a token and a `username` with a `password`: remove one";
            return Err(ConnectError::Client(message.to_owned()));
        }
        Ok(source)
    }
}

/// Removes `token`, or an auth provider that has an `id-token`.
fn take_fixed_token(user: &mut AuthInfo) -> Result<Option<HeaderValue>, ConnectError> {
    // kube doesn't export the trait that exposes its secrets.
    let fields = serde_json::to_value(&*user).unwrap_or_default();
    for (name, token) in [("token", &fields["token"]), ("id-token", &fields["auth-provider"]["config"]["id-token"])] {
        let Some(token) = token.as_str() else { continue };
        user.token = None;
        user.auth_provider = None;
        let invalid = |error| ConnectError::Client(format!("the kubeconfig's `{name}` {error}"));
        return bearer::header(token).map(Some).map_err(invalid);
    }
    Ok(None)
}

impl Layer<HttpService> for TokenSource {
    type Service = HttpService;

    fn layer(&self, inner: HttpService) -> HttpService {
        match self {
            Self::None => inner,
            Self::Fixed(token) => {
                let token = token.clone();
                inner.map_request(move |request| with_token(request, token.clone())).boxed()
            }
            Self::File(file) => {
                let file = Arc::clone(file);
                inner.map_request(move |request| with_token(request, file.token())).boxed()
            }
            Self::Plugin(exec) => with_plugin(inner, Arc::clone(exec)),
        }
    }
}

fn with_plugin(inner: HttpService, exec: Arc<ExecConfig>) -> HttpService {
    // A request that waits for the plugin needs its own handle of the service.
    let inner = Buffer::new(inner, MAX_QUEUED_REQUESTS);
    BoxService::new(service_fn(move |mut request| {
        let inner = inner.clone();
        // Without the box, the compiler can't prove that the future below is `Send`.
        let send = move |request| -> BoxFuture<'static, _> { Box::pin(inner.oneshot(request)) };
        let exec = Arc::clone(&exec);
        async move {
            let credential = plugin_cache::current(&exec).await?;
            if let Some(token) = &credential.token {
                request = with_token(request, token.clone());
            }
            let response = send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                plugin_cache::discard(&credential);
            }
            Ok(response)
        }
    }))
}

fn with_token(mut request: Request<Body>, token: HeaderValue) -> Request<Body> {
    request.headers_mut().insert(AUTHORIZATION, token);
    request
}
