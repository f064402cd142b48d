//! Writes messages and the sidecar's own notices as events.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use overlay_client::{Headers, ReceivedMessage, Topic};
use overlay_formats::content_type::{Form, essence};
use overlay_formats::json_line::{ObjectWriter, Syntax};
use overlay_formats::portable_json;
use overlay_formats::readable::without_bom;
use overlay_formats::time::rfc3339;
use overlay_protocol::application::ApplicationName;
use overlay_protocol::message::{Envelope, MessageId};
use overlay_protocol::pack;

use super::attributes::{self, Attribute, Attributes, CARRIED, Notice, POSITION};
use super::data::{CONTENT_TYPE, Data, OctetStream, content_type};
use super::line::{Line, PackLayout, Unescaped};
use super::structured;

/// An event that was received and published again has these attributes from its earlier way.
const REPLACED: [&str; 3] = ["overlaytopic", "overlayapplication", POSITION];
/// Every event begins with these attributes.
const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];
/// Nothing of a larger event is kept for the next one.
const MAX_KEPT_BYTES: usize = 16 << 10;
/// The names of the members with the data, and the end of the object.
const DATA_NAMES_BYTES: usize = 32;

/// What the headers of a message say, whatever its payload is.
#[derive(Default)]
struct ParsedHeaders {
    encoded: Bytes,
    /// The attributes of the envelope, which say whether the headers name an application.
    flags: u8,
    /// Where `encoded` has the event's id. Messages with idempotency keys usually differ only there.
    event_id_range: Option<Range<usize>>,
    headers: Headers,
    application: Option<ApplicationName>,
    carried: Vec<(&'static str, Attribute)>,
}

impl ParsedHeaders {
    fn of(envelope: &Envelope) -> Self {
        let headers = Headers::decode(&envelope.headers);
        let carried = CARRIED.iter().filter_map(|(_, header, name)| Some((*name, attribute(headers.get(header)?))));
        Self {
            encoded: envelope.headers.clone(),
            flags: envelope.attributes,
            event_id_range: headers.event_id().and_then(|id| find_event_id(&envelope.headers, id)),
            application: ApplicationName::of(envelope),
            carried: carried.collect(),
            headers,
        }
    }

    /// Turns into the headers of `envelope`, if those differ in nothing but a valid id of the event.
    fn try_reuse_for(&mut self, envelope: &Envelope) -> bool {
        let new = &envelope.headers;
        if self.flags != envelope.attributes || self.encoded.len() != new.len() {
            return false;
        }
        let Some(Range { start, end }) = self.event_id_range else { return self.encoded == new };
        let has_same_rest = self.encoded[..start] == new[..start] && self.encoded[end..] == new[end..];
        let id = str::from_utf8(&new[start..end]).unwrap_or_default();
        if !has_same_rest || id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return false;
        }
        self.headers.insert(Headers::EVENT_ID, id);
        true
    }
}

/// None unless the headers have their usual form, without escapes, spaces or repeated names.
fn find_event_id(encoded: &[u8], id: &str) -> Option<Range<usize>> {
    let name = format!("\"{}\":\"", Headers::EVENT_ID);
    let start = memchr::memmem::find(encoded, name.as_bytes())? + name.len();
    let is_named_once = memchr::memmem::find_iter(encoded, Headers::EVENT_ID).count() == 1;
    let is_usual = is_named_once && !encoded.contains(&b'\\');
    is_usual.then_some(start..start + id.len())
}

/// The members of an event between its id and its time, and what they were written from.
struct WrittenAttributes {
    attributes: Attributes,
    topic: Topic,
    members: String,
}

