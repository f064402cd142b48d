//! Checks that no step takes more memory than is reserved for it, whatever a client sends.
//!
//! A *step* parses or renders a client's bytes. A function that does so belongs into this file. The allocator of these
//! tests counts what each thread asks for, and takes a block that grows for two blocks. `OVERLAY_SEED` draws other inputs.

mod shapes;

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use fastrand::Rng;
use overlay_client::testing::{ORIGIN, envelope};
use overlay_client::{Client, ReceivedMessage, TenantId};
use overlay_formats::value_input::{Input, Layout};
use overlay_formats::value_json::Encoder;
use overlay_protocol::client::subscriber::Position;
use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_protocol::values::{Entry, Kind, MAX_CONTENT_BYTES};

use crate::authorization::{BearerToken, bearer};
use crate::chunks::Chunks;
use crate::event::{MAX_HEADERS_BYTES, OctetStream, Publication, Renderer, Unpacked};
use crate::framing::Framing;
use crate::idempotency::KeyedRequest;
use crate::memory::STEP_BYTES;
use crate::parameters::Parameters;
use crate::{calls, digest, objects, values};
use shapes::Shape;

const MEDIA_TYPES: [&str; 7] = [
    "application/cloudevents+json",
    "application/json",
    "text/plain",
    "text/plain; charset=iso-8859-2",
    "text/plain; charset=windows-1252",
    "application/octet-stream",
    "",
];
/// The headers that the sidecar reads, besides those that a message carries without a look at them.
const HEADERS: [&str; 20] = [
    "accept",
    "authorization",
    "ce-id",
    "ce-tracestate",
    "content-digest",
    "content-encoding",
    "content-type",
    "idempotency-key",
    "if-match",
    "if-none-match",
    "if-range",
    "last-event-id",
    "overlay-packs",
    "overlay-sender",
    "prefer",
    "range",
    "repr-digest",
    "tracestate",
    "trailer",
    "transfer-encoding",
];
const PARAMETERS: [&str; 10] =
    ["topic", "since", "after", "heartbeat", "key", "ttl", "prefix", "version", "object", "unknown"];
/// What a step may take beyond a multiple of its input.
const FIXED_BYTES: usize = 64 << 10;
/// An error is short, however long the input is.
const MAX_ERROR_BYTES: usize = 1_000;

fn rng() -> Rng {
    Rng::with_seed(std::env::var("OVERLAY_SEED").map_or(1, |seed| seed.parse().unwrap()))
}

/// A size of up to `max_bytes`, which leaves room for what stands around a shape.
fn size(max_bytes: usize, rng: &mut Rng) -> usize {
    rng.usize(max_bytes / 8 * 7..max_bytes - 256)
}

/// Each shape in each place of a body.
fn bodies(media_type: &str, max_bytes: usize, rng: &mut Rng) -> impl Iterator<Item = Vec<u8>> {
    Shape::ALL.into_iter().flat_map(move |shape| shape.bodies(media_type, size(max_bytes, rng), rng))
}

/// Runs a step. What it returns counts too.
#[track_caller]
fn assert_within<T>(reserved: usize, input: &[u8], step: impl FnOnce() -> T) -> T {
    let mut output = None;
    let taken = allocation_counter::measure(|| output = Some(black_box(step()))).bytes_max;
    let start = String::from_utf8_lossy(&input[..input.len().min(160)]);
    assert!(taken <= reserved as u64, "{taken} bytes for {}, and {reserved} are reserved: {start:?}", input.len());
    output.unwrap()
}

#[track_caller]
fn assert_short(error: &impl std::fmt::Debug) {
    let error = format!("{error:?}");
    assert!(error.len() < MAX_ERROR_BYTES, "{error:.300}");
}

fn header(name: &'static str, value: &str) -> HeaderMap {
    HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())])
}

fn publish(headers: &HeaderMap, payload: &Bytes) -> Publication {
    let topic = "news".parse().unwrap();
    black_box(KeyedRequest::new("key", &topic, headers, payload));
    black_box(digest::check(headers, payload).is_ok());
    Publication::of(topic, headers, payload.clone(), None, MAX_HEADERS_BYTES)
}

