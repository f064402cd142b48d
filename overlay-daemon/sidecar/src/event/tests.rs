//! What a subscriber gets for a request.

use std::sync::Arc;

use axum::http::HeaderValue;
use bytes::Bytes;
use overlay_client::testing::{ORIGIN, envelope};
use overlay_client::{ReceivedMessage, TenantId};
use overlay_protocol::application::{HEADER, NAMED};
use overlay_protocol::client::subscriber::Position;
use serde_json::{Value, json};

use super::*;
use crate::chunks::Chunks;
use crate::framing::Framing;

const JSON: (&str, &str) = ("content-type", "application/json");
const STRUCTURED: (&str, &str) = ("content-type", "application/cloudevents+json; charset=utf-8");
const BINARY: [(&str, &str); 4] =
    [("ce-specversion", "1.0"), ("ce-id", "7"), ("ce-source", "/a%20b"), ("ce-type", "paid")];

fn message(message: &ReceivedMessage, form: OctetStream) -> String {
    text(Renderer::new(form).message(message, message.envelope.id(TenantId(0))))
}

/// The event that a subscriber gets, without its framing.
fn text(line: Line) -> String {
    let position = &Position::uncounted(5, None);
    let mut framing = Framing::new("text/event-stream", None);
    let mut chunks = Chunks::within(6_000);
    framing.frame("", line, position, &mut chunks);
    while framing.is_within_message() {
        framing.resume(position, &mut chunks);
    }
    let event = String::from_utf8(chunks.finish().concat()).unwrap();
    event.strip_prefix("id: 5\n").unwrap().strip_suffix("\n\n").unwrap().to_owned()
}

/// The line for a message that any client has published.
fn line<'a>(headers: impl IntoIterator<Item = (&'a str, &'a str)>, payload: &[u8]) -> String {
    line_as(OctetStream::Base64, headers, payload)
}

fn line_as<'a>(form: OctetStream, headers: impl IntoIterator<Item = (&'a str, &'a str)>, payload: &[u8]) -> String {
    message(&received(headers, payload), form)
}

fn received<'a>(headers: impl IntoIterator<Item = (&'a str, &'a str)>, payload: &[u8]) -> ReceivedMessage {
    let mut envelope = envelope(1, payload.len(), blake3::hash(payload).into());
    Arc::make_mut(&mut envelope).headers = Value::from_iter(headers).to_string().into();
    ReceivedMessage { origin: ORIGIN, envelope, payload: Bytes::copy_from_slice(payload) }
}

/// The event for a request, and the `warnings` that its publisher gets.
fn event(headers: &[(&str, &str)], payload: &[u8]) -> Value {
    let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_str(value).unwrap()));
    let topic = "news".parse().unwrap();
    let body = Bytes::copy_from_slice(payload);
    let Publication { message, warnings, .. } =
        Publication::of(topic, &headers.collect(), body, None, MAX_HEADERS_BYTES);
    assert!(Value::from_iter(message.headers.iter()).to_string().len() <= MAX_HEADERS_BYTES);
    let mut event: Value = serde_json::from_str(&line(message.headers.iter(), payload)).unwrap();
    event["warnings"] = warnings.concat().into();
    event
}

#[track_caller]
fn assert_ordinary(event: &Value, reason: &str) {
    assert!(event["source"] == "/messages" && event["warnings"].as_str().unwrap().contains(reason), "{event}");
}

fn structured(members: &Value) -> Vec<u8> {
    let mut event = json!({"specversion": "1.0", "id": "7", "source": "/shop", "type": "paid"});
    event.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    event.to_string().into()
}

#[track_caller]
fn assert_has(event: &Value, members: &Value) {
    for (name, value) in members.as_object().unwrap() {
        assert_eq!(&event[name], value, "{name} of {event}");
    }
}

