//! Turns the headers and the body of a request into a message.
//!
//! A publisher may use `ce-` headers for its own ends. So what is no valid CloudEvent is an ordinary message,
//! and headers that don't fit are left out. The publisher gets a warning, not an error.

use axum::body::Bytes;
use axum::http::HeaderMap;
use overlay_client::{Headers, OutgoingMessage, Topic};
use overlay_formats::content_type::essence;
use overlay_formats::portable_json;
use overlay_formats::readable::{json_warning, without_bom};
use overlay_protocol::pack;
use percent_encoding::percent_decode_str;

use super::attributes::{self, Attributes, CARRIED, InvalidEvent, PREFIX, broken_rule};
use super::headers::BoundedHeaders;
use super::structured;

/// `curl -d` and Python's `urllib` say so whatever they send.
const DEFAULT_OF_CURL: &str = "application/x-www-form-urlencoded";
const BATCH: &str = "application/cloudevents-batch+json";
/// The SDKs for CloudEvents add it unasked, if tracing is on.
const TRACE_STATE: &str = "ce-tracestate";
/// A warning can quote a name from the body.
const MAX_REASON_CHARS: usize = 200;

/// What a request publishes.
#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) message: OutgoingMessage,
    /// The `id` of the CloudEvent, if the request is one.
    pub(crate) own_id: Option<String>,
    /// How the message differs from what the request seems to mean.
    pub(crate) warnings: Vec<String>,
}

impl Publication {
    /// The headers take at most `max_bytes`, unless those without which the message would change its meaning take more.
    pub(crate) fn of(
        topic: Topic,
        request: &HeaderMap,
        payload: Bytes,
        event_id: Option<&str>,
        max_bytes: usize,
    ) -> Self {
        let content_type = values(request, "content-type").next();
        let content_type = content_type.filter(|value| !value.is_empty() && value != DEFAULT_OF_CURL);
        let encoding = encoding(request);
        let required = [
            ("content-type", content_type.as_deref()),
            ("content-encoding", encoding.as_deref()),
            (Headers::EVENT_ID, event_id),
        ];
        let mut headers = BoundedHeaders::new(required, max_bytes);
        let mut left_out = Vec::new();
        let media_type = content_type.as_deref().map(essence);
        let attributes = match media_type.as_deref() {
            Some(BATCH) => Err(InvalidEvent::Batch),
            Some(structured::MEDIA_TYPE) if encoding.is_some() => Err(InvalidEvent::Encoded),
            Some(structured::MEDIA_TYPE) => structured::parse(&payload).map(|(attributes, _)| Some(attributes)),
            _ => add_attributes(request, &mut headers, &mut left_out),
        };
        let mut warnings = Vec::new();
        let attributes = attributes.unwrap_or_else(|error| {
            warnings.push(format!("it is published as an ordinary message: {:.MAX_REASON_CHARS$}", error.to_string()));
            None
        });
        // A structured event has been parsed already, and one in binary mode may have no data.
        let is_event_without_data = attributes.is_some() && payload.is_empty();
        if let Some(media_type) = &media_type
            && media_type != structured::MEDIA_TYPE
            && encoding.is_none()
            && !is_event_without_data
        {
            let warning = match content_type.as_deref() {
                Some(content_type) if media_type == pack::CONTENT_TYPE => pack_warning(content_type, &payload),
                _ => json_warning(media_type, &payload),
            };
            warnings.extend(warning.map(str::to_owned));
        }
        left_out.extend(add_carried(request, &mut headers));
        if !left_out.is_empty() {
            let left_out = left_out.join(", ");
            warnings
                .push(format!("a message has at most 1,024 bytes of headers, so it lacks all or some of {left_out}"));
        }
        let own_id = attributes.and_then(|attributes| Some(attributes.get("id")?.as_str()?.to_owned()));
        Self { message: OutgoingMessage { topic, payload, headers: headers.into() }, own_id, warnings }
    }
}

/// The warning for a message with the media type of a pack, if subscribers won't get its events one by one.
fn pack_warning(content_type: &str, payload: &[u8]) -> Option<&'static str> {
    if !content_type.eq_ignore_ascii_case(pack::CONTENT_TYPE) {
        return Some("it is published as one event: the content type of a pack has no parameters, such as charset");
    }
    let is_array = portable_json::parse(without_bom(payload)).is_some_and(|json| json.get().starts_with('['));
    (!is_array).then_some(
        "it is published as one event: a pack is a valid JSON array with at most 63 levels, whose numbers fit a double",
    )
}

