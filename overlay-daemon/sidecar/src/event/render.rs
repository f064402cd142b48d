//! Writes messages and the sidecar's own notices as events.

use overlay_client::{Headers, ReceivedMessage, TenantId};
use serde::Serialize;
use serde_json::Value;

use super::attributes::{self, Attributes, CARRIED, EVENT_ID, Notice, POSITION};
use super::data::{CONTENT_TYPE, Data, OctetStream, content_type};
use super::structured;
use crate::format::content_type::{Form, essence};
use crate::format::json_line;
use crate::format::portable_json;
use crate::format::readable::without_bom;
use crate::format::time::rfc3339;

/// An event that was received and published again has these attributes from its earlier way.
const REPLACED: [&str; 3] = ["overlaytopic", "overlayapplication", POSITION];
/// Room for the attributes of a typical event.
const ATTRIBUTE_BYTES: usize = 320;

/// An event in the JSON format, with the required attributes first.
#[derive(Serialize)]
struct CloudEvent<'a, T> {
    specversion: &'a str,
    id: &'a str,
    source: &'a str,
    r#type: &'a str,
    #[serde(flatten)]
    others: T,
    #[serde(flatten)]
    data: Option<Data>,
}

/// The optional attributes of a message. Most messages have only the borrowed ones, which cost no allocation.
#[derive(Serialize)]
struct Optional<'a> {
    #[serde(flatten)]
    published: &'a Attributes,
    #[serde(skip_serializing_if = "Option::is_none")]
    overlayapplication: Option<&'a str>,
    overlaytopic: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<&'a str>,
}

/// A message as one line of JSON. Its id is the same wherever it is received, and whenever it is repeated.
pub(crate) fn message(message: &ReceivedMessage, octet_stream: OctetStream) -> String {
    let ReceivedMessage { origin, envelope, payload } = message;
    let headers = Headers::decode(&envelope.headers);
    let topic = envelope.topic.as_str();
    let time = rfc3339(origin.time_ms);
    let (mut others, data) = match octet_stream {
        OctetStream::Base64 => published(&headers, payload),
        OctetStream::Text => wrapped(&headers, payload, topic),
    };
    for (_, header, name) in CARRIED {
        // An event's trace context is that of its creation. Everything else is about this message.
        let is_kept = name.starts_with("trace") && others.contains_key(name);
        if let Some(value) = headers.get(header).filter(|_| !is_kept) {
            others.insert(name.to_owned(), attribute(value));
        }
    }
    if let Some(Value::String(content_type)) = others.get_mut(CONTENT_TYPE)
        && octet_stream == OctetStream::Base64
    {
        // The Go SDK recognises JSON only in lower case, and without spaces before a semicolon.
        let parameters = content_type.find(';').unwrap_or(content_type.len());
        *content_type = format!("{}{}", essence(content_type), &content_type[parameters..]);
    }
    others.retain(|name, _| !REPLACED.contains(&name.as_str()));
    let [specversion, own_id, source, r#type] = ["specversion", "id", "source", "type"].map(|name| others.remove(name));
    let hash = blake3::Hash::from(envelope.id(TenantId(0)).0).to_hex();
    let application = message.application();
    let id = headers.get(EVENT_ID).filter(|id| is_id(id)).unwrap_or(&hash);
    let event = CloudEvent {
        specversion: text_or(specversion.as_ref(), "1.0"),
        id: text_or(own_id.as_ref(), id),
        source: text_or(source.as_ref(), "/messages"),
        r#type: text_or(r#type.as_ref(), "io.rustyonions.overlay.message"),
        others: Optional {
            published: &others,
            overlayapplication: application.as_ref().map(|name| name.as_str()),
            overlaytopic: topic,
            subject: Some(topic).filter(|topic| !topic.trim().is_empty() && !others.contains_key("subject")),
            time: time.as_deref().filter(|_| !others.contains_key("time")),
        },
        data,
    };
    json_line::with_capacity(ATTRIBUTE_BYTES + payload.len(), &event)
}

fn text_or<'a>(value: Option<&'a Value>, default: &'a str) -> &'a str {
    value.and_then(Value::as_str).unwrap_or(default)
}

/// A notice with the members of the object `others`, as one line of JSON.
pub(crate) fn notice(notice: Notice, id: &str, others: Value) -> String {
    let source = &format!("/{}s", notice.name());
    let r#type = &notice.event_type();
    json_line::to_string(&CloudEvent { specversion: "1.0", id, source, r#type, others, data: None })
}

/// The attributes and data of [`OctetStream::Text`], where every message is the data of an event of the sidecar.
fn wrapped(headers: &Headers, payload: &[u8], topic: &str) -> (Attributes, Option<Data>) {
    let declared = headers.get("content-type");
    let attributes = [("subject", Some(topic)), (CONTENT_TYPE, declared)].into_iter();
    let attributes = attributes.filter_map(|(name, value)| Some((name.to_owned(), value?.into())));
    (attributes.collect(), Some(Data::by_content(payload, declared)))
}

/// The publisher's attributes and data. An event that is not valid counts as a message like any other.
fn published(headers: &Headers, payload: &[u8]) -> (Attributes, Option<Data>) {
    let declared = headers.get("content-type");
    if declared.is_some_and(|declared| essence(declared) == structured::MEDIA_TYPE)
        && headers.get("content-encoding").is_none()
        && let Ok(event) = structured::parse(payload)
    {
        return event;
    }
    let attributes = attributes::from_headers(headers).unwrap_or_default();
    let is_event = attributes.is_some();
    let mut attributes = attributes.unwrap_or_default();
    attributes.extend(declared.map(|declared| (CONTENT_TYPE.to_owned(), attribute(declared))));
    let declared = content_type(&attributes);
    let data = if headers.get("content-encoding").is_some() {
        Some(Data::opaque(payload, &mut attributes))
    } else if is_event && payload.is_empty() && declared.is_none_or(|declared| Form::of(declared).is_some()) {
        None
    } else if is_event
        && declared.is_none()
        && let Some(json) = portable_json::parse(without_bom(payload))
    {
        // The Python SDK sends JSON without a content type.
        Some(Data::Json(json))
    } else {
        Some(Data::of(payload, &mut attributes))
    };
    (attributes, data)
}

/// The value of a header as that of an attribute, which has no control characters.
fn attribute(header: &str) -> Value {
    header.replace(char::is_control, " ").into()
}

fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
