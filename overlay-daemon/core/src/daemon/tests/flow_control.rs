//! Compression, ACK_REQ, backoff and the frame budget, in whole daemons.

use overlay_protocol::backoff::{GIVE_UP_MS, MAX_DELAY_MS};
use overlay_protocol::flood::{FRAMES_AT_ONCE, FRAMES_PER_SECOND, FRAMES_PER_START, MAX_PAUSES_MS};
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::record::Chunk;

use super::sim::identity;
use super::*;

fn compressed(payload: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(zstd_safe::compress_bound(payload.len()));
    zstd_safe::compress(&mut out, payload, 3).unwrap();
    out.into()
}

fn request(flags: Flags, payload: Bytes) -> Frame {
    Frame::new(Flags::REQ | flags, AppProto::PUBSUB, TenantId(0), 3, payload)
}

/// Status, length and END flag of a client's responses, without the first `skip`.
fn answers(sim: &Sim, client: SessionId, skip: usize) -> Vec<(u16, usize, bool)> {
    let frames = sim.client_frames(0, client);
    frames.iter().skip(skip).map(|f| (f.code, f.payload.len(), f.flags.has(Flags::END))).collect()
}

/// COMP is the outermost layer: the daemon stores, hashes and forwards the decompressed payload, and
/// does not touch what the application encrypted in it.
#[test]
fn a_compressed_message_is_delivered_uncompressed() {
    let mut sim = Sim::new(1);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(0);
    let text = "text ".repeat(9);
    let record = message(text.clone()).encode();
    sim.client_sends(0, publisher, request(Flags::COMP | Flags::APP_E2E, compressed(&record)));
    sim.run(20);
    assert_eq!(texts(&sim.client_frames(0, subscriber)), [text.as_str()]);
    let event = sim.client_frames(0, subscriber).pop().unwrap();
    assert!(event.flags.has(Flags::APP_E2E) && !event.flags.has(Flags::COMP));
    let [Record::Message { envelope, .. }] = &delivered(&[event])[..] else { panic!("no message") };
    assert_eq!((envelope.attributes, envelope.hash), (1, overlay_protocol::message::digest(text.as_bytes())));
}

/// Z3, Z1: a payload that cannot be decompressed is rejected on its stream, together with the upload it
/// belongs to. Each gets one response, and the stream and session continue.
#[test]
fn z1_z3_a_corrupt_payload_is_rejected_once() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    let payload: Bytes = vec![9; CHUNK_BYTES + 1].into();
    let hash = overlay_protocol::message::digest(&payload);
    publish(&mut sim, 0, publisher, 1, &Publish::begin(65_537, hash));
    sim.client_sends(0, publisher, request(Flags::COMP, Bytes::from_static(b"broken")));
    for chunk in split_chunks(&payload, hash) {
        publish(&mut sim, 0, publisher, 1, &Publish::Chunk(chunk));
    }
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 0, "the upload ended");
    let bomb = compressed(&message(vec![0; CHUNK_BYTES]).encode());
    sim.client_sends(0, publisher, request(Flags::COMP, bomb));
    publish(&mut sim, 0, publisher, 1, &message("after"));
    sim.run(20);
    let codes: Vec<u16> = answers(&sim, publisher, 1).iter().map(|(code, ..)| *code).collect();
    assert_eq!(codes, [400, 413, 200]);
}

/// Z4: COMP before HELLO is answered is rejected, and ends the session.
#[test]
fn z4_compression_before_hello_closes_the_session() {
    let mut sim = Sim::new(1);
    let hello = Hello::default();
    let early = sim.client_as(0, Principal::Local, &hello);
    let late = SessionId(77);
    let now = sim.clock().now;
    assert!(sim.daemons[0].handle_open(late, NewSession::local(START.after(3_000)), now));
    let hello_frame =
        Frame::new(Flags::REQ | Flags::COMP, AppProto::CONTROL, TenantId(0), 1, compressed(&json(&hello)));
    assert!(sim.daemons[0].is_established(early) && !sim.daemons[0].is_established(late));
    sim.client_sends_frame(0, late, hello_frame, None);
    assert!(!sim.daemons[0].is_established(late));
    sim.run(5);
    assert!(sim.daemons[0].cx.sessions.get(late).is_none(), "closed");
}