impl WrittenAttributes {
    fn new(attributes: Attributes, topic: &Topic, application: Option<&ApplicationName>) -> Self {
        let mut members = String::new();
        let mut event = ObjectWriter::new(&mut members);
        event.text("source", text_or(&attributes, "source", "/messages"));
        event.text("type", text_or(&attributes, "type", "io.rustyonions.overlay.message"));
        for (name, value) in &attributes {
            if !REQUIRED.contains(&name.as_str()) && !REPLACED.contains(&name.as_str()) {
                value.write_to(name, &mut event);
            }
        }
        if let Some(application) = application {
            event.text("overlayapplication", application.as_str());
        }
        event.text("overlaytopic", topic.as_str());
        if !topic.as_str().trim().is_empty() && !attributes.contains_key("subject") {
            event.text("subject", topic.as_str());
        }
        Self { attributes, topic: topic.clone(), members }
    }
}

/// What belongs to a line besides its text.
struct WrittenLine {
    /// The data that is left to write, and the memory that it takes.
    unescaped: Option<(Arc<Unescaped>, usize)>,
    pack: Option<PackLayout>,
}

/// Writes the messages of one feed. It keeps the headers, the attributes and the time of the last one, since the next often
/// has the same.
pub(crate) struct Renderer {
    octet_stream: OctetStream,
    parsed: ParsedHeaders,
    /// It is cleared whenever `parsed` changes.
    written: Option<WrittenAttributes>,
    time_ms: u64,
    time: Option<String>,
    line: String,
}

impl Renderer {
    pub(crate) fn new(octet_stream: OctetStream) -> Self {
        let parsed = ParsedHeaders::default();
        Self { octet_stream, parsed, written: None, time_ms: 0, time: rfc3339(0), line: String::new() }
    }

    /// The message with this id as one line of JSON. The event's id is the same wherever it is received, and
    /// whenever it is repeated.
    pub(crate) fn message(&mut self, message: &ReceivedMessage, id: MessageId) -> Line {
        if !self.parsed.try_reuse_for(&message.envelope) {
            self.parsed = ParsedHeaders::of(&message.envelope);
            self.written = None;
        }
        if self.time_ms != message.origin.time_ms {
            self.time_ms = message.origin.time_ms;
            self.time = rfc3339(self.time_ms);
        }
        let WrittenLine { unescaped, pack } = self.write_line(message, id);
        if unescaped.is_none() && self.line.capacity() <= MAX_KEPT_BYTES {
            return Line { pack, ..Bytes::copy_from_slice(self.line.as_bytes()).into() };
        }
        self.written = None;
        let json = std::mem::take(&mut self.line);
        let (unescaped, unescaped_bytes) = unescaped.unzip();
        Line { bytes: json.capacity() + unescaped_bytes.unwrap_or(0), json: json.into(), unescaped, pack }
    }

    fn write_line(&mut self, message: &ReceivedMessage, id: MessageId) -> WrittenLine {
        let topic = &message.envelope.topic;
        let (attributes, data) = self.attributes_and_data(&message.payload, topic.as_str());
        self.written.take_if(|written| written.topic != *topic || written.attributes != attributes);
        let application = self.parsed.application.as_ref();
        let WrittenAttributes { attributes, members, .. } =
            self.written.get_or_insert_with(|| WrittenAttributes::new(attributes, topic, application));
        let hash;
        let id = match self.parsed.headers.event_id() {
            Some(event_id) => event_id,
            None => {
                hash = blake3::Hash::from(id.0).to_hex();
                &hash
            }
        };

        let mut event = ObjectWriter::new(&mut self.line);
        event.text("specversion", text_or(attributes, "specversion", "1.0"));
        event.text("id", text_or(attributes, "id", id));
        let id_end = event.written_bytes() - 1;
        event.members(members);
        if let Some(time) = &self.time
            && !attributes.contains_key("time")
        {
            event.text("time", time);
        }
        let attributes_end = event.written_bytes();
        let pack = is_pack(attributes, data.as_ref()).then_some(PackLayout { id_end, attributes_end });
        WrittenLine { unescaped: write_data(data, &message.payload, event), pack }
    }

