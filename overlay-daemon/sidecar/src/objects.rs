//! `/objects`: bodies stream through, so the sidecar holds about a megabyte of each, whatever its size.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::{TryFutureExt, TryStreamExt};
use headers::{ETag, HeaderMapExt, IfMatch, IfNoneMatch, IfRange};
use http_range_header::{RangeUnsatisfiableError, parse_range_header};
use overlay_client::{ObjectError, ObjectInfo, ObjectName, ObjectReader, Objects, PutOptions};
use overlay_formats::content_type::Form;
use overlay_formats::object_json::ObjectJson;
use overlay_formats::time::parse_ttl;
use overlay_process::excerpt::excerpt;
use tokio::time::timeout;
use tokio_util::io::StreamReader;

use super::authorization::BearerToken;
use super::digest::{self, Mismatch};
use super::object_turns::{MAX_TURNS, Turn};
use super::problem::Problem;
use super::{Sidecar, bodies, memory};

/// How long a request waits for its turn, and for a daemon.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn admit(sidecar: &Sidecar, token: &BearerToken) -> Result<(Objects, Turn), Problem> {
    let Ok(Some(permit)) = timeout(TIMEOUT, sidecar.object_turns.take()).await else {
        let detail =
            format!("the sidecar handles {MAX_TURNS} requests for objects at a time, and none has ended in 10 s");
        return Err(Problem::unavailable(detail));
    };
    let turn = sidecar.object_turns.admit(permit)?;
    Ok((sidecar.client.with_token(token.token()).objects().with_timeout(TIMEOUT), turn))
}

/// The conditions of a request (RFC 9110, 13.1). An object's name is its entity tag, so none needs a lookup.
pub(super) struct Conditions {
    /// `If-None-Match` names the object.
    pub(super) is_known: bool,
    /// There is no `If-Range`, or it names the object.
    allows_range: bool,
}

impl Conditions {
    pub(super) fn of(headers: &HeaderMap, etag: &str) -> Result<Self, Problem> {
        if ![header::IF_MATCH, header::IF_NONE_MATCH, header::IF_RANGE].iter().any(|name| headers.contains_key(name)) {
            return Ok(Self { is_known: false, allows_range: true });
        }
        let tag: ETag = etag.parse().map_err(|_| Problem::bad_request("the name is no entity tag"))?;
        let matches = headers.typed_get::<IfMatch>().is_some_and(|tags| tags.precondition_passes(&tag));
        if headers.contains_key(header::IF_MATCH) && !matches {
            return Err(Problem::new(StatusCode::PRECONDITION_FAILED, "If-Match names other content, or a weak tag"));
        }
        let is_unchanged = headers.typed_get::<IfRange>().is_some_and(|it| !it.is_modified(Some(&tag), None));
        Ok(Self {
            is_known: headers.typed_get::<IfNoneMatch>().is_some_and(|tags| !tags.precondition_passes(&tag)),
            allows_range: is_unchanged || !headers.contains_key(header::IF_RANGE),
        })
    }

    /// The `Range` that applies.
    pub(super) fn range<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        if self.allows_range { text(headers, header::RANGE) } else { None }
    }

    /// Refuses a change that its conditions forbid.
    fn check_change(headers: &HeaderMap, name: ObjectName) -> Result<(), Problem> {
        match Self::of(headers, &etag(name))?.is_known {
            true => Err(Problem::new(StatusCode::PRECONDITION_FAILED, "If-None-Match names this object")),
            false => Ok(()),
        }
    }
}

fn parse_name(text: &str) -> Result<ObjectName, Problem> {
    text.parse().map_err(|error| Problem::bad_request(format!("the name of an object {error}")))
}

fn etag(name: ObjectName) -> String {
    format!("\"{name}\"")
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

pub(super) async fn put(
    State(sidecar): State<Arc<Sidecar>>,
    RawQuery(query): RawQuery,
    token: BearerToken,
    request: Request,
) -> Result<Response, Problem> {
    let options = put_options(&query.unwrap_or_default(), request.headers())?;
    let warning = digest::warning(request.headers()).map(|warning| [("overlay-warning", warning)]);
    let body = digest::verified(request).into_body();
    let size = HttpBody::size_hint(&body).exact();
    let options = options.with_size(size);
    let (objects, mut turn) = admit(&sidecar, &token).await?;
    sidecar.object_turns.admit_transfer(&mut turn, size)?;
    let source = StreamReader::new(body.into_data_stream().map_err(|error| io::Error::other(error.into_inner())));
    let putting = objects.put(source, options).map_err(|error| match error {
        ObjectError::Source(error) if error.get_ref().is_some_and(|cause| cause.is::<Mismatch>()) => {
            Problem::bad_request(error.to_string())
        }
        error => error.into(),
    });
    let info = memory::run_sheddable(&sidecar.budget, &turn.own_memory, Box::pin(putting)).await?;
    let headers = [
        (header::LOCATION, format!("/objects/{}", info.name)),
        (header::ETAG, etag(info.name)),
        (HeaderName::from_static("want-content-digest"), digest::WANTED.to_owned()),
    ];
    Ok((StatusCode::CREATED, headers, warning, Json(ObjectJson::from(info))).into_response())
}

pub(super) fn put_options(query: &str, headers: &HeaderMap) -> Result<PutOptions, Problem> {
    let mut options = PutOptions::default().with_content_type(content_type(headers)?.unwrap_or_default());
    if let Some(ttl) = ttl(query)? {
        options = options.with_ttl(ttl);
    }
    Ok(options)
}

/// The type of a body that is stored as it is.
pub(super) fn content_type(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    if bodies::is_encoded(headers) {
        let detail = "what is stored has no Content-Encoding: say it in its Content-Type, such as application/gzip";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(Problem::bad_request("content is put as a whole, without Content-Range"));
    }
    let content_type = text(headers, header::CONTENT_TYPE);
    if content_type.is_some_and(|text| Form::of(text).is_none()) {
        return Err(Problem::bad_request("Content-Type must be a media type, such as application/json"));
    }
    if content_type.is_some_and(|text| text.starts_with(mime::MULTIPART_FORM_DATA.as_ref())) {
        return Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "send the file itself as the body, as curl -T does, not a form",
        ));
    }
    Ok(content_type)
}