/// A START may be compressed, within the size limit of a START.
#[test]
fn a_start_may_be_compressed() {
    let mut sim = Sim::new(1);
    let client = sim.client(0);
    let start = |corr_id, payload: &[u8]| {
        let flags = Flags::REQ | Flags::START | Flags::COMP;
        Frame::new(flags, AppProto::PUBSUB, TenantId(0), corr_id, compressed(payload))
    };
    let open = json(&Operation::publish(TOPIC.parse().unwrap()));
    let grant = Some(sim.grant());
    sim.client_sends_frame(0, client, start(3, &open), grant.clone());
    sim.client_sends_frame(0, client, start(5, &[b'x'; 16_385]), grant);
    sim.run(5);
    assert_eq!(
        answers(&sim, client, 1).iter().map(|(code, _, end)| (*code, *end)).collect::<Vec<_>>(),
        [(200, false), (413, true)]
    );
}

/// ACK_REQ is answered with the stream's window, after the frame's own response. It does not count as a
/// request in flight.
#[test]
fn ack_req_is_answered_with_the_window() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    let payload: Bytes = vec![9; CHUNK_BYTES + 1].into();
    let hash = overlay_protocol::message::digest(&payload);
    let mut records = split_chunks(&payload, hash).map(Publish::Chunk).collect::<Vec<_>>();
    records.insert(0, Publish::begin(65_537, hash));
    records.insert(0, message("small"));
    records.push(Publish::Chunk(Chunk { hash, index: 0, bytes: "x".into() }));
    for record in &records {
        sim.client_sends(0, publisher, request(Flags::ACK_REQ, record.encode()));
    }
    sim.run(20);
    let windows: Vec<(u16, u32)> = sim.client_frames(0, publisher)[1..]
        .iter()
        .map(|f| (f.code, f.payload[..].try_into().map_or(0, u32::from_be_bytes)))
        .collect();
    let all = 1_048_576;
    let want = [(200, 0), (206, all), (206, all), (206, all - 65_536), (200, 0), (206, all), (400, 0), (206, all)];
    assert_eq!(windows, want);
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 0);
    sim.client_sends(0, publisher, request(Flags::ACK_REQ | Flags::END, Bytes::new()));
    sim.client_sends(0, publisher, request(Flags::ACK_REQ, Bytes::new()));
    sim.run(5);
    assert_eq!(answers(&sim, publisher, 1 + want.len()), [(200, 0, true)], "there is no window after END");

    let subscriber = sim.subscriber(0);
    sim.client_sends(0, subscriber, request(Flags::ACK_REQ, Bytes::new()));
    sim.run(5);
    let codes: Vec<u16> = answers(&sim, subscriber, 1).iter().map(|(code, ..)| *code).collect();
    assert_eq!(codes, [400], "a subscription takes no requests, so it has no window");
}

/// A session that looks to daemon 0 like its peer mesh-1. It sends nothing by itself.
struct FakePeer(SessionId);

impl FakePeer {
    fn new(sim: &mut Sim) -> Self {
        let daemon = DaemonHello::new("mesh-1", Incarnation(99), overlay_protocol::record::VERSION);
        let hello = Hello { daemon: Some(daemon), ..Hello::default() };
        Self(sim.client_as(0, Principal::Certificate(identity(1)), &hello))
    }

    fn starts(&self, sim: &Sim) -> Vec<Frame> {
        sim.client_frames(0, self.0).into_iter().filter(|frame| frame.flags.has(Flags::START)).collect()
    }

    /// Answers its latest START.
    fn answers(&self, sim: &mut Sim, code: u16, retry_after_ms: Option<u64>) {
        let start = self.starts(sim).pop().unwrap();
        let wait = retry_after_ms.map_or(String::new(), |ms| format!(",\"retry_after_ms\":{ms}"));
        let body = format!("{{\"code\":\"x\",\"message\":\"x\",\"retryable\":true,\"corr_id\":\"2\"{wait}}}");
        let flags = if code < 400 { Flags::RESP } else { Flags::RESP | Flags::END };
        let answer = Frame { code, ..Frame::new(flags, AppProto::GOSSIP, TenantId(0), start.corr_id, body.into()) };
        sim.client_sends_frame(0, self.0, answer, None);
    }

    fn state(&self, sim: &Sim) -> Option<State> {
        sim.daemons[0].cx.sessions.get(self.0).map(|state| state.protocol.state())
    }
}