    fn attributes_and_data<'a>(&self, payload: &'a [u8], topic: &str) -> (Attributes, Option<Data<'a>>) {
        let (mut attributes, data) = match self.octet_stream {
            OctetStream::Base64 => published(&self.parsed.headers, payload),
            OctetStream::Text => wrapped(&self.parsed.headers, payload, topic),
        };
        for (name, value) in &self.parsed.carried {
            // An event's trace context is that of its creation. Everything else is about this message.
            let is_kept = name.starts_with("trace") && attributes.contains_key(*name);
            if !is_kept {
                attributes.insert((*name).to_owned(), value.clone());
            }
        }
        if let Some(Attribute::Text(content_type)) = attributes.get_mut(CONTENT_TYPE)
            && self.octet_stream == OctetStream::Base64
        {
            // The Go SDK recognises JSON only in lower case, and without spaces before a semicolon.
            let parameters = content_type.find(';').unwrap_or(content_type.len());
            content_type.replace_range(..parameters, &essence(content_type));
        }
        (attributes, data)
    }
}

/// It decides by the event, as the libraries do.
fn is_pack(attributes: &Attributes, data: Option<&Data<'_>>) -> bool {
    let Some(Data { readable: Some((Syntax::Json, json)), .. }) = data else { return false };
    json.starts_with('[') && content_type(attributes) == Some(pack::CONTENT_TYPE)
}

/// Ends an event with its data. If that would take more than 2.5 times a large payload, it returns the data unescaped.
fn write_data(data: Option<Data<'_>>, payload: &Bytes, mut event: ObjectWriter<'_>) -> Option<(Arc<Unescaped>, usize)> {
    let Some(mut data) = data else {
        event.finish();
        return None;
    };
    let mut unescaped = None;
    if payload.len() > MAX_KEPT_BYTES {
        let mut bytes = data.max_written_bytes();
        if data.owned_bytes() + bytes > payload.len() / 2 * 5 {
            unescaped = data.readable.take();
            bytes = data.max_written_bytes();
        }
        event.reserve(bytes + DATA_NAMES_BYTES);
    }
    data.write_to(&mut event);
    let Some((syntax, text)) = unescaped else {
        event.finish();
        return None;
    };
    event.begin("data", syntax);
    let (bytes, text) = match text {
        Cow::Borrowed(text) => (payload.len(), payload.slice_ref(text.as_bytes())),
        Cow::Owned(text) => (text.capacity(), text.into()),
    };
    Some((Arc::new(Unescaped { syntax, text }), bytes))
}

/// A notice with the members of the object `others`, as one line of JSON.
pub(crate) fn notice(notice: Notice, id: &str, others: &serde_json::Value) -> String {
    let source = format!("/{}s", notice.name());
    let mut line = String::new();
    let mut event = ObjectWriter::new(&mut line);
    for (name, text) in REQUIRED.into_iter().zip(["1.0", id, &source, &notice.event_type()]) {
        event.text(name, text);
    }
    for (name, value) in others.as_object().into_iter().flatten() {
        event.value(name, value);
    }
    event.finish();
    line
}

/// The attributes and data of [`OctetStream::Text`], where every message is the data of an event of the sidecar.
fn wrapped<'a>(headers: &Headers, payload: &'a [u8], topic: &str) -> (Attributes, Option<Data<'a>>) {
    let declared = headers.get("content-type");
    let attributes = [("subject", Some(topic)), (CONTENT_TYPE, declared)].into_iter();
    let attributes = attributes.filter_map(|(name, value)| Some((name.to_owned(), value?.into())));
    (attributes.collect(), Some(Data::by_content(payload, declared)))
}

/// The publisher's attributes and data. An event that is not valid counts as a message like any other.
fn published<'a>(headers: &Headers, payload: &'a [u8]) -> (Attributes, Option<Data<'a>>) {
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
        Some(Data::json(json))
    } else {
        Some(Data::of(payload, &mut attributes))
    };
    (attributes, data)
}

fn text_or<'a>(attributes: &'a Attributes, name: &str, default: &'a str) -> &'a str {
    attributes.get(name).and_then(Attribute::as_str).unwrap_or(default)
}

/// The value of a header as that of an attribute, which has no control characters.
fn attribute(header: &str) -> Attribute {
    Attribute::Text(header.replace(char::is_control, " "))
}
