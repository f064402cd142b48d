//! Sessions over in-memory pipes, with a real hub.

mod single_writer;
mod slow;
mod turns;

use bytes::{Bytes, BytesMut};
use overlay_core::daemon::Daemon;
use overlay_core::readiness::Shedding;
use overlay_protocol::codec;
use overlay_protocol::config::{DaemonConfig, KeyExchange, PeersConfig, Profile};
use overlay_protocol::control::{Hello, Operation, json};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{Chunk, Publish, Record};
use overlay_transport::credentials::Keys;
use overlay_transport::system::clock::Clock;
use overlay_transport::testing::{KeyVolume, LeafOptions, TestCa, TokenIssuer, local_claims};
use overlay_transport::{LiveConfig, TransportConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::reader::{LARGE_READ_BYTES, MAX_DISCARDED_BYTES};
use super::*;
use crate::hub::{Heartbeat, Hub, Peers, QUEUE_CAPACITY, ReadinessState};
use crate::metrics::Metrics;

/// A hub for sessions, and a valid token.
struct TestDaemon {
    context: SessionContext,
    token: Bytes,
    readiness: watch::Sender<ReadinessState>,
    heartbeat: watch::Receiver<Heartbeat>,
    keys: Arc<Keys>,
    tasks: JoinSet<()>,
}

impl TestDaemon {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut DaemonConfig)) -> Self {
        Self::with_capacity(QUEUE_CAPACITY, change)
    }

    fn with_capacity(inputs: usize, change: impl FnOnce(&mut DaemonConfig)) -> Self {
        let clock = Clock::start();
        let issuer = TokenIssuer::new();
        let volume = KeyVolume::new(&KeyVolume::files(&TestCa::new(), &issuer, LeafOptions::default()));
        let (tls, token) = volume.config(KeyExchange::RequireHybrid);
        let keys = Keys::load(&tls, &token, clock.unix_ms()).unwrap();
        let any = "127.0.0.1:1".parse().unwrap();
        let mut config = DaemonConfig::with_defaults(Profile::Micronode, any, any, tls, token, "s".into());
        change(&mut config);
        let peers = PeersConfig::new("mesh-0", Vec::new());
        let identity = keys.current().identity().clone();
        let daemon = Daemon::new(config.clone(), &peers, identity, Incarnation(7), clock.now());
        let metrics = Arc::new(Metrics::new(true, "").unwrap());
        let (hub, inputs) = mpsc::channel(inputs);
        let (idle_writers, waiting_writers) = mpsc::channel(QUEUE_CAPACITY);
        let (heartbeat, heartbeats) = watch::channel(Heartbeat::default());
        let live_config = LiveConfig::from(TransportConfig::tcp(&config));
        let context = SessionContext::new(hub, idle_writers, keys.verifier(), live_config, clock, Arc::clone(&metrics));
        let read_bytes = context.read_bytes.clone();
        let (readiness, hub_readiness) = watch::channel(ReadinessState::default());
        let peers = Peers::default();
        let hub = Hub {
            daemon,
            clock,
            metrics,
            read_bytes,
            max_unread_bytes: Arc::clone(&context.max_unread_bytes),
            window_memory: context.window_memory.clone(),
            peers,
            inputs,
            idle_writers: waiting_writers,
            readiness: hub_readiness,
            objects: std::sync::mpsc::sync_channel(1).0,
            heartbeat,
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(hub.run(CancellationToken::new()));
        let mut claims = local_claims();
        claims["exp"] = 4_000_000_000_u64.into();
        claims["nbf"] = 0.into();
        Self {
            context,
            token: issuer.issue(&claims).into(),
            readiness,
            heartbeat: heartbeats,
            keys: Arc::new(keys),
            tasks,
        }
    }

    fn connect(&mut self) -> Client {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let context = self.context.clone();
        self.tasks.spawn(async move {
            let session = NewSession::local(context.clock.now().after(3_000));
            run_tasks(&context, theirs, session, None, std::future::pending()).await;
        });
        Client { stream: ours, inbox: BytesMut::new() }
    }
}

