//! Errors as problem details (RFC 9457).

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use overlay_client::{ObjectError, PublishError, Rejection, SessionError, SubscribeError, ValueError};
use overlay_process::excerpt::excerpt;
use serde::Serialize;

const MEDIA_TYPE: HeaderValue = HeaderValue::from_static("application/problem+json");

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Problem {
    #[serde(serialize_with = "code")]
    status: StatusCode,
    title: &'static str,
    /// What happened, and what to do about it.
    detail: String,
    /// For `Retry-After`.
    #[serde(skip)]
    retry_after: Option<Duration>,
    /// For `WWW-Authenticate`.
    #[serde(skip)]
    challenge: Option<&'static str>,
}

fn code<S: serde::Serializer>(status: &StatusCode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(status.as_u16())
}

impl Problem {
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let title = status.canonical_reason().unwrap_or("Error");
        let retry_after = (status == StatusCode::SERVICE_UNAVAILABLE).then_some(Duration::from_secs(1));
        let challenge = match status {
            StatusCode::UNAUTHORIZED => Some(r#"Bearer realm="overlay", error="invalid_token""#),
            StatusCode::FORBIDDEN => Some(r#"Bearer realm="overlay", error="insufficient_scope""#),
            _ => None,
        };
        Self { status, title, detail: detail.into(), retry_after, challenge }
    }

    /// A request without a token gets a challenge without an error code (RFC 6750, 3.1).
    pub(super) fn no_token(detail: String) -> Self {
        Self { challenge: Some(r#"Bearer realm="overlay""#), ..Self::new(StatusCode::UNAUTHORIZED, detail) }
    }

    /// The request has an `Idempotency-Key`, so it may be repeated even if the mesh has its message.
    pub(super) fn or_repeat(self) -> Self {
        let is_unknown = self.status == StatusCode::GATEWAY_TIMEOUT;
        Self { retry_after: self.retry_after.or(is_unknown.then_some(Duration::from_secs(1))), ..self }
    }

    /// Adds a sentence to the detail.
    pub(super) fn with_advice(self, advice: &str) -> Self {
        Self { detail: format!("{}. {advice}", self.detail), ..self }
    }

    /// A limit is reached, and has capacity again after `wait`.
    pub(super) fn throttled(detail: String, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..Self::new(StatusCode::TOO_MANY_REQUESTS, detail) }
    }

    pub(super) fn stopping() -> Self {
        Self::unavailable("the sidecar is stopping: repeat the request")
    }

    /// The answer, with these headers besides its own.
    pub(super) fn with_headers(self, mut headers: HeaderMap) -> Response {
        headers.insert(CONTENT_TYPE, MEDIA_TYPE);
        if let Some(wait) = self.retry_after {
            let seconds = u64::try_from(wait.as_millis().div_ceil(1_000)).unwrap_or(u64::MAX);
            headers.insert(RETRY_AFTER, seconds.max(1).into());
        }
        if let Some(challenge) = self.challenge {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        let mut json = Vec::with_capacity(128 + self.detail.len());
        // That can't fail: all keys are strings.
        let _ = serde_json::to_writer(&mut json, &self);
        let mut response = Response::new(Body::from(json));
        *response.status_mut() = self.status;
        *response.headers_mut() = headers;
        response
    }

    pub(super) fn status(&self) -> StatusCode {
        self.status
    }

    pub(super) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }
}

/// The daemon's status codes are those of HTTP.
impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let status = StatusCode::from_u16(rejection.code).unwrap_or(StatusCode::BAD_GATEWAY);
        Self { retry_after: rejection.retry_after, ..Self::new(status, rejection.message) }
    }
}

impl From<PublishError> for Problem {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Rejected(rejection) => rejection.into(),
            PublishError::TooLarge(limit) => Self::new(StatusCode::PAYLOAD_TOO_LARGE, limit),
            PublishError::Closed => Self::stopping(),
            PublishError::Unknown(_) => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                format!("{error}. If the request has an Idempotency-Key, repeat it with that"),
            ),
            error => Self::unavailable(error.to_string()),
        }
    }
}

impl From<SubscribeError> for Problem {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Session(SessionError::Rejected(rejection)) => rejection.into(),
            error => Self::unavailable(error.to_string()),
        }
    }
}

impl From<ObjectError> for Problem {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Rejected(rejection) => rejection.into(),
            ObjectError::NotFound => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            ObjectError::Source(error) => Self::bad_request(format!("the body is incomplete: {error}")),
            error => Self::unavailable(error.to_string()),
        }
    }
}

impl From<ValueError> for Problem {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Rejected(rejection) => rejection.into(),
            ValueError::Invalid(detail) => Self::bad_request(detail),
            ValueError::Outdated(detail) => Self::new(StatusCode::CONFLICT, detail),
            ValueError::Unconfirmed(_) => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()).or_repeat(),
            error => Self::unavailable(error.to_string()),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        self.with_headers(HeaderMap::new())
    }
}

pub(super) async fn not_found(uri: Uri) -> Problem {
    if uri.path() == "/metrics" {
        let detail = "metrics have a port of their own: set spec.sidecar.metricsPort, or --metrics-listen";
        return Problem::new(StatusCode::NOT_FOUND, detail);
    }
    let detail = format!(
        "there is no {}: publish with POST /topics/TOPIC, subscribe with GET /messages?topic=TOPIC, store with PUT /objects, set with PUT /values/KEY, list with GET /values?key=PREFIX*",
        excerpt(uri.path())
    );
    Problem::new(StatusCode::NOT_FOUND, detail)
}

pub(super) async fn method_not_allowed(uri: Uri) -> Problem {
    if uri.path().starts_with("/objects") {
        let detail =
            "use PUT /objects, without a name or '/' after it, and then GET, HEAD, PATCH or DELETE for its Location";
        return Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail);
    }
    let method = match uri.path() {
        path if path.starts_with("/topics/") => "POST",
        path if path.starts_with("/values/") => "GET, HEAD, PUT or DELETE",
        "/values" => "GET, POST, PUT or DELETE",
        "/versions" | "/calls" => "POST",
        _ => "GET",
    };
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, format!("use {method} for {}", excerpt(uri.path())))
}

/// Gives errors of the framework, such as a topic that is not UTF-8, the same form as all others.
pub(super) async fn complete(response: Response) -> Response {
    let status = response.status();
    if !(status.is_client_error() || status.is_server_error())
        || response.headers().get(CONTENT_TYPE) == Some(&MEDIA_TYPE)
    {
        return response;
    }
    let allow = response.headers().get(ALLOW).cloned();
    let reason = axum::body::to_bytes(response.into_body(), 1_024).await.unwrap_or_default();
    let reason = str::from_utf8(&reason).ok().filter(|reason| !reason.is_empty()).or(status.canonical_reason());
    let mut problem = Problem::new(status, reason.unwrap_or_default()).into_response();
    if let Some(allow) = allow {
        problem.headers_mut().insert(ALLOW, allow);
    }
    problem
}