/// The codings that the payload still has, in the order in which they were applied. The server only removes `chunked`.
fn encoding(request: &HeaderMap) -> Option<String> {
    let without = |name, none: &str| {
        let list = text(request, name)?;
        let codings = list.split(',').filter(|coding| !coding.is_empty() && !coding.trim().eq_ignore_ascii_case(none));
        codings.map(ToOwned::to_owned).reduce(|list, coding| format!("{list},{coding}"))
    };
    let lists = [without("content-encoding", "identity"), without("transfer-encoding", "chunked")];
    lists.into_iter().flatten().reduce(|content, transfer| format!("{content},{transfer}"))
}

/// Adds the other headers that travel with a message, the trace context last: libraries add that unasked. Returns the
/// names of those that don't fit.
fn add_carried(request: &HeaderMap, headers: &mut BoundedHeaders) -> Vec<&'static str> {
    // Most requests have none, and one pass over their few names costs less than a lookup for each of these.
    if !request.keys().any(|sent| CARRIED.iter().any(|(name, ..)| sent.as_str() == *name)) {
        return Vec::new();
    }
    let mut carried = CARRIED;
    carried.sort_by_key(|(name, ..)| name.starts_with("trace"));
    let mut left_out = Vec::new();
    for (name, header, _) in carried.into_iter().filter(|(name, ..)| *name != "content-encoding") {
        let Some(value) = text(request, name).filter(|value| !value.is_empty()) else { continue };
        let fits = match name {
            "tracestate" => !left_out.contains(&"traceparent") && headers.add_trace_state(header, &value),
            _ => headers.add([(header, value.as_str())]),
        };
        left_out.extend((!fits).then_some(name));
    }
    left_out
}

/// Adds the attributes of an event in binary mode (HTTP binding of CloudEvents, 3.1.3). Only its trace state may be cut.
fn add_attributes(
    request: &HeaderMap,
    message: &mut BoundedHeaders,
    left_out: &mut Vec<&str>,
) -> Result<Option<Attributes>, InvalidEvent> {
    let mut headers = Headers::default();
    for header in request.keys().map(|name| name.as_str()) {
        let Some(name) = header.strip_prefix(PREFIX) else { continue };
        let sent = unquote(text(request, header).unwrap_or_default());
        let decoded = percent_decode_str(&sent).decode_utf8();
        let decoded = decoded.map_err(|_| InvalidEvent::Member(name.to_owned(), "must be percent-encoded UTF-8"))?;
        // The SDKs for Go and JavaScript encode nothing. If decoding breaks a URI, its escapes were its own.
        let is_valid = broken_rule(name, &decoded.as_ref().into()).is_none();
        headers.insert(header, if is_valid { &*decoded } else { &*sent });
    }
    let Some(attributes) = attributes::from_headers(&headers)? else { return Ok(None) };
    if !message.add(headers.iter().filter(|(name, _)| *name != TRACE_STATE)) {
        return Err(InvalidEvent::TooLarge);
    }
    if headers.get(TRACE_STATE).is_some_and(|state| !message.add_trace_state(TRACE_STATE, state)) {
        left_out.push(TRACE_STATE);
    }
    Ok(Some(attributes))
}

/// The content of a quoted string (RFC 9110, 5.6.4). Any other text stays as it is.
fn unquote(text: String) -> String {
    let Some(quoted) = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else { return text };
    let mut chars = quoted.chars();
    std::iter::from_fn(|| chars.next().and_then(|c| if c == '\\' { chars.next() } else { Some(c) })).collect()
}

/// All values of a header as one list.
fn text(request: &HeaderMap, name: &str) -> Option<String> {
    values(request, name).reduce(|list, value| format!("{list},{value}"))
}

/// Go sends headers as UTF-8, Node and Python as ISO 8859-1.
fn values(request: &HeaderMap, name: &str) -> impl Iterator<Item = String> {
    request.get_all(name).into_iter().map(|value| match str::from_utf8(value.as_bytes()) {
        Ok(text) => text.to_owned(),
        Err(_) => value.as_bytes().iter().copied().map(char::from).collect(),
    })
}
