//! The format of shared calls and of their answers: each is a line of JSON, and then the bytes of its body.

use std::borrow::Cow;
use std::fmt;

use axum::body::Bytes;
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};
use overlay_process::excerpt::excerpt;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::problem::Problem;
use crate::warning;

pub(super) const CONTENT_TYPE: &str = "application/vnd.rustyonions.overlay.calls";
pub(crate) const MAX_REQUEST_BYTES: usize = 64 << 10;
pub(super) const MAX_CALLS: usize = 256;
const MAX_HEADERS: usize = 16;
pub(super) const TOO_LARGE: &str = "a request to /calls has at most 64 KiB and 256 calls: split it";
const FRAMING_ADVICE: &str = "a body follows its line, and has exactly as many bytes as length says";
/// They are for browsers and caches, which see only the shared response. The frame has the length.
const OMITTED: [HeaderName; 5] =
    [CACHE_CONTROL, CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS, CONTENT_LENGTH, warning::HEADER];

/// A call, as the request that it would be alone.
#[derive(Debug)]
pub(crate) struct Call {
    pub(super) head: Parts,
    pub(super) body: Bytes,
}

// A guessed member, such as `body`, would otherwise set a value to nothing.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct CallLine<'a> {
    #[serde(borrow)]
    method: Cow<'a, str>,
    #[serde(borrow)]
    path: Cow<'a, str>,
    #[serde(default)]
    headers: CallHeaders,
    #[serde(default)]
    length: usize,
}

/// Reads all calls of a request. If any is malformed, none begins.
pub(crate) fn parse_calls(mut rest: &[u8]) -> Result<Vec<Call>, Problem> {
    let mut calls = Vec::new();
    while !rest.trim_ascii_start().is_empty() {
        rest = rest.trim_ascii_start();
        if calls.len() == MAX_CALLS {
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, TOO_LARGE));
        }
        let malformed = |why: String| Problem::bad_request(format!("call {} {why}", calls.len()));
        let call = parse_call(&mut rest).map_err(malformed)?;
        calls.push(call);
    }
    Ok(calls)
}

fn parse_call(rest: &mut &[u8]) -> Result<Call, String> {
    let line_end = memchr::memchr(b'\n', rest)
        .ok_or("lacks the line feed after its JSON: give curl --data-binary, since -d removes it")?;
    let (line, after_line) = rest.split_at(line_end + 1);
    let invalid = |error: serde_json::Error| {
        format!(
            "is no line of JSON with method, path, headers and length ({}): {FRAMING_ADVICE}",
            excerpt(&error.to_string())
        )
    };
    let CallLine { method, path, headers, length } = serde_json::from_slice(line).map_err(invalid)?;
    let (body, after_body) = after_line.split_at_checked(length).ok_or("has fewer bytes than its length says")?;
    *rest = after_body;

    let (mut head, ()) = Request::new(()).into_parts();
    head.method = match &*method {
        "GET" if path.starts_with("/values/") => Method::GET,
        "PUT" if path.starts_with("/values/") => Method::PUT,
        "POST" if path.starts_with("/topics/") => Method::POST,
        _ => return Err("is none of GET /values/KEY, PUT /values/KEY and POST /topics/TOPIC: send it alone".to_owned()),
    };
    head.uri = Uri::try_from(&*path).map_err(|error| format!("has no valid path ({error}): percent-encode it"))?;
    head.headers = headers.0;
    // A message can outlast the other calls, and a slice would keep their bytes too.
    Ok(Call { head, body: Bytes::copy_from_slice(body) })
}

#[derive(Default)]
struct CallHeaders(HeaderMap);

impl<'de> Deserialize<'de> for CallHeaders {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for CallHeaders {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object of headers")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some((Text(name), Text(value))) = members.next_entry()? {
            if self.0.len() == MAX_HEADERS {
                return Err(de::Error::custom(format_args!("a call has at most {MAX_HEADERS} headers")));
            }
            let name = HeaderName::try_from(&*name).map_err(de::Error::custom)?;
            // HTTP ignores the white space around a value.
            let value = HeaderValue::from_bytes(value.trim_ascii().as_bytes()).map_err(de::Error::custom)?;
            self.0.append(name, value);
        }
        Ok(self)
    }
}

#[derive(Serialize)]
struct AnswerLine<'a> {
    call: usize,
    status: u16,
    #[serde(serialize_with = "serialize_headers")]
    headers: &'a HeaderMap,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Cow<'a, str>>,
    length: usize,
}

fn text(value: &HeaderValue) -> Cow<'_, str> {
    String::from_utf8_lossy(value.as_bytes())
}

fn serialize_headers<S: Serializer>(headers: &&HeaderMap, serializer: S) -> Result<S::Ok, S::Error> {
    let kept = headers.iter().filter(|(name, _)| !OMITTED.contains(name));
    serializer.collect_map(kept.map(|(name, value)| (name.as_str(), text(value))))
}

/// Appends the answer to the call with this index.
pub(super) fn write_answer(call: usize, status: StatusCode, headers: &HeaderMap, body: &[u8], to: &mut Vec<u8>) {
    let warnings = headers.get_all(warning::HEADER).iter().map(text).collect();
    let line = AnswerLine { call, status: status.as_u16(), headers, warnings, length: body.len() };
    // That can't fail: all keys are strings.
    let _ = serde_json::to_writer(&mut *to, &line);
    to.push(b'\n');
    to.extend_from_slice(body);
}