/// C-3: 429 and 503 put the session into Backoff. It opens no stream but continues to read.
/// It retries after the delay, which grows, and is Active again once accepted.
#[test]
fn a_temporary_rejection_leads_to_backoff() {
    let mut sim = Sim::new(2);
    let peer = FakePeer::new(&mut sim);
    sim.run(5);
    for (code, asked, least) in [(503, Some(2_000), 2_000), (429, None, 500), (429, Some(1), 1_000), (503, None, 2_000)]
    {
        let before = peer.starts(&sim).len();
        peer.answers(&mut sim, code, asked);
        assert_eq!(peer.state(&sim), Some(State::Backoff));
        sim.client_sends_frame(0, peer.0, Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 9, "hi".into()), None);
        sim.run(least - 11);
        assert_eq!((peer.starts(&sim).len(), peer.state(&sim)), (before, Some(State::Backoff)), "at least {least} ms");
        assert_eq!(sim.client_frames(0, peer.0).pop().map(|f| (f.code, f.payload)), Some((200, "hi".into())));
        sim.run(least / 4 + 12);
        assert_eq!((peer.starts(&sim).len(), peer.state(&sim)), (before + 1, Some(State::Active)));
    }
    peer.answers(&mut sim, 200, None);
    sim.run(100);
    assert_eq!(peer.state(&sim), Some(State::Active));
    assert!(sim.client_frames(0, peer.0).iter().any(|f| f.app == AppProto::GOSSIP && !f.flags.has(Flags::START)));
}

/// C-3: a session whose gossip stream is rejected for too long is closed, so that a new one can be
/// tried.
#[test]
fn a_session_rejected_for_too_long_closes() {
    let mut sim = Sim::with(2, |config| config.overlay.idle_timeout_ms = 3_600_000);
    let peer = FakePeer::new(&mut sim);
    sim.run(5);
    let mut rejected = 0;
    let mut waited = 0;
    while peer.state(&sim).is_some() {
        if peer.starts(&sim).len() > rejected {
            rejected += 1;
            peer.answers(&mut sim, 429, None);
        }
        sim.run(100);
        waited += 100;
        assert!(waited < 2 * GIVE_UP_MS);
    }
    assert!(waited >= GIVE_UP_MS && (9..20).contains(&rejected), "{rejected} in {waited} ms");
    assert_eq!(
        (sim.daemons[0].cx.sessions.len(), sim.daemons[0].cx.sessions.link_count(), sim.rejected(0, Reason::Timeout)),
        (0, 0, 1)
    );
}

/// F4: a retry-after that means "never" is clamped, and every timer of the next hour fires.
#[test]
#[ignore = "takes long: tests/run cores"]
fn f4_retry_after_at_its_maximum_is_clamped() {
    for asked in [u64::MAX, u64::MAX - 1, 1 << 53, i64::MAX as u64] {
        let mut sim = Sim::with(2, |config| config.overlay.idle_timeout_ms = 3_600_000);
        let peer = FakePeer::new(&mut sim);
        sim.run(5);
        peer.answers(&mut sim, 503, Some(asked));
        sim.run(MAX_DELAY_MS - 1);
        assert_eq!((peer.starts(&sim).len(), peer.state(&sim)), (1, Some(State::Backoff)));
        sim.run(MAX_DELAY_MS / 4 + 2);
        assert_eq!((peer.starts(&sim).len(), peer.state(&sim)), (2, Some(State::Active)));
        let mut clock = sim.clock();
        for _ in 0..36_000 {
            clock.now = clock.now.after(100);
            sim.daemons[0].handle_timeout(clock);
            while sim.daemons[0].poll_transmit(clock.now).is_some() {}
        }
        clock.now = Millis(u64::MAX);
        sim.daemons[0].handle_timeout(clock);
    }
}

/// I-6, C-3: a daemon under pressure opens no streams at its peers. Open ones continue.
#[test]
fn a_daemon_under_pressure_backs_off() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let states = |sim: &Sim| {
        sim.daemons[0]
            .cx
            .sessions
            .linked()
            .iter()
            .map(|id| sim.daemons[0].cx.sessions.get(*id).unwrap().protocol.state())
            .collect::<Vec<_>>()
    };
    assert_eq!(states(&sim), [State::Active]);
    sim.daemons[0].handle_readiness(ReadinessReport::default(), Shedding::ForLoad);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(1);
    for n in 0..6 {
        sim.run(1_001);
        assert_eq!(states(&sim), [State::Backoff]);
        publish(&mut sim, 1, publisher, 1, &message(format!("m{n}")));
    }
    sim.daemons[0].handle_readiness(ReadinessReport::default(), Shedding::Off);
    sim.run(2_500);
    assert_eq!(states(&sim), [State::Active]);
    assert_eq!(texts(&sim.client_frames(0, subscriber)).len(), 6);
}

