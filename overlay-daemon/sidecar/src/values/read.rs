//! `GET /values/KEY`, with conditions (RFC 9110, 13.1).

use std::sync::Arc;

use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use overlay_client::{Value, ValueError};
use overlay_core::values::NEVER;

use super::{READ_TIMEOUT, etag, insert, long_poll, state_headers, values};
use crate::Sidecar;
use crate::authorization::BearerToken;
use crate::format::time::rfc3339;
use crate::format::value_json;
use crate::objects::{self, Conditions};
use crate::problem::Problem;

pub(crate) async fn get(
    State(sidecar): State<Arc<Sidecar>>,
    Path(key): Path<String>,
    RawQuery(query): RawQuery,
    method: Method,
    token: BearerToken,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    if key.ends_with('*')
        || form_urlencoded::parse(query.unwrap_or_default().as_bytes()).any(|(name, _)| name == "watch")
    {
        return Err(Problem::bad_request("list keys with GET /values?key=flags/*, and add &watch to follow them"));
    }
    let key = value_json::key(&key).map_err(Problem::bad_request)?;
    let values = values(&sidecar, &token).with_timeout(READ_TIMEOUT);
    let mut lookup = values.get(&key).await;
    let wait = long_poll::wait(&headers);
    if let Some(wait) = wait.filter(|_| long_poll::is_worth_waiting(&lookup, &headers)) {
        lookup = Box::pin(long_poll::await_news(&sidecar, &values, &key, &lookup, wait)).await?;
    }
    let (value, state) = lookup?;
    let mut described = state_headers(&state);
    insert(&mut described, "preference-applied", wait.map(|wait| format!("wait={}", wait.as_secs())));
    let Some(value) = value else {
        let since = state.state().remembers_since_ms.and_then(rfc3339).unwrap_or_default();
        let hint = value_json::folder_hint(key.as_str()).map(|hint| format!(" ({hint}: GET /values?key=flags/*)"));
        let hint = hint.unwrap_or_default();
        let detail = format!("the key has no value{hint}. The mesh remembers what was set since {since}");
        return Ok((described, Problem::new(StatusCode::NOT_FOUND, detail)).into_response());
    };
    let etag = etag(value.entry());
    let conditions = Conditions::of(&headers, &etag)?;
    let mut response = match value.object() {
        _ if conditions.is_known => StatusCode::NOT_MODIFIED.into_response(),
        Some(_) if method == Method::HEAD => {
            ([(header::CONTENT_LENGTH, value.size())], [(header::ACCEPT_RANGES, "bytes")]).into_response()
        }
        Some(name) => {
            Box::pin(objects::download(&sidecar, &token, name, conditions.range(&headers))).await.map_err(lost)?
        }
        None => value.bytes().unwrap_or_default().into_response(),
    };
    if !response.status().is_client_error() {
        describe(&value, etag, &mut described);
        response.headers_mut().remove("overlay-expires");
        response.headers_mut().extend(described);
    }
    Ok(response)
}

/// A value whose object can't be read is not absent. The object of one that has just been replaced may be forbidden.
fn lost(problem: Problem) -> Problem {
    match problem.status() {
        StatusCode::NOT_FOUND => ValueError::from(overlay_client::ObjectError::NotFound).into(),
        StatusCode::FORBIDDEN => Problem::unavailable("the value has just changed: repeat the request"),
        _ => problem,
    }
}

fn describe(value: &Value, etag: String, headers: &mut HeaderMap) {
    let at_ms = value.entry().stamp().at_ms;
    insert(headers, "content-type", Some(value.content_type().unwrap_or("application/octet-stream").to_owned()));
    insert(headers, "etag", Some(etag));
    insert(headers, "overlay-version", Some(value.version().to_string()));
    insert(headers, "overlay-expires", rfc3339(at_ms).filter(|_| at_ms != NEVER));
    insert(headers, "overlay-object", value.object().map(|name| name.to_string()));
    // Whoever set it chose its type, and it must not run in a browser.
    insert(headers, "x-content-type-options", Some("nosniff".to_owned()));
    insert(headers, "content-security-policy", Some("sandbox".to_owned()));
}
