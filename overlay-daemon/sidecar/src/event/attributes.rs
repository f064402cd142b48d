//! The attributes of an event, and the headers of a message that carry them.

use std::collections::BTreeMap;

use fluent_uri::{Uri, UriRef};
use overlay_client::Headers;
use overlay_process::excerpt::excerpt;
use serde_json::value::RawValue;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use overlay_formats::json_line::ObjectWriter;

/// The attribute that says where a subscription goes on after an event.
pub(crate) const POSITION: &str = "overlayposition";
/// Precedes the name of an attribute in the headers of requests and messages.
pub(super) const PREFIX: &str = "ce-";

/// What travels with a message besides its content type: header of the request, header of the message, attribute.
pub(super) const CARRIED: [(&str, &str, &str); 11] = [
    ("traceparent", "traceparent", "traceparent"),
    ("tracestate", "tracestate", "tracestate"),
    ("overlay-sender", "sender", "overlaysender"),
    ("content-encoding", "content-encoding", "contentencoding"),
    ("content-language", "content-language", "contentlanguage"),
    ("content-disposition", "content-disposition", "contentdisposition"),
    ("content-location", "content-location", "contentlocation"),
    ("content-range", "content-range", "contentrange"),
    ("content-digest", "content-digest", "contentdigest"),
    ("content-md5", "content-md5", "contentmd5"),
    ("repr-digest", "repr-digest", "reprdigest"),
];

/// Names that no extension may have. The JavaScript SDK fails on all but the first.
const RESERVED: [&str; 3] = ["data", "schemaurl", "validate"];

/// Attributes by their names.
pub(super) type Attributes = BTreeMap<String, Attribute>;

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Attribute {
    Text(String),
    Boolean(bool),
    Integer(i32),
    /// Any other JSON, of which nothing is built.
    Invalid,
}

impl Attribute {
    pub(super) fn parse(json: &RawValue) -> serde_json::Result<Self> {
        Ok(match json.get() {
            string if string.starts_with('"') => Self::Text(serde_json::from_str(string)?),
            "true" => Self::Boolean(true),
            "false" => Self::Boolean(false),
            other => serde_json::from_str(other).map_or(Self::Invalid, Self::Integer),
        })
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(super) fn write_to(&self, name: &str, event: &mut ObjectWriter<'_>) {
        match self {
            Self::Text(text) => event.text(name, text),
            Self::Boolean(boolean) => event.json(name, &boolean.to_string()),
            Self::Integer(integer) => event.json(name, &integer.to_string()),
            Self::Invalid => {}
        }
    }
}

impl From<&str> for Attribute {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// An event that the sidecar makes itself. No publisher may use its type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Notice {
    Gap,
    Error,
    Position,
}

impl Notice {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Gap => "gap",
            Self::Error => "error",
            Self::Position => "position",
        }
    }

    pub(super) fn event_type(self) -> String {
        format!("io.rustyonions.overlay.{}", self.name())
    }
}

/// Why something is no CloudEvent.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidEvent {
    #[error("the CloudEvent is no JSON object: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the CloudEvent is no JSON object")]
    NoObject,
    #[error("a CloudEvent has at most 1,024 attributes, and 64 KiB of them: put the rest into its data")]
    TooManyAttributes,
    #[error("the CloudEvent lacks the attribute {0}")]
    Missing(&'static str),
    #[error("{0:?} of the CloudEvent {1}")]
    Member(String, &'static str),
    #[error(
        "a batch of CloudEvents arrives as one message. To send many events at once, use a library's publisher, or \
         post a JSON array as application/vnd.rustyonions.overlay.pack+json"
    )]
    Batch,
    #[error("a CloudEvent in structured mode must have no Content-Encoding")]
    Encoded,
    #[error("the headers of a message have at most 1,024 bytes: send the CloudEvent in structured mode")]
    TooLarge,
}

/// The attributes of an event in binary mode. `None` if the headers have none.
pub(super) fn from_headers(headers: &Headers) -> Result<Option<Attributes>, InvalidEvent> {
    let named = headers.iter().filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.to_owned(), value.into())));
    let attributes: Attributes = named.collect();
    if attributes.is_empty() { Ok(None) } else { check(&attributes).map(|()| Some(attributes)) }
}

/// Checks what the SDKs check when they read an event.
pub(super) fn check(attributes: &Attributes) -> Result<(), InvalidEvent> {
    if let Some(name) = ["specversion", "id", "source", "type"].into_iter().find(|name| !attributes.contains_key(*name))
    {
        return Err(InvalidEvent::Missing(name));
    }
    let error = attributes
        .iter()
        .find_map(|(name, value)| Some(InvalidEvent::Member(excerpt(name).into_owned(), broken_rule(name, value)?)));
    error.map_or(Ok(()), Err)
}

/// The rule that an attribute breaks, if any.
pub(super) fn broken_rule(name: &str, value: &Attribute) -> Option<&'static str> {
    let text = value.as_str().unwrap_or_default();
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    let (is_valid, rule) = match name {
        _ if !is_name => (false, "must have a name of a to z and 0 to 9"),
        _ if RESERVED.contains(&name) => (false, "has a reserved name"),
        _ if text.contains(char::is_control) => (false, "must have no control characters"),
        "specversion" => (text == "1.0", "must be \"1.0\""),
        "type" if [Notice::Gap, Notice::Error, Notice::Position].iter().any(|own| own.event_type() == text) => {
            (false, "is reserved for the sidecar's own events")
        }
        "id" | "type" | "subject" | "datacontenttype" => (!text.trim().is_empty(), "must be a text that is not empty"),
        "source" => (!text.is_empty() && UriRef::parse(text).is_ok(), "must be a URI reference, such as /shop"),
        "dataschema" => (Uri::parse(text).is_ok(), "must be an absolute URI"),
        "time" => (is_time(text), "must be a time such as 2026-01-31T12:00:00Z"),
        _ => (*value != Attribute::Invalid, "must be a text, a boolean or an integer of 32 bits"),
    };
    (!is_valid).then_some(rule)
}

/// RFC 3339, without what Go or Python can't read: lower case, a space, a leap second, the year 0.
fn is_time(text: &str) -> bool {
    let is_plain = text.get(10..11) == Some("T") && text.get(17..19) != Some("60") && !text.ends_with('z');
    is_plain && OffsetDateTime::parse(text, &Rfc3339).is_ok_and(|time| time.year() > 0)
}
