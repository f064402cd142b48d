//! Turns the headers and the body of a request into a message.

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode};
use overlay_client::{Headers, OutgoingMessage, Topic};
use percent_encoding::percent_decode_str;

use super::attributes::{self, CARRIED, PREFIX, broken_rule};
use super::structured;
use crate::content_type::essence;
use crate::sidecar::problem::Problem;

/// `curl -d` and Python's `urllib` say so whatever they send.
const DEFAULT_OF_CURL: &str = "application/x-www-form-urlencoded";

/// What a request publishes.
#[derive(Debug)]
pub(in crate::sidecar) struct Publication {
    pub(in crate::sidecar) message: OutgoingMessage,
    /// Set if the request is a CloudEvent.
    pub(in crate::sidecar) event: Option<EventName>,
}

/// What tells a CloudEvent from all others.
#[derive(Debug)]
pub(in crate::sidecar) struct EventName {
    pub(in crate::sidecar) source: String,
    pub(in crate::sidecar) id: String,
}

impl Publication {
    pub(in crate::sidecar) fn of(topic: Topic, request: &HeaderMap, payload: Bytes) -> Result<Self, Problem> {
        let unsupported = |detail| Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
        if text(request, "transfer-encoding").is_some_and(|codings| !codings.eq_ignore_ascii_case("chunked")) {
            return unsupported("the only Transfer-Encoding is chunked: name a compression in Content-Encoding");
        }
        let mut headers = carried_headers(request);
        let attributes = match headers.get("content-type").map(essence).as_deref() {
            Some("application/cloudevents-batch+json") => {
                return unsupported("a message is one CloudEvent: send each event of the batch in its own request");
            }
            Some(structured::MEDIA_TYPE) if headers.get("content-encoding").is_some() => {
                return unsupported("send a CloudEvent without Content-Encoding, or in binary mode");
            }
            Some(structured::MEDIA_TYPE) => structured::parse(&payload).map(|(attributes, _)| Some(attributes)),
            _ => {
                add_attributes(request, &mut headers)?;
                attributes::from_headers(&headers)
            }
        };
        let event = attributes.map_err(|error| Problem::bad_request(error.to_string()))?.map(|attributes| {
            let text = |name| attributes.get(name).and_then(|value| value.as_str()).unwrap_or_default().to_owned();
            EventName { source: text("source"), id: text("id") }
        });
        Ok(Self { message: OutgoingMessage { topic, payload, headers }, event })
    }
}

fn carried_headers(request: &HeaderMap) -> Headers {
    let mut headers = Headers::default();
    if let Some(content_type) =
        values(request, "content-type").next().filter(|value| !value.is_empty() && value != DEFAULT_OF_CURL)
    {
        headers.insert("content-type", content_type);
    }
    for (name, header, _) in CARRIED {
        let says_nothing =
            |value: &str| value.is_empty() || (name == "content-encoding" && value.eq_ignore_ascii_case("identity"));
        if let Some(value) = text(request, name).filter(|value| !says_nothing(value)) {
            headers.insert(header, value);
        }
    }
    headers
}

/// Adds the attributes of an event in binary mode (HTTP binding of CloudEvents, 3.1.3).
fn add_attributes(request: &HeaderMap, headers: &mut Headers) -> Result<(), Problem> {
    for header in request.keys().map(|name| name.as_str()) {
        let Some(name) = header.strip_prefix(PREFIX) else { continue };
        let sent = unquote(text(request, header).unwrap_or_default());
        let decoded = percent_decode_str(&sent).decode_utf8();
        let decoded = decoded.map_err(|_| {
            Problem::bad_request(format!("the header {header} is not percent-encoded UTF-8: write % as %25"))
        })?;
        // The SDKs for Go and JavaScript encode nothing. If decoding breaks a URI, its escapes were its own.
        let is_valid = broken_rule(name, &decoded.as_ref().into()).is_none();
        headers.insert(header, if is_valid { &*decoded } else { &*sent });
    }
    Ok(())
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