struct Client {
    stream: DuplexStream,
    inbox: BytesMut,
}

impl Client {
    async fn send(&mut self, frame: &Frame) -> bool {
        self.stream.write_all(&codec::encoded(frame).unwrap()).await.is_ok()
    }

    /// The next frame, or `None` when the daemon has closed the connection.
    async fn receive(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = codec::decode(&mut self.inbox).unwrap() {
                return Some(frame);
            }
            if !matches!(self.stream.read_buf(&mut self.inbox).await, Ok(1..)) {
                return None;
            }
        }
    }

    /// Sends the same frame until the daemon closes the connection. Returns how many it accepted. The
    /// responses are in the inbox.
    async fn flood(&mut self, bytes: Bytes) -> usize {
        let (mut read, mut write) = tokio::io::split(&mut self.stream);
        let sends = async {
            let mut sent = 0;
            while sent < 300_000 && write.write_all(&bytes).await.is_ok() {
                sent += 1;
            }
            sent
        };
        let reads = async { while matches!(read.read_buf(&mut self.inbox).await, Ok(1..)) {} };
        tokio::join!(sends, reads).0
    }

    async fn request(&mut self, frame: &Frame) -> u16 {
        self.send(frame).await;
        self.receive().await.map_or(0, |answer| answer.code)
    }
}

fn frame(flags: Flags, app: AppProto, corr_id: u64, payload: Bytes) -> Frame {
    Frame::new(Flags::REQ | flags, app, TenantId(0), corr_id, payload)
}

fn hello() -> Frame {
    frame(Flags::default(), AppProto::CONTROL, 1, json(&Hello::default()))
}

fn compressed(payload: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(zstd_safe::compress_bound(payload.len()));
    zstd_safe::compress(&mut out, payload, 3).unwrap();
    out.into()
}

/// C-5: the latency of a message in chunks is measured once, and that of an END never.
#[tokio::test(start_paused = true)]
async fn a_message_in_chunks_is_one_request() {
    let mut daemon = TestDaemon::new();
    let token = daemon.token.clone();
    let mut client = daemon.connect();
    assert_eq!(client.request(&hello()).await, 200);
    let start = frame(Flags::START, AppProto::PUBSUB, 3, json(&Operation::publish("news".parse().unwrap())));
    assert_eq!(client.request(&Frame { cap: token.clone(), ..start }).await, 200);
    let publish = |record: Publish| frame(Flags::default(), AppProto::PUBSUB, 3, record.encode());
    assert_eq!(client.request(&publish(Publish::message("small"))).await, 200);
    let payload = vec![7; 65_537];
    let hash = *blake3::hash(&payload).as_bytes();
    client.send(&publish(Publish::begin(65_537, hash))).await;
    for (index, bytes) in (0..).zip(payload.chunks(65_536).map(Bytes::copy_from_slice)) {
        client.send(&publish(Publish::Chunk(Chunk { hash, index, bytes }))).await;
    }
    assert_eq!(client.receive().await.map_or(0, |answer| answer.code), 200);
    let renewal = frame(Flags::START, AppProto::PUBSUB, 5, json(&Operation::Renew { stream: 3 }));
    assert_eq!(client.request(&Frame { cap: token, ..renewal }).await, 200);
    assert_eq!(client.receive().await.map_or(0, |end| end.corr_id), 3);
    assert_eq!(client.request(&frame(Flags::END, AppProto::PUBSUB, 5, Bytes::new())).await, 200);
    let text = String::from_utf8(daemon.context.metrics.render().unwrap()).unwrap();
    for (route, count) in [("hello", 1), ("publish", 3), ("renew", 1), ("ping", 0)] {
        let line = format!("request_latency_seconds_count{{route=\"{route}\",amnesia=\"on\"}} {count}\n");
        assert!(text.contains(&line), "{line}{text}");
    }
}