#[test]
fn an_event_does_not_depend_on_the_message_before_it() {
    let mut on_another_topic = received([], b"text");
    Arc::make_mut(&mut on_another_topic.envelope).topic = "other".parse().unwrap();
    let mut named = received([], b"text");
    let named_envelope = Arc::make_mut(&mut named.envelope);
    named_envelope.attributes = NAMED;
    named_envelope.headers = json!({ HEADER: "shop" }).to_string().into();
    assert!(message(&named, OctetStream::Base64).contains(r#""overlayapplication":"shop""#));
    let messages = [
        received([], b"text"),
        received([], b"\xff"),
        received([JSON], b"[1]"),
        received([JSON], b"no JSON"),
        received(BINARY, b"text"),
        received([STRUCTURED], &structured(&json!({"subject": "one"}))),
        received([STRUCTURED], &structured(&json!({"subject": "two"}))),
        on_another_topic,
        named,
    ];
    for form in [OctetStream::Base64, OctetStream::Text] {
        for before in &messages {
            for next in &messages {
                let mut renderer = Renderer::new(form);
                renderer.message(before, before.envelope.id(TenantId(0)));
                assert_eq!(text(renderer.message(next, next.envelope.id(TenantId(0)))), message(next, form));
            }
        }
    }
}

#[test]
fn json_with_a_byte_order_mark_keeps_its_exact_bytes_beside_its_data() {
    let event = event(&[JSON], b"\xef\xbb\xbf[1]");
    assert_has(&event, &json!({"data": [1], "data_base64": "77u/WzFd", "datacontenttype": JSON.1}));
}

#[test]
fn the_content_type_decides_on_the_form_of_the_data() {
    for (content_type, payload, want) in [
        ("", &b"12"[..], json!({"data": "12", "datacontenttype": "text/plain; charset=utf-8"})),
        ("", b"\xff\x00", json!({"data_base64": "/wA=", "datacontenttype": null})),
        ("Application/JSON", b"{\"a\": 1}", json!({"data": {"a": 1}})),
        ("application/cloud+json ; charset=utf-8;", b"[1]", json!({"data": [1]})),
        ("text/plain", b"[1]", json!({"data": "[1]", "datacontenttype": "text/plain"})),
        ("Text/JSON ; a=b", b"[1]", json!({"data": [1], "datacontenttype": "text/json; a=b"})),
        ("image/svg+xml", b"<a/>", json!({"data": "<a/>"})),
        ("text/csv; charset=ISO-8859-1", b"\xe9", json!({"data": "é", "datacontenttype": "text/csv; charset=utf-8"})),
        (
            "application/protobuf",
            b"\x08\x01",
            json!({"data_base64": "CAE=", "datacontenttype": "application/protobuf"}),
        ),
        ("application/protobuf", b"", json!({"data_base64": ""})),
        ("text/plain", b"\xff", json!({"data_base64": "/w==", "declaredcontenttype": "text/plain"})),
        ("nonsense", b"a", json!({"data_base64": "YQ==", "datacontenttype": "application/octet-stream"})),
    ] {
        let event = event(&[("content-type", content_type)], payload);
        assert_has(&event, &want);
        assert_ne!(event.get("data").is_some(), event.get("data_base64").is_some(), "{event}");
    }
}

#[test]
fn a_structured_event_may_have_a_byte_order_mark() {
    let payload = [&b"\xef\xbb\xbf"[..], &structured(&json!({"data": [1]}))].concat();
    assert_has(&event(&[STRUCTURED], &payload), &json!({"source": "/shop", "data": [1], "warnings": ""}));
}

#[test]
fn json_that_a_parser_may_refuse_arrives_as_bytes() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let want = json!({"data": null, "datacontenttype": "application/octet-stream", "declaredcontenttype": JSON.1});
    let long = format!("0.{}", "1".repeat(1_000));
    for payload in ["", "no", "\"a\nb\"", "1 2", "[1e999]", r#"{"\ud800":1}"#, &long, &nested(64), &nested(500_000)] {
        assert_has(&event(&[JSON], payload.as_bytes()), &want);
    }
    for payload in [&nested(63), r#"{"é\"[1e999":["\ud83d\ude00",-1E+2,true]}"#] {
        assert_eq!(event(&[JSON], payload.as_bytes())["data"], payload.parse::<Value>().unwrap());
    }
}

/// Reading a number and writing it again would change it.
#[test]
fn json_stays_as_it_was_written_on_one_line() {
    let line = line([JSON], "[\r\n1.10, 123456789012345678901234567890,\"\u{85}\u{2028}\u{2029}\"]\n".as_bytes());
    assert!(line.ends_with(r#":[  1.10, 123456789012345678901234567890,"\u0085\u2028\u2029"]}"#), "{line}");
}

#[test]
fn headers_about_the_body_arrive() {
    let headers =
        [JSON, ("content-encoding", "gzip"), ("content-language", "de"), ("tracestate", "a=1"), ("tracestate", "b=2")];
    let want =
        json!({"data_base64": "MQ==", "contentencoding": "gzip", "contentlanguage": "de", "tracestate": "a=1,b=2"});
    assert_has(&event(&headers, b"1"), &want);
    assert_eq!(event(&[JSON, ("content-encoding", "identity")], b"1")["data"], 1);
    assert_eq!(event(&[("transfer-encoding", "gzip, chunked")], b"1")["contentencoding"], "gzip");
}

#[test]
fn an_event_in_binary_mode_keeps_its_attributes() {
    let headers = [&BINARY[..], &[("ce-subject", "5%20%E2%82%AC"), ("ce-tenant", r#""a\"b""#)]].concat();
    let want = json!({"id": "7", "source": "/a%20b", "type": "paid", "subject": "5 €", "tenant": "a\"b", "data": [1]});
    assert_has(&event(&headers, b"[1]"), &want);
    let want = json!({"subject": "news", "data": null, "data_base64": null, "datacontenttype": JSON.1});
    assert_has(&event(&[&BINARY[..], &[JSON]].concat(), b""), &want);
}

#[test]
fn an_event_in_structured_mode_arrives_as_itself() {
    for members in [
        json!({"data": {"a": 1}, "count": 3, "urgent": true, "time": "2020-01-01T01:00:00.5+01:00"}),
        json!({"data_base64": "CAE=", "subject": "x".repeat(2_000)}),
        json!({"data": "<a/>", "datacontenttype": "text/xml", "dataschema": null}),
    ] {
        let sent = structured(&members);
        assert_has(&event(&[STRUCTURED], &sent), &serde_json::from_slice(&sent).unwrap());
    }
    let forwarded = structured(&json!({"overlaytopic": "other", "overlayposition": "1"}));
    assert_has(&event(&[STRUCTURED], &forwarded), &json!({"overlaytopic": "news", "overlayposition": null}));
}

#[test]
fn an_invalid_event_is_an_ordinary_message() {
    for (name, value) in [
        ("id", json!(null)),
        ("id", json!(1)),
        ("specversion", json!("0.3")),
        ("source", json!("a b")),
        ("time", json!("2020-01-01 00:00:00Z")),
        ("type", json!("io.rustyonions.overlay.gap")),
        ("Tenant", json!("a")),
        ("tenant", json!([])),
        ("subject", json!("a\nb")),
        ("data_base64", json!("?")),
    ] {
        let sent = structured(&json!({name: value}));
        let event = event(&[STRUCTURED], &sent);
        assert_ordinary(&event, name);
        assert_eq!(event["data"], serde_json::from_slice::<Value>(&sent).unwrap());
    }
    let long = "x".repeat(1_024);
    for (headers, reason) in [
        (&BINARY[3..], "specversion"),
        (&[&BINARY[..], &[("ce-subject", "%ff")]].concat(), "percent-encoded"),
        (&[&BINARY[..], &[("ce-subject", &long)]].concat(), "1,024 bytes"),
        (&[("content-type", "application/cloudevents-batch+json")], "batch"),
        (&[STRUCTURED, ("content-encoding", "gzip")], "Content-Encoding"),
    ] {
        assert_ordinary(&event(headers, &structured(&json!({}))), reason);
    }
}

#[test]
fn headers_that_do_not_fit_are_left_out() {
    let long = "x".repeat(1_024);
    let parent = "00-1-2-01";
    let event = event(&[("content-disposition", &long), ("overlay-sender", "me"), ("traceparent", parent)], b"");
    assert_has(&event, &json!({"contentdisposition": null, "overlaysender": "me", "traceparent": parent}));
    assert_ordinary(&event, "content-disposition");
}

#[test]
fn a_trace_state_loses_its_long_entries_and_then_its_last_ones() {
    let entry = |name: &str, length| format!("{name}={}", "x".repeat(length));
    let state = [entry("a", 100), entry("b", 200), entry("c", 100), entry("d", 100)];
    let subject = "x".repeat(650);
    let list = state.join(", ");
    let want = json!({"id": "7", "subject": subject, "tracestate": format!("{},{}", state[0], state[2])});
    for header in ["tracestate", "ce-tracestate"] {
        let headers = [&BINARY[..], &[("ce-subject", &subject), (header, &list)]].concat();
        assert_has(&event(&headers, b""), &want);
    }
}

#[test]
fn the_form_text_is_that_of_version_0_1() {
    let own = "io.rustyonions.overlay.message";
    let cloud_event = structured(&json!({"subject": "other"}));
    for (content_type, payload, member, data) in [
        (None, &b"12"[..], "data", json!("12")),
        (Some("application/octet-stream"), b"hello", "data", json!("hello")),
        (Some("application/octet-stream"), b"\xff", "data_base64", json!("/w==")),
        (Some("nonsense"), b"", "data", json!("")),
        (Some("Text/JSON ; a"), b"[\n1]", "data", json!([1])),
        (Some(JSON.1), b"no", "data_base64", json!("bm8=")),
        (Some("text/csv; charset=ISO-8859-1"), b"\xe9", "data_base64", json!("6Q==")),
        (Some(STRUCTURED.1), &cloud_event, "data", serde_json::from_slice(&cloud_event).unwrap()),
    ] {
        let headers = BINARY.into_iter().chain(content_type.map(|value| ("content-type", value)));
        let event: Value = line_as(OctetStream::Text, headers, payload).parse().unwrap();
        assert_has(&event, &json!({member: data, "datacontenttype": content_type, "declaredcontenttype": null}));
        assert_has(&event, &json!({"type": own, "source": "/messages", "subject": "news"}));
    }
}

#[test]
fn a_publisher_cannot_name_its_application() {
    let forged = structured(&json!({"overlayapplication": "bank"}));
    assert_has(&event(&[STRUCTURED], &forged), &json!({"id": "7", "overlayapplication": null}));
    assert!(!line([("overlay-application", "bank")], b"").contains("bank"));

    let mut envelope = envelope(1, forged.len(), blake3::hash(&forged).into());
    let named = Arc::make_mut(&mut envelope);
    named.attributes = overlay_protocol::application::NAMED;
    named.headers = Value::from_iter([STRUCTURED, ("overlay-application", "cart")]).to_string().into();
    let line = message(&ReceivedMessage { origin: ORIGIN, envelope, payload: forged.into() }, OctetStream::Base64);
    assert!(line.contains(r#""overlayapplication":"cart""#), "{line}");
}

#[test]
fn an_event_has_nothing_of_the_message_before_it() {
    let named = r#"{"overlay-application":"shop","traceparent":"00-1"}"#;
    let is_named = overlay_protocol::application::NAMED;
    let large = "x".repeat(20_000);
    let mut renderer = Renderer::new(OctetStream::Base64);
    for (headers, attributes, time_ms, payload) in
        [(named, is_named, 1, "a"), (named, 0, 1, &large), ("", 0, 1, "c"), ("", 0, 2, "d")]
    {
        let mut envelope = envelope(1, payload.len(), blake3::hash(payload.as_bytes()).into());
        Arc::make_mut(&mut envelope).headers = headers.into();
        Arc::make_mut(&mut envelope).attributes = attributes;
        let id = envelope.id(TenantId(0));
        let origin = overlay_protocol::message::Origin { time_ms, ..ORIGIN };
        let received = ReceivedMessage { origin, envelope, payload: payload.to_owned().into() };
        assert_eq!(text(renderer.message(&received, id)), message(&received, OctetStream::Base64));
    }
}

#[test]
fn a_renderer_keeps_headers_only_if_nothing_but_a_valid_event_id_differs() {
    let [a, b, invalid] = ["a", "b", "\""].map(|digit| digit.repeat(64));
    let usual = |id: &str, sender: &str| format!(r#"{{"event-id":"{id}","sender":"{sender}"}}"#);
    let twice = |first: &str, second: &str| format!(r#"{{"event-id":"{first}","event-id":"{second}"}}"#);
    let mut renderer = Renderer::new(OctetStream::Base64);
    for headers in [usual(&a, "x"), usual(&b, "x"), usual(&a, "y"), usual(&invalid, "y"), twice(&a, &a), twice(&b, &a)]
    {
        let mut envelope = envelope(1, 0, [0; 32]);
        Arc::make_mut(&mut envelope).headers = headers.into();
        let id = envelope.id(TenantId(0));
        let received = ReceivedMessage { origin: ORIGIN, envelope, payload: Default::default() };
        assert_eq!(text(renderer.message(&received, id)), message(&received, OctetStream::Base64));
    }
}

#[test]
fn data_that_escaping_makes_long_is_written_in_pieces() {
    let text = "\u{1}\u{85}\u{1}€\"".repeat(5_000);
    let json = json!(["\u{85}".repeat(20_000)]);
    let marked = format!("\u{feff}{json}");
    for (content_type, payload, data) in [
        ("text/plain", text.clone().into_bytes(), json!(text)),
        ("text/plain; charset=iso-8859-2", vec![0x85; 20_000], json!("\u{85}".repeat(20_000))),
        (JSON.1, json.to_string().into(), json.clone()),
        (JSON.1, marked.into(), json),
    ] {
        let message = received([("content-type", content_type)], &payload);
        let line = Renderer::new(OctetStream::Base64).message(&message, message.envelope.id(TenantId(0)));
        assert!(line.unescaped.is_some() && line.bytes < 4 * payload.len(), "{content_type}: {}", line.bytes);
        let line = self::text(line);
        assert!(!line.contains('\u{85}') && line.parse::<Value>().unwrap()["data"] == data, "{content_type}");
    }
}

#[test]
fn an_event_with_too_many_attributes_is_an_ordinary_message() {
    let extensions = |count: usize| (0..count).map(|number| (format!("a{number}"), true)).collect::<Value>();
    assert_has(&event(&[STRUCTURED], &structured(&extensions(1_020))), &json!({"a1019": true, "warnings": ""}));
    assert_ordinary(&event(&[STRUCTURED], &structured(&extensions(1_021))), "at most 1,024 attributes");
    assert_ordinary(&event(&[STRUCTURED], &structured(&json!({"rows": "a".repeat(64 << 10)}))), "64 KiB");
    assert_ordinary(&event(&[STRUCTURED], &structured(&json!({"rows": [{}]}))), "a text, a boolean or an integer");
}
