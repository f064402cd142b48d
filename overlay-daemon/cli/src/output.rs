//! Formats received messages: the payload alone, or one JSON object per line.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use overlay_client::{ApplicationName, Headers, ReceivedEvent, ReceivedMessage};
use overlay_formats::content_type::Form;
use overlay_formats::doubt::State;
use overlay_formats::json_line;
use overlay_formats::readable::Readable;
use overlay_formats::time::rfc3339;
use overlay_process::terminal::escape;
use overlay_protocol::doubt::Doubt;
use overlay_protocol::identity::{Incarnation, SpiffeId, TenantId, Topic};
use overlay_protocol::pack;
use serde::Serialize;

use super::args::OutputFormat;

/// How a message is written to standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// The payload alone.
    Exact,
    /// The payload, followed by a newline if it does not end in one.
    Lines,
    /// Like `Lines`, with control characters escaped.
    Terminal,
    /// A JSON object on a line of its own.
    Json,
}

impl Format {
    /// A single message that goes to a pipe or file is written exactly. Otherwise each message ends
    /// with a newline, which separates it from the next message or the prompt of the terminal.
    pub(super) fn new(format: OutputFormat, count: Option<u64>, is_terminal: bool) -> Self {
        match (format, count, is_terminal) {
            (OutputFormat::Json, _, _) => Self::Json,
            (OutputFormat::Raw, Some(1), false) => Self::Exact,
            (OutputFormat::Raw, _, false) => Self::Lines,
            (OutputFormat::Raw, _, true) => Self::Terminal,
        }
    }

    /// Formats an event of the daemons with the identity `origin`.
    pub(super) fn event(self, tenant: TenantId, origin: Option<&SpiffeId>, event: &ReceivedEvent<'_>) -> Bytes {
        match (self, event.index) {
            (Self::Json, _) => json_line(&Message::new(tenant, origin, event)),
            // The publisher may have indented its JSON.
            (_, Some(_)) => self.raw(json_line::of_json(String::from_utf8_lossy(&event.payload)).into_owned().into()),
            (_, None) => self.raw(event.payload.clone()),
        }
    }

    fn raw(self, payload: Bytes) -> Bytes {
        match self {
            Self::Lines if payload.last() != Some(&b'\n') => {
                let mut out = BytesMut::with_capacity(payload.len() + 1);
                out.put_slice(&payload);
                out.put_u8(b'\n');
                out.freeze()
            }
            Self::Terminal => {
                let text = String::from_utf8_lossy(&payload);
                format!("{}{}", escape(&text), if text.ends_with('\n') { "" } else { "\n" }).into()
            }
            _ => payload,
        }
    }

    /// Formats a gap. `None` if this format has no notation for it.
    pub(super) fn gap(self, missed: u32, topic: Option<&Topic>) -> Option<Bytes> {
        #[derive(Serialize)]
        struct Gap<'a> {
            gap: u32,
            #[serde(skip_serializing_if = "Option::is_none")]
            topic: Option<&'a Topic>,
        }
        (self == Self::Json).then(|| json_line(&Gap { gap: missed, topic }))
    }
}

/// Formats whether the subscription is current, as a line of JSON.
pub(super) fn state(doubt: Option<Doubt>) -> Bytes {
    json_line(&State::from(doubt))
}

/// A line of JSON output. New members don't change its `format`.
#[derive(Serialize)]
struct Line<T> {
    #[serde(flatten)]
    value: T,
    format: u32,
}

fn json_line(value: &impl Serialize) -> Bytes {
    format!("{}\n", escape(&json_line::to_string(&Line { value, format: 1 }))).into()
}

/// A message as JSON. Scripts depend on the member names.
#[derive(Serialize)]
struct Message<'a> {
    topic: &'a str,
    tenant: TenantId,
    id: String,
    publisher: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    application: Option<ApplicationName>,
    number: u64,
    /// The identity of the mesh. `incarnation` is the first half of `publisher`, and `sequence` is `number`.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<&'a SpiffeId>,
    incarnation: Incarnation,
    sequence: u64,
    /// Null if RFC 3339 cannot express the time.
    time: Option<String>,
    size: usize,
    b3: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