fn received(media_type: &str, payload: Bytes) -> ReceivedMessage {
    let mut envelope = envelope(1, payload.len(), [0; 32]);
    Arc::make_mut(&mut envelope).headers = format!(r#"{{"content-type":"{media_type}"}}"#).into();
    ReceivedMessage { origin: ORIGIN, envelope, payload }
}

#[test]
fn a_message_is_published_and_rendered_within_one_step() {
    let mut rng = rng();
    for media_type in MEDIA_TYPES {
        let headers = header("content-type", media_type);
        for payload in bodies(media_type, MAX_MESSAGE_BYTES, &mut rng).map(Bytes::from) {
            let publication = assert_within(STEP_BYTES, &payload, || publish(&headers, &payload));
            assert_short(&publication.warnings);

            let message = received(media_type, payload);
            let id = message.envelope.id(TenantId(0));
            for form in [OctetStream::Base64, OctetStream::Text] {
                assert_within(STEP_BYTES, &message.payload, || Renderer::new(form).message(&message, id));
            }
        }
    }
}

#[test]
fn each_part_of_an_unpacked_pack_is_a_small_step() {
    const PART_BYTES: usize = 64 << 10;
    /// The parts of a pack are alike, and one of tiny events has thousands.
    const CHECKED_PARTS: usize = 20;
    let mut rng = rng();
    let position = Position::uncounted(5, None);
    let mut parts = 0;
    for payload in bodies(shapes::PACK, MAX_MESSAGE_BYTES, &mut rng) {
        let message = received(shapes::PACK, payload.into());
        let id = message.envelope.id(TenantId(0));
        let line =
            assert_within(STEP_BYTES, &message.payload, || Renderer::new(OctetStream::Base64).message(&message, id));
        let Some(events) = assert_within(FIXED_BYTES, &message.payload, || Unpacked::of(&line)) else { continue };
        let mut framing = Framing::new("", None);
        let mut events = Some(events);
        for _ in 0..CHECKED_PARTS {
            assert_within(PART_BYTES + 2 * FIXED_BYTES, &message.payload, || {
                let mut chunks = Chunks::within(PART_BYTES);
                match events.take() {
                    Some(events) => framing.pack(events, &position, &position, &mut chunks),
                    None => framing.resume(&position, &mut chunks),
                }
                chunks
            });
            parts += usize::from(framing.is_within_message());
        }
    }
    // The pack of tiny events has many parts, and so has the one that escaping makes long.
    assert!(parts >= 2 * CHECKED_PARTS, "only {parts} parts were within a pack");
}

#[test]
fn shared_calls_are_read_within_one_step() {
    let mut rng = rng();
    let mut parsed_calls = 0;
    for body in bodies(shapes::CALLS, calls::MAX_REQUEST_BYTES, &mut rng) {
        match assert_within(STEP_BYTES, &body, || calls::parse_calls(&body)) {
            Ok(calls) => parsed_calls += calls.len(),
            Err(error) => assert_short(&error),
        }
    }
    assert!(parsed_calls > 1_024, "only {parsed_calls} calls were valid");
}

#[test]
fn a_value_is_rendered_within_one_step() {
    let mut rng = rng();
    for media_type in MEDIA_TYPES {
        for content in bodies(media_type, MAX_CONTENT_BYTES, &mut rng) {
            let entry = Entry::new(Kind::Bytes, "k", media_type, &content, None).unwrap();
            assert_within(STEP_BYTES, &content, || Encoder::default().value(&entry, true, &mut Vec::new()));
        }
    }
}

#[test]
fn headers_are_read_within_one_step() {
    let mut rng = rng();
    for name in HEADERS {
        for value in Shape::ALL.map(|shape| shape.header_values(size(crate::LIMITS.max_head_bytes, &mut rng))).concat()
        {
            let headers = header(name, &value);
            let mut request = Request::new(().into());
            request.headers_mut().clone_from(&headers);
            let errors = assert_within(STEP_BYTES, value.as_bytes(), || {
                black_box(Framing::new(&value, None));
                black_box(objects::respond_with_range(1, Some(&value), |_| ()));
                let errors = [
                    bearer(&headers).and_then(BearerToken::parse).map(|token| token.claims()).err(),
                    Parameters::parse(b"topic=a", &headers).err(),
                    objects::content_type(&headers).err(),
                    objects::Conditions::of(&headers, r#""tag""#).err(),
                    values::parse_head(&request).into_iter().next(),
                ];
                (errors, publish(&headers, &Bytes::new()).warnings)
            });
            errors.0.iter().for_each(assert_short);
            assert_short(&errors.1);
        }
    }
}

#[test]
fn a_query_is_read_within_one_step() {
    let mut rng = rng();
    for name in PARAMETERS {
        for query in Shape::ALL.map(|shape| shape.query(name, size(crate::LIMITS.max_head_bytes, &mut rng), &mut rng)) {
            let request = Request::builder().uri(format!("/?{query}")).body(().into()).unwrap();
            let errors = assert_within(STEP_BYTES, query.as_bytes(), || {
                let mut errors = values::parse_head(&request);
                errors.extend(objects::put_options(&query, &HeaderMap::new()).err());
                errors.extend(Parameters::parse(query.as_bytes(), &HeaderMap::new()).err());
                errors
            });
            errors.iter().for_each(assert_short);
        }
    }
}

#[test]
fn the_form_of_a_subscription_is_read_within_its_reservation() {
    let mut rng = rng();
    for name in PARAMETERS {
        // The largest form has too many topics.
        for max_bytes in [MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES / 2] {
            for form in Shape::ALL.map(|shape| shape.query(name, size(max_bytes, &mut rng), &mut rng).into_bytes()) {
                let reserved = Parameters::bytes_to_parse(&form) + FIXED_BYTES;
                assert_short(&assert_within(reserved, &form, || Parameters::parse(&form, &HeaderMap::new())).err());
            }
        }
    }
}

#[test]
fn many_values_are_read_within_their_reservation() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let _context = runtime.enter();
    // A value that needs an upload fails, since no daemon listens there.
    let folder = tempfile::tempdir().unwrap();
    let values = Client::local(folder.path().join("socket")).values().with_timeout(Duration::ZERO);
    let mut rng = rng();
    for (media_type, layout) in [("application/json", Layout::Object), ("application/x-ndjson", Layout::Lines)] {
        // The reservation grows with the body, so a small one shows as much.
        for body in bodies(media_type, 4 * FIXED_BYTES, &mut rng) {
            let owned = body.clone();
            let reserved = Input::bytes_to_decode(&body) + FIXED_BYTES;
            let input = assert_within(reserved, &body, || Input::decode(owned, layout)).unwrap();
            let reserved = input.bytes_to_load() + FIXED_BYTES;
            let loaded = assert_within(reserved, &body, || runtime.block_on(input.or_object().load(&values, None)));
            assert_short(&loaded.map(|loaded| loaded.warning));
        }
    }
}