/// Sends frames as fast as the reader takes them, until the session is closed or `most` are sent.
/// Returns how many were read, and in how many milliseconds. An honest client publishes once a second
/// meanwhile.
fn flood(sim: &mut Sim, attacker: SessionId, most: u64, mut next: impl FnMut(u64) -> Frame) -> (u64, u64) {
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(0);
    let began = sim.clock().now;
    let mut sent = 0;
    let mut read = 0;
    while read < most && sim.daemons[0].cx.sessions.get(attacker).is_some() {
        match sim.paused(0, attacker) {
            Some(until) if until > sim.clock().now => sim.run(1),
            _ => {
                let grant = Some(sim.grant());
                sim.client_sends_frame(0, attacker, next(read), grant);
                let _ = sim.rejected_after(0, Reason::Quota); // sends what there is to send
                read += 1;
            }
        }
        while sim.clock().now.since(began) / 1_000 > sent {
            publish(sim, 0, publisher, 1, &message(format!("m{sent}")));
            sent += 1;
        }
    }
    sim.run(10);
    assert_eq!(texts(&sim.client_frames(0, subscriber)).len() as u64, sent, "the honest subscriber gets every message");
    (read, sim.clock().now.since(began))
}

/// Frames that may be read of a flood: the budget, until the session has been paused for too long.
const MOST_READ: u64 = FRAMES_AT_ONCE as u64 + FRAMES_PER_SECOND as u64 * (MAX_PAUSES_MS + 1_000) / 1_000;

/// F6: ten million empty frames.
#[test]
fn f6_a_flood_of_empty_frames_is_throttled_then_closed() {
    for (flags, app) in
        [(Flags::REQ, AppProto::PUBSUB), (Flags::REQ, AppProto::CONTROL), (Flags::default(), AppProto::CONTROL)]
    {
        let mut sim = Sim::new(1);
        let attacker = sim.client(0);
        let (read, ms) =
            flood(&mut sim, attacker, 10_000_000, |n| Frame::new(flags, app, TenantId(0), 2 * n + 1, Bytes::new()));
        assert!(read <= MOST_READ && (MAX_PAUSES_MS..MAX_PAUSES_MS + 1_000).contains(&ms), "{read} frames in {ms} ms");
        let last = sim.client_frames(0, attacker).pop().unwrap();
        assert_eq!((last.code, last.corr_id, last.flags.has(Flags::END)), (429, 0, true));
    }
}

/// K6, P-2: the daemon verifies a signature before it rejects a START. So rejected STARTs are throttled
/// sooner than cheaper frames, and few are verified for one session.
#[test]
fn k6_rejected_starts_are_throttled_sooner() {
    let mut sim = Sim::new(1);
    let attacker = sim.client(0);
    let (read, _) = flood(&mut sim, attacker, 1_000_000, |n| {
        Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), 3 + 2 * n, Bytes::new())
    });
    assert!(read <= MOST_READ / u64::from(FRAMES_PER_START) + MAX_PAUSES_MS / 100, "{read} STARTs");
}

/// F7: a million streams, each ended as soon as it is opened.
#[test]
fn f7_rapid_resets_are_throttled_then_closed() {
    let mut sim = Sim::new(1);
    let attacker = sim.client(0);
    let open = json(&Operation::subscribe(vec![TOPIC.parse().unwrap()]));
    let (read, _) = flood(&mut sim, attacker, 2_000_000, |n| {
        let corr_id = 3 + n / 2 * 2;
        let flags = if n % 2 == 0 { Flags::START } else { Flags::END };
        let payload = if n % 2 == 0 { open.clone() } else { Bytes::new() };
        Frame::new(Flags::REQ | flags, AppProto::PUBSUB, TenantId(0), corr_id, payload)
    });
    // Accepted STARTs do not count against the budget; the rate limit allows 200 a second.
    assert!(read <= MOST_READ + 200 * 13, "{read} frames");
    assert!(
        sim.daemons[0].streams.subscriptions.topics.is_empty() || sim.daemons[0].cx.sessions.len() == 2,
        "only the honest clients are left"
    );
    let accepted = sim.client_frames(0, attacker).iter().filter(|f| f.code == 200 && !f.flags.has(Flags::END)).count();
    assert!(accepted <= 200 * 13, "{accepted} were opened");
}

/// F7: an upload that never ends takes as much as one message may, and each chunk has a deadline.
#[test]
fn f7_an_upload_that_never_ends_is_bounded() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &Publish::begin(1_048_576, [1; 32]));
    for index in 0..17 {
        let chunk = Chunk { hash: [1; 32], index, bytes: vec![0; CHUNK_BYTES].into() };
        publish(&mut sim, 0, publisher, 1, &Publish::Chunk(chunk));
        sim.run(1_000);
    }
    let codes: Vec<u16> = answers(&sim, publisher, 1).iter().map(|(code, ..)| *code).collect();
    assert_eq!(codes, [400, 400], "the payload does not match its hash; then a chunk without a message");
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 0);
}