impl<'a> Message<'a> {
    fn new(tenant: TenantId, node: Option<&'a SpiffeId>, event: &'a ReceivedEvent<'_>) -> Self {
        let ReceivedMessage { origin, envelope, .. } = event.message;
        let payload = &event.payload;
        let mut headers = Headers::decode(&envelope.headers);
        let mut hash = blake3::Hash::from_bytes(envelope.hash);
        if event.index.is_some() {
            headers.insert("content-type", pack::EVENT_CONTENT_TYPE);
            hash = blake3::hash(payload);
        }
        let form = headers.get("content-type").and_then(Form::of);
        let utf8 = std::str::from_utf8(payload).ok();
        let is_binary = utf8.is_none() || form == Some(Form::Binary);
        let text = utf8.map(Cow::Borrowed).or_else(|| match Readable::of(payload, form?)? {
            Readable::Text(converted) => Some(converted),
            Readable::Json(_) => None,
        });
        Self {
            topic: envelope.topic.as_str(),
            tenant,
            id: event.id(tenant),
            application: event.message.application(),
            publisher: envelope.publisher.to_string(),
            number: envelope.number,
            origin: node,
            incarnation: Incarnation((u128::from_be_bytes(envelope.publisher.0) >> 64) as u64),
            sequence: envelope.number,
            time: rfc3339(origin.time_ms),
            size: payload.len(),
            b3: format!("b3:{}", hash.to_hex()),
            headers: headers.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            payload: text,
            payload_base64: is_binary.then(|| STANDARD.encode(payload)),
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_client::testing::{ORIGIN, envelope};

    use super::*;

    fn received(number: u64, payload: &'static [u8]) -> ReceivedMessage {
        let envelope = envelope(number, payload.len(), blake3::hash(payload).into());
        ReceivedMessage { origin: ORIGIN, envelope, payload: Bytes::from_static(payload) }
    }

    fn formatted(format: Format, tenant: TenantId, origin: Option<&SpiffeId>, message: &ReceivedMessage) -> Bytes {
        format.event(tenant, origin, &message.events().next().unwrap())
    }

    #[test]
    fn only_a_single_message_to_a_pipe_is_exact() {
        use OutputFormat::{Json, Raw};
        for (format, count, terminal, want) in [
            (Raw, Some(1), false, Format::Exact),
            (Raw, Some(1), true, Format::Terminal),
            (Raw, Some(2), false, Format::Lines),
            (Raw, None, false, Format::Lines),
            (Json, Some(1), false, Format::Json),
        ] {
            assert_eq!(Format::new(format, count, terminal), want);
        }
        let written =
            |format: Format, payload: &'static [u8]| formatted(format, TenantId(0), None, &received(1, payload));
        assert_eq!(written(Format::Exact, b"a"), &b"a"[..]);
        assert_eq!(written(Format::Lines, b"a"), &b"a\n"[..]);
        assert_eq!(written(Format::Lines, b"a\n"), &b"a\n"[..]);
        assert_eq!(written(Format::Lines, b""), &b"\n"[..]);
        assert_eq!(
            (Format::Lines.gap(3, None), Format::Json.gap(3, None)),
            (None, Some(Bytes::from_static(b"{\"gap\":3,\"format\":1}\n")))
        );
    }

    #[test]
    fn json_messages_are_one_object_per_line() {
        let of = |payload: &'static [u8]| {
            let message = received(9, payload);
            let origin = "spiffe://overlay.local/ns/default/overlaynode/mesh".parse().unwrap();
            let written = formatted(Format::Json, TenantId(1), Some(&origin), &message);
            assert_eq!(written.iter().filter(|byte| **byte == b'\n').count(), 1, "one line");
            let value: serde_json::Value = serde_json::from_slice(&written).unwrap();
            (message.envelope.id(TenantId(1)).to_string(), value)
        };
        let (id, text) = of(b"two\nlines");
        let want = serde_json::json!({
            "topic": "news", "tenant": "00000000-0000-0000-0000-000000000001", "id": id,
            "publisher": "09".repeat(16), "number": 9,
            "origin": "spiffe://overlay.local/ns/default/overlaynode/mesh", "incarnation": "09".repeat(8),
            "sequence": 9, "time": "2023-11-14T22:13:20.123Z", "size": 9, "format": 1,
            "b3": format!("b3:{}", blake3::hash(b"two\nlines").to_hex()), "payload": "two\nlines",
        });
        assert_eq!(text, want);
        let (_, binary) = of(b"\xff\x00");
        assert_eq!((&binary["payload_base64"], binary.get("payload")), (&"/wA=".into(), None));
    }

    #[test]
    fn text_in_another_charset_is_text_and_keeps_its_bytes() {
        let mut message = received(1, b"gr\xfc\xdfe");
        std::sync::Arc::make_mut(&mut message.envelope).headers =
            r#"{"content-type":"text/plain;charset=latin1"}"#.into();
        let line = formatted(Format::Json, TenantId(0), None, &message);
        let value: serde_json::Value = serde_json::from_slice(&line).unwrap();
        assert!(value["payload"] == "grüße" && value["payload_base64"] == "Z3L832U=", "{value}");
    }

    #[test]
    fn times_out_of_range_are_none() {
        for (ms, want) in
            [(0, Some("1970-01-01T00:00:00Z")), (951_782_400_000, Some("2000-02-29T00:00:00Z")), (u64::MAX, None)]
        {
            assert_eq!(rfc3339(ms).as_deref(), want);
        }
    }

    #[test]
    fn a_binary_content_type_always_has_base64() {
        let mut message = received(1, "\u{2028}".as_bytes());
        std::sync::Arc::make_mut(&mut message.envelope).headers = r#"{"content-type":"image/png"}"#.into();
        let line = formatted(Format::Json, TenantId(0), None, &message);
        assert!(line.is_ascii(), "some line readers split at U+2028");
        let value: serde_json::Value = serde_json::from_slice(&line).unwrap();
        assert!(value["payload_base64"] == "4oCo" && value["headers"]["content-type"] == "image/png", "{value}");
    }
}
