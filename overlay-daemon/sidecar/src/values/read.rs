//! `GET /values/KEY`, with conditions (RFC 9110, 13.1).

use std::sync::Arc;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use overlay_client::{ObjectName, Topic, Value, ValueError, ValueState};
use overlay_formats::time::rfc3339;
use overlay_formats::value_json;
use overlay_process::budget::Priority;
use overlay_protocol::counts::Cause;
use overlay_protocol::values::NEVER;
use tokio::time::timeout;

use super::{READ_TIMEOUT, REMEMBERS_SINCE, etag, insert, long_poll, state_headers, values};
use crate::authorization::BearerToken;
use crate::objects::{self, Conditions};
use crate::pod_token::Access;
use crate::problem::Problem;
use crate::{Sidecar, calls, memory, warning};

/// What the client takes while it asks a daemon for a key.
const MISS_BYTES: usize = 6 << 10;

const VERSION: HeaderName = HeaderName::from_static("overlay-version");
const EXPIRES: HeaderName = HeaderName::from_static("overlay-expires");
const OBJECT: HeaderName = HeaderName::from_static("overlay-object");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
const ONLY_IN_DAEMONS: &str = "no daemon answers, and only daemons have the content of a large value";

pub(crate) async fn get(
    State(sidecar): State<Arc<Sidecar>>,
    Path(key): Path<String>,
    RawQuery(query): RawQuery,
    method: Method,
    token: BearerToken,
    shared: Option<Extension<calls::Shared>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    if key.ends_with('*')
        || form_urlencoded::parse(query.unwrap_or_default().as_bytes()).any(|(name, _)| name == "watch")
    {
        return Err(Problem::bad_request("list keys with GET /values?key=flags/*, and add &watch to follow them"));
    }
    let key = value_json::key(&key).map_err(Problem::bad_request)?;
    let values = values(&sidecar, &token).with_timeout(READ_TIMEOUT);
    let miss_memory = sidecar.budget.count(MISS_BYTES);
    let mut lookup = values.get(&key).await;
    drop(miss_memory);
    let wait = long_poll::wait(&headers);
    if let Some(wait) = wait
        && long_poll::is_worth_waiting(&lookup, &headers)
    {
        let keys = [(&key).into()];
        let mut guard = sidecar.pod_token.guard(&token, Access::Values(&keys))?;
        lookup =
            memory::counted(sidecar.budget.counter(), long_poll::await_news(&sidecar, &values, &key, lookup, wait))
                .await?;
        guard.check(Access::Values(&keys))?;
    }
    let (value, state) = lookup?;
    let mut response = match value {
        None => absent(&key, &state),
        Some(value) if shared.is_some() && value.object().is_some() => return Err(calls::read_alone()),
        Some(value) if method == Method::GET && value.object().is_some() => {
            memory::counted(sidecar.budget.counter(), download(&sidecar, &token, &value, &state, &headers)).await?
        }
        Some(value) => present(&value, &state, &headers)?,
    };
    insert(response.headers_mut(), PREFERENCE_APPLIED, wait.map(|wait| format!("wait={}", wait.as_secs())));
    warning::add(&mut response, long_poll::warning(&headers));
    Ok(response)
}

pub(super) fn absent(key: &Topic, state: &ValueState) -> Response {
    let headers = state_headers(state);
    let since = headers.get(REMEMBERS_SINCE).and_then(|since| since.to_str().ok()).unwrap_or_default();
    let hint = value_json::folder_hint(key.as_str()).map(|hint| format!(" ({hint}: GET /values?key=flags/*)"));
    let detail = ["the key has no value", &hint.unwrap_or_default(), ". The mesh remembers what was set since ", since];
    let mut response = Problem::new(StatusCode::NOT_FOUND, detail.concat()).with_headers(headers);
    warning::add(
        &mut response,
        key.as_str().starts_with('/').then_some("the key begins with '/': is one too many in the URL?"),
    );
    response
}