/// Accepted frames do not count against the budget: a client that only publishes is never paused.
#[test]
#[ignore = "takes long: tests/run cores"]
fn accepted_frames_are_not_throttled() {
    let mut sim = Sim::with(1, |config| {
        config.overlay.rps = 1_000_000;
        config.overlay.per_peer_rps = 1_000_000;
    });
    let publisher = sim.publisher(0);
    for _ in 0..4 * FRAMES_AT_ONCE {
        publish(&mut sim, 0, publisher, 1, &message("x"));
        let _ = sim.rejected_after(0, Reason::Quota);
    }
    assert_eq!((sim.paused(0, publisher), sim.rejected(0, Reason::Quota)), (None, 0));
}

/// F3: a START that is rejected for any reason leaves no stream.
#[test]
fn f3_a_rejected_start_leaves_no_stream() {
    let mut sim = Sim::new(1);
    let client = sim.client(0);
    let topics = vec!["news".parse().unwrap(); 65];
    for (n, payload) in [
        json(&Operation::subscribe(topics)),
        json(&Operation::subscribe(vec![])),
        Bytes::from(vec![b' '; 16_385]),
        Bytes::from_static(b"{\"op\":\"publish\",\"topic\":\"news\",\"more\":1}"),
        Bytes::from_static(b"{\"op\":\"nothing\"}"),
        Bytes::new(),
    ]
    .into_iter()
    .enumerate()
    {
        let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), 3 + 2 * n as u64, payload);
        let grant = Some(sim.grant());
        sim.client_sends_frame(0, client, start, grant);
        assert_eq!(sim.daemons[0].cx.sessions.get(client).unwrap().protocol.streams().count(), 0);
    }
    sim.run(5);
    assert!(answers(&sim, client, 1).iter().all(|(code, _, end)| (*code, *end) == (400, true)));
    assert!(sim.daemons[0].streams.subscriptions.topics.is_empty());
}

/// F3, F7: a START that is rejected for its header or for the number of streams is answered with END,
/// like any other. One that reuses the id of an open stream does not end that stream.
#[test]
fn f3_a_rejected_start_is_answered_with_end() {
    let mut sim = Sim::new(1);
    let client = sim.client(0);
    let open = json(&Operation::publish(TOPIC.parse().unwrap()));
    let start = |corr_id, app| Frame::new(Flags::REQ | Flags::START, app, TenantId(0), corr_id, open.clone());
    let mut starts: Vec<Frame> = (0..257).map(|n| start(3 + 2 * n, AppProto::PUBSUB)).collect();
    starts.extend([start(3, AppProto::PUBSUB), start(4, AppProto::PUBSUB), start(1_001, AppProto(77))]);
    for (n, frame) in starts.into_iter().enumerate() {
        sim.run(if n % 30 == 0 { 1_000 } else { 0 }); // within the rate
        let grant = Some(sim.grant());
        sim.client_sends_frame(0, client, frame, grant);
    }
    sim.run(5);
    let answers: Vec<_> = answers(&sim, client, 1).iter().map(|(code, _, end)| (*code, *end)).collect();
    assert!(answers[..256].iter().all(|answer| *answer == (200, false)));
    assert_eq!(answers[256..], [(429, true), (400, false), (400, true), (400, true)]);
    assert_eq!(sim.daemons[0].cx.sessions.get(client).unwrap().protocol.streams().count(), 256);
}

/// S6: a session that has used all stream ids closes in order, and no message is lost.
#[test]
fn s6_a_session_without_free_stream_ids_is_replaced() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let subscriber = sim.subscriber(1);
    let publisher = sim.publisher(0);
    for daemon in &mut sim.daemons {
        for (_, state) in daemon.cx.sessions.iter_mut() {
            let last = if state.protocol.role() == Role::Dialer { u64::MAX } else { u64::MAX - 1 };
            state.protocol.skip_to(last);
        }
    }
    for n in 0..2 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(5_100); // a ping each
    }
    assert_eq!((sim.daemons[0].connected_peers(), sim.daemons[1].connected_peers()), (0, 0), "closed, on both sides");
    sim.dial(0, 1);
    sim.run(100);
    publish(&mut sim, 0, publisher, 1, &message("m2"));
    sim.run(100);
    assert_eq!(texts(&sim.client_frames(1, subscriber)), ["m0", "m1", "m2"]);
}