fn ttl(query: &str) -> Result<Option<Duration>, Problem> {
    form_urlencoded::parse(query.as_bytes()).try_fold(None, |_, (name, value)| match &*name {
        "ttl" => parse_ttl(&value)
            .map(Some)
            .map_err(|error| Problem::bad_request(format!("ttl={} {error}", excerpt(&value)))),
        other => Err(Problem::bad_request(format!("there is no parameter {:?}: only ttl is possible", excerpt(other)))),
    })
}

/// GET and HEAD. Only a response with a body makes the daemon fetch the object.
pub(super) async fn get(
    State(sidecar): State<Arc<Sidecar>>,
    Path(name): Path<String>,
    method: Method,
    token: BearerToken,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let name = parse_name(&name)?;
    let conditions = Conditions::of(&headers, &etag(name))?;
    let (objects, turn) = admit(&sidecar, &token).await?;
    if !conditions.is_known && method != Method::HEAD {
        let reader = memory::counted(sidecar.budget.counter(), objects.get(name)).await?;
        return stream(&sidecar, reader, turn, conditions.range(&headers));
    }
    let info = memory::counted(sidecar.budget.counter(), objects.has(name)).await?.ok_or(ObjectError::NotFound)?;
    let status = if conditions.is_known { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
    Ok((status, describe(&info, info.size)).into_response())
}

/// A response with an object, or with the range of it that is `asked` for.
pub(super) fn stream(
    sidecar: &Sidecar,
    reader: ObjectReader,
    mut turn: Turn,
    asked: Option<&str>,
) -> Result<Response, Problem> {
    sidecar.object_turns.admit_transfer(&mut turn, Some(reader.info().size))?;
    Ok(respond_with_range(reader.info().size, asked, |part| {
        let described = describe(reader.info(), part.end - part.start);
        (described, Body::from_stream(sidecar.object_turns.body(reader.with_range(part), turn)))
    }))
}

/// Answers a request for the range `asked` of `size` bytes. `content` makes the response for these offsets.
pub(super) fn respond_with_range<R: IntoResponse>(
    size: u64,
    asked: Option<&str>,
    content: impl FnOnce(Range<u64>) -> R,
) -> Response {
    match asked.and_then(|asked| range(asked, size)) {
        None => content(0..size).into_response(),
        Some(part) if part.is_empty() => {
            let problem = Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, format!("the object has {size} bytes"));
            ([(header::CONTENT_RANGE, format!("bytes */{size}"))], problem).into_response()
        }
        Some(part) => {
            let content_range = [(header::CONTENT_RANGE, format!("bytes {}-{}/{size}", part.start, part.end - 1))];
            (StatusCode::PARTIAL_CONTENT, content_range, content(part)).into_response()
        }
    }
}

/// The offsets that a `Range` asks for; empty if the object has none of them. None for a header that is malformed or
/// has several ranges, which a server may ignore (RFC 9110, 14.2).
fn range(header: &str, size: u64) -> Option<Range<u64>> {
    match parse_range_header(header).and_then(|ranges| ranges.validate(size)).as_deref() {
        Ok([range]) => Some(*range.start()..size.min(range.end() + 1)),
        Err(RangeUnsatisfiableError::Unsatisfiable) => Some(0..0),
        Ok(_) | Err(_) => None,
    }
}

fn describe(info: &ObjectInfo, length: u64) -> [(HeaderName, String); 7] {
    let ObjectJson { name, content_type, expires, .. } = info.clone().into();
    [
        (header::CONTENT_LENGTH, length.to_string()),
        (header::CONTENT_TYPE, content_type),
        (header::ETAG, etag(name)),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (HeaderName::from_static("overlay-expires"), expires),
        // Whoever put it chose its type, and it must not run in a browser.
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::CONTENT_SECURITY_POLICY, "sandbox".to_owned()),
    ]
}

/// PATCH lengthens the lifetime.
pub(super) async fn extend(
    State(sidecar): State<Arc<Sidecar>>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
    token: BearerToken,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let name = parse_name(&name)?;
    let ttl = ttl(&query.unwrap_or_default())?;
    let ttl = ttl.ok_or_else(|| Problem::bad_request("say how long the object is to be kept, as in ?ttl=7d"))?;
    Conditions::check_change(&headers, name)?;
    let (objects, _turn) = admit(&sidecar, &token).await?;
    let info =
        memory::counted(sidecar.budget.counter(), objects.extend(name, ttl)).await?.ok_or(ObjectError::NotFound)?;
    Ok(([(header::ETAG, etag(name))], Json(ObjectJson::from(info))).into_response())
}

pub(super) async fn remove(
    State(sidecar): State<Arc<Sidecar>>,
    Path(name): Path<String>,
    token: BearerToken,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let name = parse_name(&name)?;
    Conditions::check_change(&headers, name)?;
    let (objects, _turn) = admit(&sidecar, &token).await?;
    let has_existed = memory::counted(sidecar.budget.counter(), objects.remove(name)).await?;
    if has_existed { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(ObjectError::NotFound.into()) }
}
