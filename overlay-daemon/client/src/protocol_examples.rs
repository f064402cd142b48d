//! Compares the example frames, limits, timers and status codes in the two protocol references with the code.

use bytes::Bytes;
use overlay_protocol::codec;
use overlay_protocol::config::{Overlay, Profile};
use overlay_protocol::control::{Hello, MAX_CONTROL_BYTES, MAX_TOPICS, Operation, json};
use overlay_protocol::counts::MAX_LISTED;
use overlay_protocol::frame::{
    AppProto, CHUNK_BYTES, Flags, Frame, MAX_FRAME_BYTES, MAX_MESSAGE_BYTES, MAX_TOKEN_BYTES,
};
use overlay_protocol::identity::{Incarnation, MAX_SPIFFE_ID_BYTES, MAX_TOPIC_BYTES, TenantId};
use overlay_protocol::limits::MAX_LANE_BYTES;
use overlay_protocol::message::{Envelope, MAX_HEADERS_BYTES, MessageId, Origin, PublisherId, PublisherNonce};
use overlay_protocol::record::{Publish, Record, VERSION};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::{MAX_PING_BYTES, MAX_STREAMS};
use overlay_protocol::status::Status;

const PROTOCOL: &str = include_str!("../../docs/client-protocol.md");

fn request(flags: Flags, app: AppProto, corr_id: u64, payload: Bytes) -> Frame {
    Frame::new(flags, app, TenantId(0), corr_id, payload)
}

fn examples() -> [(&'static str, Frame); 7] {
    let hello = json(&Hello { ua: Some("example/1.0".into()), daemon: None, records: Some(VERSION) });
    let open = Operation::subscribe(vec!["news".parse().unwrap()]);
    let start = request(Flags::REQ | Flags::START, AppProto::PUBSUB, 3, json(&open));
    let renewal = request(Flags::REQ | Flags::START, AppProto::PUBSUB, 7, json(&Operation::Renew { stream: 3 }));
    let payload = Bytes::from_static(b"hello");
    let publish = request(Flags::REQ, AppProto::PUBSUB, 5, Publish::message(payload.clone()).encode());
    let envelope = Envelope {
        attributes: 0,
        topic: "news".parse().unwrap(),
        publisher: PublisherId::new("spiffe://overlay.local/ns/default/client/app", PublisherNonce(1)),
        number: 1,
        previous: MessageId::NONE,
        headers: Bytes::new(),
        size: 5,
        hash: blake3::hash(&payload).into(),
    };
    let id = Bytes::copy_from_slice(&envelope.id(TenantId(0)).0);
    let origin = Origin { daemon: Incarnation(0x0123_4567_89ab_cdef), time_ms: 1_700_000_000_000 };
    let event = Record::Message { origin, envelope: envelope.into(), payload };
    let rejection = Rejection::new(Status::PayloadTooLarge, "a message has at most 1 MiB");
    [
        ("hello", request(Flags::REQ, AppProto::CONTROL, 1, hello)),
        ("subscribe", Frame { cap: Bytes::from_static(b"header.claims.signature"), ..start }),
        ("renew", Frame { cap: Bytes::from_static(b"header.claims.signature"), ..renewal }),
        ("accepted", Frame::response(&publish, 200, false, id)),
        ("rejected", Frame::response(&publish, 413, false, rejection.body(5))),
        ("event", request(Flags::EVENT, AppProto::PUBSUB, 3, event.encode())),
        ("publish", publish),
    ]
}

/// Formats bytes as the document does, 32 per line.
fn hex(bytes: &[u8]) -> String {
    let line = |chunk: &[u8]| chunk.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    bytes.chunks(32).map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_example_frames_are_exact() {
    let example = |(name, frame): (_, Frame)| {
        format!("<!-- example: {name} -->\n```text\n{}\n```\n", hex(&codec::encoded(&frame).unwrap()))
    };
    let missing: String = examples().map(example).into_iter().filter(|example| !PROTOCOL.contains(example)).collect();
    assert!(missing.is_empty(), "docs/client-protocol.md must contain:\n{missing}");
    assert_eq!(PROTOCOL.matches("<!-- example: ").count(), examples().len());
}

/// Formats a number with commas.
fn grouped(number: usize) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(|group| String::from_utf8_lossy(group));
    groups.collect::<Vec<_>>().join(",")
}

#[test]
fn limits_timers_and_codes_match_the_code() {
    let timers = Overlay::defaults(Profile::Micronode, "127.0.0.1:0".parse().unwrap());
    let ms = |ms: u64| usize::try_from(ms).unwrap();
    for (row, value) in [
        ("bytes of a frame", MAX_FRAME_BYTES),
        ("bytes of a token", MAX_TOKEN_BYTES),
        ("bytes of a JSON payload", MAX_CONTROL_BYTES),
        ("bytes of a chunk", CHUNK_BYTES),
        ("bytes of a message", MAX_MESSAGE_BYTES),
        ("bytes of a topic", MAX_TOPIC_BYTES),
        ("bytes of a message's headers", MAX_HEADERS_BYTES),
        ("bytes of a SPIFFE id", MAX_SPIFFE_ID_BYTES),
        ("bytes of a ping", MAX_PING_BYTES),
        ("topics of a subscription", MAX_TOPICS),
        ("open streams that one side of a session may have opened", MAX_STREAMS),
        ("origins in the counts of a subscription", MAX_LISTED),
        ("bytes in each send queue of a session", MAX_LANE_BYTES),
        (
            "from accepting a connection to the answer to HELLO, including TLS (`handshake_timeout_ms`)",
            ms(timers.handshake_timeout_ms),
        ),
        (
            "from the first byte of a frame to its last, and from a publisher's Begin or Chunk to the next Chunk (`read_timeout_ms`)",
            ms(timers.read_timeout_ms),
        ),
        (
            "for sending 65,536 bytes of what is queued, or all of it if it is less (`write_timeout_ms`)",
            ms(timers.write_timeout_ms),
        ),
        (
            "without a frame in either direction, until the session is closed (`idle_timeout_ms`)",
            ms(timers.idle_timeout_ms),
        ),
    ] {
        let expected = format!("| {row} | {} |", grouped(value));
        assert!(PROTOCOL.contains(&expected), "a protocol reference must contain: {expected}");
    }
    for status in Status::ALL {
        let expected = format!("| {} | `{}` |", status.code(), status.name());
        assert!(PROTOCOL.contains(&expected), "a protocol reference must contain: {expected}");
    }
}
