//! `GET /values/KEY`, with conditions (RFC 9110, 13.1) and long polling (RFC 7240, 4.3).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use headers::{ETag, HeaderMapExt, IfNoneMatch};
use overlay_client::{Change, Topic, Value, ValueError, ValueState, Values};
use overlay_core::values::NEVER;
use tokio::time::timeout;

use super::{READ_TIMEOUT, etag, insert, state_headers, values};
use crate::Sidecar;
use crate::authorization::BearerToken;
use crate::format::time::rfc3339;
use crate::format::value_json;
use crate::objects::{self, Conditions};
use crate::problem::Problem;

/// The longest time for which a request waits for a change.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

type Lookup = Result<(Option<Value>, ValueState), ValueError>;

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
    let (key, values) =
        (value_json::key(&key).map_err(Problem::bad_request)?, values(&sidecar, &token).with_timeout(READ_TIMEOUT));
    let is_news = |value: &Value| {
        let tags = headers.typed_get::<IfNoneMatch>().zip(etag(value.entry()).parse::<ETag>().ok());
        tags.is_none_or(|(known, tag)| known.precondition_passes(&tag))
    };
    let mut lookup = values.get(&key).await;
    let wait = wait(&headers);
    if let Some(wait) = wait.filter(|_| is_worth_waiting(&lookup, &headers, is_news)) {
        let _permit = sidecar.subscriptions.admit(1)?;
        let change = timeout(wait, wait_for_change(&values, &key, matches!(lookup, Ok((Some(_), _))), is_news));
        if let Some(Ok(ended)) = sidecar.subscriptions.stopping.run_until_cancelled(change).await {
            ended?;
        }
        lookup = values.get(&key).await;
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
    let conditions = Conditions::of(&headers, &etag(value.entry()))?;
    let mut response = match value.object() {
        _ if conditions.is_known => StatusCode::NOT_MODIFIED.into_response(),
        Some(_) if method == Method::HEAD => {
            ([(header::CONTENT_LENGTH, value.size())], [(header::ACCEPT_RANGES, "bytes")]).into_response()
        }
        Some(name) => objects::download(&sidecar, &token, name, conditions.range(&headers)).await.map_err(lost)?,
        None => value.bytes().unwrap_or_default().into_response(),
    };
    if !response.status().is_client_error() {
        describe(&value, &mut described);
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

fn describe(value: &Value, headers: &mut HeaderMap) {
    let at_ms = value.entry().stamp().at_ms;
    insert(headers, "content-type", Some(value.content_type().unwrap_or("application/octet-stream").to_owned()));
    insert(headers, "etag", Some(etag(value.entry())));
    insert(headers, "overlay-version", Some(value.version().to_string()));
    insert(headers, "overlay-expires", rfc3339(at_ms).filter(|_| at_ms != NEVER));
    insert(headers, "overlay-object", value.object().map(|name| name.to_string()));
    // Whoever set it chose its type, and it must not run in a browser.
    insert(headers, "x-content-type-options", Some("nosniff".to_owned()));
    insert(headers, "content-security-policy", Some("sandbox".to_owned()));
}

/// The time in `Prefer: wait=SECONDS`. Open Policy Agent sends it as a parameter of another preference.
fn wait(headers: &HeaderMap) -> Option<Duration> {
    let preferences =
        headers.get_all("prefer").iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split([',', ';']));
    let (_, seconds) =
        preferences.filter_map(|it| it.split_once('=')).find(|(name, _)| name.trim().eq_ignore_ascii_case("wait"))?;
    Some(Duration::from_secs(seconds.trim().trim_matches('"').parse().ok()?).min(MAX_WAIT))
}

/// A client waits while it would get 304, or for a first value if it has none.
fn is_worth_waiting(lookup: &Lookup, headers: &HeaderMap, is_news: impl Fn(&Value) -> bool) -> bool {
    match lookup {
        Ok((Some(value), _)) => !is_news(value),
        // Open Policy Agent sends the header without a tag until it has a bundle.
        Ok((None, _)) => headers.get(header::IF_NONE_MATCH).is_none_or(|tags| tags.is_empty()),
        Err(error) => matches!(error, ValueError::Unknown(_)),
    }
}

async fn wait_for_change(
    values: &Values,
    key: &Topic,
    had_value: bool,
    is_news: impl Fn(&Value) -> bool,
) -> Result<(), ValueError> {
    let mut watch = values.watch(vec![key.into()]).await?;
    loop {
        match watch.next().await? {
            Change::Set(value) if is_news(&value) => return Ok(()),
            Change::Removed(_) if had_value => return Ok(()),
            _ => {}
        }
    }
}
