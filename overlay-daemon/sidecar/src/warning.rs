//! Tells an application that a request was served, but perhaps not as it was meant.

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Uri};
use axum::middleware::Next;
use axum::response::Response;

use super::parameters::IGNORED;

pub(super) const HEADER: HeaderName = HeaderName::from_static("overlay-warning");

/// Adds an `Overlay-Warning`. Its text is fixed, so nothing of a request becomes a header.
pub(super) fn add(response: &mut Response, warning: Option<&'static str>) {
    if let Some(warning) = warning {
        response.headers_mut().append(HEADER, HeaderValue::from_static(warning));
    }
}

/// The warning for a request that takes no parameters, if it has any. Released versions serve such a request.
pub(super) fn about_query(uri: &Uri) -> Option<&'static str> {
    let mut parameters = form_urlencoded::parse(uri.query()?.as_bytes());
    let has_any = parameters.any(|(name, _)| !IGNORED.contains(&&*name));
    has_any.then_some("this request takes no parameters, so those in its URL were ignored")
}

/// Middleware for requests that take no parameters.
pub(super) async fn ignore_query(request: Request, next: Next) -> Response {
    let warning = about_query(request.uri());
    let mut response = next.run(request).await;
    add(&mut response, warning);
    response
}