/// The first frame after the response to HELLO may be compressed.
#[tokio::test(start_paused = true)]
async fn compressed_requests_are_accepted_after_hello() {
    let mut daemon = TestDaemon::new();
    let topic: overlay_protocol::identity::Topic = "news".parse().unwrap();
    let start = |corr_id, open: &Operation| {
        let start = frame(Flags::START | Flags::COMP, AppProto::PUBSUB, corr_id, compressed(&json(open)));
        Frame { cap: daemon.token.clone(), ..start }
    };
    let starts = [start(3, &Operation::subscribe(vec![(&topic).into()])), start(5, &Operation::publish(topic))];
    for n in 0..50 {
        let mut client = daemon.connect();
        assert_eq!(client.request(&hello()).await, 200);
        assert_eq!(client.request(&starts[0]).await, 200, "session {n}");
        assert_eq!(client.request(&starts[1]).await, 200, "session {n}");
        let text = Bytes::from("a text that repeats ".repeat(4));
        let message = compressed(&Publish::message(text.clone()).encode());
        client.send(&frame(Flags::COMP, AppProto::PUBSUB, 5, message)).await;
        let mut got = [client.receive().await.unwrap(), client.receive().await.unwrap()];
        got.sort_by_key(|frame| frame.corr_id);
        assert!(
            matches!(Record::decode(got[0].payload.clone()), Some(Record::Message { payload, .. }) if payload == text)
        );
        assert_eq!(got[1].code, 200);
        let bomb = compressed(&vec![0; 65_537]);
        assert_eq!(client.request(&frame(Flags::COMP, AppProto::PUBSUB, 5, bomb)).await, 413);
        let broken = Bytes::from_static(b"\x28\xb5\x2f\xfd");
        assert_eq!(client.request(&frame(Flags::COMP, AppProto::PUBSUB, 5, broken)).await, 400);
        assert_eq!(
            client.request(&frame(Flags::default(), AppProto::CONTROL, 7, Bytes::new())).await,
            200,
            "the session goes on"
        );
    }
}

/// Z4: a compressed frame before HELLO is rejected, and closes the connection.
#[tokio::test(start_paused = true)]
async fn z4_comp_before_hello_closes_the_connection() {
    let mut daemon = TestDaemon::new();
    for early in [
        Frame { flags: Flags::REQ | Flags::COMP, payload: compressed(&hello().payload), ..hello() },
        frame(Flags::COMP, AppProto::PUBSUB, 3, compressed(b"early")),
    ] {
        let mut client = daemon.connect();
        assert_eq!(client.request(&early).await, 400);
        assert_eq!(client.receive().await, None);
    }
}

/// F6: a client that floods is read more and more slowly, and then closed with 429. Another client is
/// served meanwhile.
#[tokio::test(start_paused = true)]
async fn f6_a_flood_is_slowed_down_and_then_closed() {
    let mut daemon = TestDaemon::new();
    let mut flood = daemon.connect();
    let mut honest = daemon.connect();
    assert_eq!((flood.request(&hello()).await, honest.request(&hello()).await), (200, 200));
    let empty = codec::encoded(&frame(Flags::default(), AppProto::PUBSUB, 9, Bytes::new())).unwrap();
    let (mut read, mut write) = tokio::io::split(flood.stream);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut sent = 0_u64;
        while sent < 10_000_000 && write.write_all(&empty).await.is_ok() {
            sent += 1;
        }
        sent
    });
    let mut answers = JoinSet::new();
    answers.spawn(async move {
        let mut inbox = BytesMut::new();
        let mut last = 0;
        while matches!(read.read_buf(&mut inbox).await, Ok(1..)) {
            while let Some(frame) = codec::decode(&mut inbox).unwrap() {
                last = frame.code;
            }
        }
        last
    });
    let mut answered = 0;
    let last = loop {
        if let Some(last) = answers.try_join_next() {
            break last.unwrap();
        }
        assert_eq!(honest.request(&frame(Flags::default(), AppProto::CONTROL, 3, Bytes::new())).await, 200);
        answered += 1;
        tokio::time::sleep(std::time::Duration::from_millis(100)).await; // paused time
    };
    assert_eq!(last, 429);
    let sent = tasks.join_next().await.unwrap().unwrap();
    // The burst, what accumulates between two pauses and in the hub's queue, what fits into pipe and
    // buffer, and what is discarded after the close.
    let a_pause = 100 + QUEUE_CAPACITY as u64;
    let held = (2 * 64 * 1024 + MAX_DISCARDED_BYTES as u64) / 38;
    assert!(sent <= 4_000 + 102 * a_pause + held, "{sent} frames were taken");
    assert!((95..130).contains(&answered), "after ten seconds: {answered}");
}