/// The answer with a value. For a large one, it lacks the content.
pub(super) fn present(value: &Value, state: &ValueState, request: &HeaderMap) -> Result<Response, Problem> {
    let etag = etag(value.entry());
    let is_known = Conditions::of(request, &etag)?.is_known;
    let mut headers = value_headers(value, state, etag);
    let mut response = Response::new(Body::empty());
    match value.bytes() {
        _ if is_known => *response.status_mut() = StatusCode::NOT_MODIFIED,
        Some(bytes) => *response.body_mut() = bytes.into(),
        None => {
            headers.insert(header::CONTENT_LENGTH, value.size().into());
            headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        }
    }
    *response.headers_mut() = headers;
    Ok(response)
}

/// The answer with the content of a large value.
async fn download(
    sidecar: &Sidecar,
    token: &BearerToken,
    value: &Value,
    state: &ValueState,
    request: &HeaderMap,
) -> Result<Response, Problem> {
    let etag = etag(value.entry());
    let conditions = Conditions::of(request, &etag)?;
    if conditions.is_known {
        return present(value, state, request);
    }
    let Some(name) = value.object() else { return present(value, state, request) };
    let download = content(sidecar, token, name, conditions.range(request));
    let is_away = state.state().doubt.is_some_and(|doubt| doubt.cause == Cause::Disconnected);
    let downloaded = if is_away {
        timeout(READ_TIMEOUT, download).await.map_err(|_| Problem::unavailable(ONLY_IN_DAEMONS))?
    } else {
        download.await
    };
    let mut response = downloaded.map_err(lost)?;
    if !response.status().is_client_error() {
        response.headers_mut().remove(EXPIRES);
        response.headers_mut().extend(value_headers(value, state, etag));
    }
    Ok(response)
}

/// A response with the range of an object that is `asked` for, from the sidecar's memory or else from a daemon.
async fn content(
    sidecar: &Sidecar,
    token: &BearerToken,
    name: ObjectName,
    asked: Option<&str>,
) -> Result<Response, Problem> {
    // The content may be in memory, but its client need not read it. Its connection then holds more than others do.
    memory::check(&sidecar.budget, Priority::Brief, 0)?;
    let cache = &sidecar.content_cache;
    if let Some(bytes) = cache.get(name) {
        return Ok(from_memory(&bytes, asked));
    }
    let (objects, mut turn) = objects::admit(sidecar, token).await?;
    // Many requests miss together when a value has changed.
    if let Some(bytes) = cache.get(name) {
        return Ok(from_memory(&bytes, asked));
    }
    let reader = objects.get(name).await?;
    let size = reader.info().size;
    let Some(content) = cache.evict_and_reserve(size) else { return objects::stream(sidecar, reader, turn, asked) };
    sidecar.object_turns.admit_transfer(&mut turn, Some(size))?;
    Ok(from_memory(&cache.load(content, reader).await?, asked))
}

fn from_memory(bytes: &Bytes, asked: Option<&str>) -> Response {
    objects::respond_with_range(bytes.len() as u64, asked, |part| {
        let [start, end] = [part.start, part.end].map(|offset| usize::try_from(offset).unwrap_or(bytes.len()));
        ([(header::ACCEPT_RANGES, "bytes")], Body::from(bytes.slice(start..end)))
    })
}

/// A value whose object can't be read is not absent. The object of one that has just been replaced may be forbidden.
fn lost(problem: Problem) -> Problem {
    match problem.status() {
        StatusCode::NOT_FOUND => ValueError::from(overlay_client::ObjectError::NotFound).into(),
        StatusCode::FORBIDDEN => Problem::unavailable("the value has just changed: repeat the request"),
        _ => problem,
    }
}

fn value_headers(value: &Value, state: &ValueState, etag: String) -> HeaderMap {
    let mut headers = state_headers(state);
    let content_type = value.content_type().and_then(|text| HeaderValue::from_str(text).ok());
    headers.insert(header::CONTENT_TYPE, content_type.unwrap_or(HeaderValue::from_static("application/octet-stream")));
    insert(&mut headers, header::ETAG, Some(etag));
    insert(&mut headers, VERSION, Some(value.version().to_string()));
    insert(&mut headers, EXPIRES, Some(value.entry().stamp().at_ms).filter(|at_ms| *at_ms != NEVER).and_then(rfc3339));
    insert(&mut headers, OBJECT, value.object().map(|name| name.to_string()));
    // Whoever set it chose its type, and it must not run in a browser.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers
}