/// F6: after the hub has closed a session, only a limited amount of data is discarded, and the client still
/// gets the last response.
#[tokio::test(start_paused = true)]
async fn f6_a_closed_session_is_not_read_for_long() {
    let mut daemon = TestDaemon::new();
    let mut client = daemon.connect();
    // Any other frame before HELLO closes the session.
    let early = codec::encoded(&frame(Flags::default(), AppProto::PUBSUB, 9, Bytes::new())).unwrap();
    let held = (MAX_DISCARDED_BYTES + 3 * LARGE_READ_BYTES) / early.len();
    let sent = client.flood(early).await;
    let rejection = codec::decode(&mut client.inbox).unwrap().unwrap();
    assert_eq!((rejection.code, client.inbox.len()), (400, 0), "one response, and the end");
    assert!(sent <= held + QUEUE_CAPACITY, "{sent} frames were taken, {held} fit");
}

/// F6: when too many sessions are waiting for their rejection, the next one is closed without a response,
/// and not read either.
#[tokio::test(start_paused = true)]
async fn f6_a_session_beyond_all_limits_is_not_read() {
    let mut daemon = TestDaemon::with(|config| config.overlay.max_sessions = 1);
    let _first = daemon.connect();
    let _rejected: Vec<_> = (0..256).map(|_| daemon.connect()).collect();
    let mut last = daemon.connect();
    let start = codec::encoded(&frame(Flags::START, AppProto::PUBSUB, 9, Bytes::new())).unwrap();
    let held = (MAX_DISCARDED_BYTES + 3 * LARGE_READ_BYTES) / start.len();
    let sent = last.flood(start).await;
    assert!(last.inbox.is_empty(), "no response");
    assert!(sent <= held + QUEUE_CAPACITY, "{sent} frames were taken, {held} fit");
}

/// I-6: the hub starts and stops shedding writes even if its queue is always full.
#[tokio::test(start_paused = true)]
async fn a_full_queue_does_not_delay_shedding() {
    let mut daemon = TestDaemon::new();
    let mut client = daemon.connect();
    assert_eq!(client.request(&hello()).await, 200);
    let open = Operation::publish("news".parse().unwrap());
    let start = Frame { cap: daemon.token.clone(), ..frame(Flags::START, AppProto::PUBSUB, 3, json(&open)) };
    assert_eq!(client.request(&start).await, 200);
    for _ in 0..4 {
        let hub = daemon.context.hub.clone();
        daemon
            .tasks
            .spawn(async move { while hub.send(Input::Disconnected(SessionId(u64::MAX), "".into())).await.is_ok() {} });
    }
    let message = frame(Flags::default(), AppProto::PUBSUB, 3, Publish::message("m").encode());
    for (shedding, code) in [(Shedding::ForLoad, 503), (Shedding::Off, 200), (Shedding::ForLoad, 503)] {
        daemon.readiness.send_replace(ReadinessState { shedding, ..ReadinessState::default() });
        assert_eq!(client.request(&message).await, code);
    }
}
