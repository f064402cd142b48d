//! The limits on memory and sessions, and the drain.

use std::collections::BTreeMap;

use overlay_protocol::config::Gossip;
use overlay_protocol::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use overlay_protocol::record::Chunk;
use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

fn small_memory(config: &mut DaemonConfig) {
    config.overlay.memory_bytes = 8 * MIB;
    config.gossip = Gossip { store_bytes: 2 * MIB, ..config.gossip.clone() };
    config.overlay.per_peer_rps = 100_000;
    config.overlay.rps = 100_000;
    config.overlay.per_peer_inflight = 512;
}

fn codes(sim: &Sim, daemon: usize, client: SessionId) -> Vec<u16> {
    let answers = sim.client_frames(daemon, client);
    answers.iter().filter(|f| f.flags.has(Flags::RESP)).map(|f| f.code).collect()
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Publisher,
    Subscriber,
    Message(usize, usize),
    Begin(usize, u32),
    Chunk(usize),
    End(usize),
    Stall(usize, bool),
    Run(u64),
    Close(usize),
    Reading(u64),
    Drain,
}

fn op() -> impl Strategy<Value = Op> {
    let who = || 0..8_usize;
    prop_oneof![
        2 => Just(Op::Publisher),
        3 => Just(Op::Subscriber),
        8 => (who(), 0..=CHUNK_BYTES + 1).prop_map(|(who, size)| Op::Message(who, size)),
        4 => (who(), 0..=MAX_MESSAGE_BYTES as u32 + 1).prop_map(|(who, size)| Op::Begin(who, size)),
        8 => who().prop_map(Op::Chunk),
        1 => who().prop_map(Op::End),
        4 => (who(), any::<bool>()).prop_map(|(who, stalled)| Op::Stall(who, stalled)),
        6 => prop_oneof![1..20_u64, 5_000..8_000_u64].prop_map(Op::Run),
        2 => who().prop_map(Op::Close),
        1 => any::<u32>().prop_map(|bytes| Op::Reading(bytes.into())),
        1 => Just(Op::Drain),
    ]
}

fn apply(sim: &mut Sim, clients: &mut Vec<SessionId>, op: Op) {
    let tenant = TenantId(0);
    let hash = [7; 32];
    let at = |n: usize| clients.get(n % clients.len().max(1)).copied();
    match op {
        Op::Publisher if clients.len() < 8 => clients.push(sim.client(0)),
        Op::Subscriber if clients.len() < 8 => clients.push(sim.client(0)),
        Op::Publisher | Op::Subscriber => {}
        Op::Message(n, size) => {
            let Some(client) = at(n) else { return };
            publish(sim, 0, client, 1, &message(vec![0; size]));
        }
        Op::Begin(n, size) => {
            let Some(client) = at(n) else { return };
            publish(sim, 0, client, 1, &Publish::Begin { number: 0, headers: Bytes::new(), size, hash });
        }
        Op::Chunk(n) => {
            let Some(client) = at(n) else { return };
            publish(sim, 0, client, 1, &Publish::Chunk(Chunk { hash, index: 0, bytes: vec![0; CHUNK_BYTES].into() }));
        }
        Op::End(n) => {
            let Some(client) = at(n) else { return };
            sim.client_sends(0, client, Frame::new(Flags::REQ | Flags::END, AppProto::PUBSUB, tenant, 3, Bytes::new()));
        }
        Op::Stall(n, stalled) => {
            let Some(client) = at(n) else { return };
            sim.stall(0, client, stalled);
        }
        Op::Run(ms) => sim.run(ms),
        Op::Close(n) => {
            let Some(client) = at(n) else { return };
            clients.retain(|other| *other != client);
            sim.daemons[0].handle_closed(client);
        }
        Op::Reading(bytes) => sim.daemons[0].handle_reader_memory(bytes),
        Op::Drain => sim.daemons[0].handle_drain(),
    }
    // A client's role is set by the stream that it opens once it has a session.
    if let (Op::Publisher | Op::Subscriber, Some(client)) = (op, clients.last().copied()) {
        let topic: overlay_protocol::identity::Topic = TOPIC.parse().unwrap();
        let open = match op {
            Op::Publisher => Operation::publish(topic),
            _ => Operation::subscribe(vec![(&topic).into()]),
        };
        let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, tenant, 3, json(&open));
        let grant = sim.grant();
        sim.client_starts(0, client, start, Some(grant));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// After any sequence of operations, the reserved bytes are those in use, and 0 once every session
    /// is closed.
    #[test]
    #[ignore = "takes long: tests/run cores"]
    fn m1_reserved_memory_is_the_memory_in_use(ops in proptest::collection::vec(op(), 1..60)) {
        let mut sim = Sim::with(1, small_memory);
        let mut clients = Vec::new();
        for op in ops {
            apply(&mut sim, &mut clients, op);
            prop_assert_eq!(sim.daemons[0].cx.sessions.reserved(), sim.daemons[0].cx.sessions.count_memory(), "after {:?}", op);
        }
        let ids: Vec<SessionId> = sim.daemons[0].cx.sessions.iter().map(|(id, _)| id).collect();
        ids.into_iter().for_each(|id| sim.daemons[0].handle_closed(id));
        prop_assert_eq!((sim.daemons[0].cx.sessions.reserved(), sim.daemons[0].cx.sessions.rejected()), (0, 0));
        prop_assert_eq!(sim.daemons[0].cx.sessions.steady_bytes(), 0);
        sim.daemons[0].handle_reader_memory(0);
        sim.run(250_000);
        // The last message of each publisher and topic is remembered.
        prop_assert!(sim.daemons[0].memory_used() < 10_000, "messages and their ids are evicted");
    }
}

/// I-5, I-6: many subscribers do not read, and no payload repeats. Memory stays within its budget,
/// writes are rejected before it is used up, and a subscriber that reads gets every accepted message.
#[test]
fn m1_full_queues_shed_writes_and_stay_within_the_budget() {
    let mut sim = Sim::with(1, small_memory);
    let publisher = sim.publisher(0);
    let quick = sim.subscriber(0);
    let slow: Vec<_> = (0..20).map(|_| sim.subscriber(0)).collect();
    let base = sim.daemons[0].memory_used();
    let mut peak = 0;
    for n in 0..1_000_u32 {
        // One subscriber after another stops reading, so that each has other messages queued.
        sim.stall(0, slow[n as usize / 20 % slow.len()], true);
        let payload = [&n.to_be_bytes()[..], &[0; 60_000]].concat();
        publish(&mut sim, 0, publisher, 1, &message(payload));
        sim.run(100);
        peak = peak.max(sim.daemons[0].memory_used());
    }
    let codes = codes(&sim, 0, publisher);
    let count = |code| codes.iter().filter(|c| **c == code).count();
    assert!(count(503) > 100 && count(200) > 50, "{} accepted, {} shed", count(200), count(503));
    assert_eq!(count(200) + count(503), 1_001, "no other status, START included");
    assert!(peak <= 8 * MIB, "{peak}");
    let got = delivered(&sim.client_frames(0, quick));
    assert_eq!(got.iter().filter(|r| matches!(r, Record::Message { .. })).count(), count(200) - 1);
    assert_eq!(
        got.iter().filter(|r| matches!(r, Record::Gap { .. })).count(),
        0,
        "a subscriber that reads misses nothing"
    );
    slow.iter().for_each(|client| sim.daemons[0].handle_closed(*client));
    sim.run(250_000);
    assert!(sim.daemons[0].memory_used() <= base, "memory was not released");
}

/// An upload reserves its announced size. Above the budget it is rejected before its first chunk.
#[test]
fn m1_an_upload_reserves_its_size_at_begin() {
    let mut sim = Sim::with(1, small_memory);
    let publishers: Vec<_> = (0..8).map(|_| sim.publisher(0)).collect();
    for client in &publishers {
        publish(&mut sim, 0, *client, 1, &Publish::begin(MAX_MESSAGE_BYTES as u32, [1; 32]));
    }
    sim.run(5);
    let rejected = publishers.iter().filter(|client| codes(&sim, 0, **client).contains(&503)).count();
    assert_eq!(rejected, 2, "six of 1 MiB fit below 80% of 8 MiB");
    for client in &publishers {
        sim.client_sends(
            0,
            *client,
            Frame::new(Flags::REQ | Flags::END, AppProto::PUBSUB, TenantId(0), 3, Bytes::new()),
        );
    }
    publish(&mut sim, 0, publishers[7], 1, &Publish::begin(MAX_MESSAGE_BYTES as u32, [1; 32]));
    assert!(sim.daemons[0].memory_utilization() < 10, "memory is released when the streams end");
}

/// The threshold is at 51 MiB, of which 400 sessions take 10 MiB. Their sockets could take another 50 MiB.
#[test]
fn m1_uploads_leave_memory_for_the_sockets_of_a_crowd() {
    let mut sim = Sim::with(1, |config| config.overlay.memory_bytes = 64 * MIB);
    let crowd: Vec<_> = (0..400).map(|_| sim.publisher(0)).collect();
    let begin_uploads = |sim: &mut Sim, clients: &[SessionId]| {
        for client in clients {
            publish(sim, 0, *client, 1, &Publish::begin(MAX_MESSAGE_BYTES as u32, [1; 32]));
        }
        sim.run(5);
        clients.iter().filter(|client| !codes(sim, 0, **client).contains(&503)).count()
    };
    assert_eq!(begin_uploads(&mut sim, &crowd[..40]), 17, "each open upload needs 2.5 MiB with its allowance");

    // A message without chunks needs no allowance.
    let earlier_answers = codes(&sim, 0, crowd[40]).len();
    publish(&mut sim, 0, crowd[40], 1, &message(vec![0; CHUNK_BYTES]));
    sim.run(5);
    assert_eq!(codes(&sim, 0, crowd[40])[earlier_answers..], [200]);

    // The allowance ends with an upload's stream, and with its session.
    for client in &crowd[..8] {
        sim.client_sends(
            0,
            *client,
            Frame::new(Flags::REQ | Flags::END, AppProto::PUBSUB, TenantId(0), 3, Bytes::new()),
        );
    }
    for client in &crowd[8..17] {
        sim.disconnect(0, *client);
    }
    assert_eq!(begin_uploads(&mut sim, &crowd[100..140]), 17);
}

#[test]
fn an_open_upload_pins_no_read_buffer() {
    let mut sim = Sim::with(1, small_memory);
    let client = sim.publisher(0);
    let hash = [1; 32];
    publish(&mut sim, 0, client, 1, &Publish::begin(MAX_MESSAGE_BYTES as u32, hash));
    let read_buffer = Publish::Chunk(Chunk { hash, index: 0, bytes: vec![0; CHUNK_BYTES].into() }).encode();
    sim.client_sends(0, client, Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(0), 1, read_buffer.clone()));
    assert!(sim.daemons[0].memory_used() > MIB, "the upload is still open");
    assert!(read_buffer.is_unique());
}

fn opening(of: &str, dialed: Option<PeerIndex>) -> NewSession {
    let principal = Principal::Certificate(of.parse().unwrap());
    NewSession {
        principal,
        dialed_peer: dialed,
        is_for_transfers: false,
        transport: Some(Transport::Tcp),
        key_exchange: "hybrid",
        address: None,
        handshake_deadline: Millis(u64::MAX),
    }
}

/// A session that finds no capacity gets a rejection with a retry-after as the answer to HELLO. Clients
/// never take the sessions that are reserved for peers.
#[test]
fn m1_a_full_daemon_rejects_clients_and_accepts_its_peers() {
    let mut sim = Sim::with(3, |config| config.overlay.max_sessions = 5);
    let clock = sim.clock();
    let daemon = &mut sim.daemons[0];
    let client = "spiffe://example.org/ns/a/client/app";
    for n in 0..10 {
        assert!(daemon.handle_open(SessionId(100 + n), opening(client, None), clock.now));
    }
    assert_eq!(
        (daemon.cx.sessions.len(), daemon.cx.sessions.rejected()),
        (10, 7),
        "three of five: two are reserved for peers"
    );
    for n in 0..10 {
        let hello = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, json(&Hello::default()));
        daemon.handle_frame(SessionId(100 + n), hello, None, clock);
    }
    let mut answers = BTreeMap::new();
    while let Some((id, frames)) = daemon.poll_transmit(clock.now) {
        let [frame] = &frames[..] else { panic!("{frames:?}") };
        let retry = overlay_protocol::control::parse::<overlay_protocol::status::ErrorBody>(&frame.payload)
            .and_then(|b| b.retry_after_ms);
        answers.insert(id.0, (frame.code, frame.corr_id, retry));
        daemon.handle_sent(id, clock.now);
    }
    assert!((100..103).all(|id| answers[&id] == (200, 1, None)), "{answers:?}");
    assert!((103..110).all(|id| answers[&id] == (429, 1, Some(1_000))), "{answers:?}");
    let outputs: Vec<Output> = std::iter::from_fn(|| daemon.poll_output()).collect();
    assert_eq!(outputs.iter().filter(|o| matches!(o, Output::Close(_))).count(), 7, "rejected sessions are closed");
    assert_eq!(outputs.iter().filter(|o| **o == Output::Rejected(Reason::Quota)).count(), 7);
    (103..110).for_each(|id| daemon.handle_closed(SessionId(id)));
    sim.dial(1, 0);
    sim.dial(0, 2);
    sim.run(100);
    assert_eq!((sim.daemons[0].connected_peers(), sim.daemons[0].cx.sessions.rejected()), (2, 0));
}

/// The number of sessions kept open only until their rejection is sent is limited.
#[test]
fn m1_rejected_sessions_are_bounded() {
    let mut sim = Sim::with(1, |config| config.overlay.max_sessions = 1);
    let daemon = &mut sim.daemons[0];
    let client = "spiffe://example.org/ns/a/client/app";
    let opened = (0..2_000).filter(|n| daemon.handle_open(SessionId(*n), opening(client, None), Millis(0))).count();
    assert_eq!((opened, daemon.cx.sessions.rejected()), (1 + MAX_REJECTED_SESSIONS, MAX_REJECTED_SESSIONS));
}

/// A drain ends a subscription after everything that is queued for it in any lane, and reports what a
/// slow reader missed.
#[test]
fn s5_a_subscription_ends_after_its_messages() {
    let mut sim = Sim::with(1, |config| config.overlay.per_peer_rps = 500);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(0);
    sim.stall(0, subscriber, true);
    let payload = Bytes::from(vec![3; MAX_MESSAGE_BYTES]);
    let hash = overlay_protocol::message::digest(&payload);
    for n in 0..100 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        if n % 5 == 0 {
            publish(&mut sim, 0, publisher, 1, &begin(MAX_MESSAGE_BYTES, hash));
            split_chunks(&payload, hash).for_each(|p| publish(&mut sim, 0, publisher, 1, &Publish::Chunk(p)));
        }
        sim.run(5);
    }
    let accepted = codes(&sim, 0, publisher).iter().filter(|c| **c == 200).count() - 1;
    sim.daemons[0].handle_drain();
    assert!(!sim.is_drained(0));
    sim.stall(0, subscriber, false);
    sim.run(500);
    assert!(sim.is_drained(0));
    let frames = sim.client_frames(0, subscriber);
    let last = frames.last().unwrap();
    assert_eq!((last.code, last.flags), (503, Flags::RESP | Flags::END), "nothing comes after the END");
    let got = delivered(&frames);
    let whole = got.iter().filter(|r| matches!(r, Record::Message { .. } | Record::Begin { .. })).count();
    let missed: u32 = got.iter().map(|r| if let Record::Gap { missed, .. } = r { *missed } else { 0 }).sum();
    assert_eq!((whole, missed), (accepted, 0));
}

/// SIGTERM at one instant. When the daemon reports that it is drained, every message that got 200 is
/// with every subscriber, here and at the peers.
fn sigterm_comes(sigterm: u64, depth: u32, fanout: u32, burst: u32) -> Result<(), TestCaseError> {
    let mut sim = Sim::with(3, |config| {
        config.gossip.lane_depth_frames = depth;
        config.gossip.fanout = fanout;
        config.gossip.burst_frames = burst;
        config.overlay.per_peer_rps = 500;
    });
    sim.full_mesh();
    let subscribers: Vec<_> = (0..3).map(|daemon| sim.subscriber(daemon)).collect();
    let publisher = sim.publisher(0);
    let mut sent = 0;
    for now in 0..400 {
        if now == sigterm {
            sim.daemons[0].handle_drain();
        }
        if now % 2 == 0 {
            publish(&mut sim, 0, publisher, 1, &message(format!("m{sent}")));
            sent += 1;
        }
        sim.run(1);
    }
    let mut waited = 0;
    while !sim.is_drained(0) {
        sim.run(10);
        waited += 10;
        prop_assert!(waited < 30_000, "it never drains");
    }
    sim.run(2); // frames on the way arrive
    sim.cut(0, 1);
    sim.cut(0, 2);
    sim.run(5_000);
    let accepted: Vec<String> = codes(&sim, 0, publisher)[1..]
        .iter()
        .enumerate()
        .filter(|(_, code)| **code == 200)
        .map(|(n, _)| format!("m{n}"))
        .collect();
    for (daemon, client) in subscribers.iter().enumerate() {
        let frames = sim.client_frames(daemon, *client);
        let mut got = texts(&frames);
        got.sort_by_key(|text| text[1..].parse::<u32>().unwrap_or(u32::MAX));
        if daemon == 0 {
            let gaps = delivered(&frames).iter().filter(|r| matches!(r, Record::Gap { .. })).count();
            prop_assert_eq!(gaps, 0);
        }
        let lost = accepted.iter().filter(|text| !got.contains(text)).count();
        prop_assert_eq!(lost, 0, "daemon {}: {:?}", daemon, sim.daemons[daemon].gossip_stats());
    }
    Ok(())
}

/// Outboxes that carry a seventh of what is published: no peer gives up waiting.
#[test]
fn s5_slow_lanes_lose_nothing_after_sigterm() {
    sigterm_comes(323, 24, 1, 22).unwrap();
    sigterm_comes(379, 10, 1, 39).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "takes long: tests/run cores"]
    fn s5_accepted_messages_are_delivered_whenever_sigterm_comes(
        sigterm in 0..400_u64, depth in 8..32_u32, fanout in 1..3_u32, burst in 20..300_u32,
    ) {
        sigterm_comes(sigterm, depth, fanout, burst)?;
    }
}

/// M1: responses that nobody reads stay within the budget, whoever leaves them. A client that reads
/// gets its responses, and a session with more than its share of unread ones is closed.
#[test]
fn m1_unread_answers_stay_within_the_budget() {
    let mut sim = Sim::with(1, |config| {
        small_memory(config);
        config.overlay.max_sessions = 200;
    });
    let reader = sim.client(0);
    let principal = Principal::Certificate("spiffe://example.org/ns/a/client/app".parse().unwrap());
    let clients: Vec<SessionId> = (0..150).map(|_| sim.client_as(0, principal.clone(), &Hello::default())).collect();
    sim.run(10);
    clients.iter().for_each(|client| sim.stall(0, *client, true));
    let useless = || Frame::new(Flags::EVENT, AppProto::PUBSUB, TenantId(0), 9, Bytes::new());
    for _ in 0..400 {
        clients.iter().for_each(|client| sim.client_sends(0, *client, useless()));
        assert!(sim.daemons[0].memory_used() <= 8 * MIB, "{}", sim.daemons[0].memory_used());
    }
    let full = sim.daemons[0].memory_utilization();
    let closed = sim.rejected_after(0, Reason::Overflow);
    assert!(closed > 0 && full >= 95, "{closed} closed, {full} %");
    sim.client_sends(0, reader, useless());
    sim.run(10);
    assert_eq!(codes(&sim, 0, reader), [200, 400]);
}

/// P-2, I-6: a QUIC session reserves so much that memory runs out before the session limit is reached.
/// Sessions that open no stream, since they have no token, are then closed. Sessions with a stream and
/// new sessions stay.
#[test]
fn m1_sessions_without_a_stream_are_closed_when_memory_is_short() {
    let mut sim = Sim::with(1, small_memory);
    let publisher = sim.publisher(0);
    let local = sim.client(0);
    let mut clock = sim.clock();
    let daemon = &mut sim.daemons[0];
    let client = "spiffe://example.org/ns/a/client/app";
    let connects = |daemon: &mut Daemon, n: u64, clock: Time| {
        let opening = NewSession { transport: Some(Transport::Quic), ..opening(client, None) };
        let opened = daemon.handle_open(SessionId(1_000 + n), opening, clock.now);
        let hello = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, json(&Hello::default()));
        daemon.handle_frame(SessionId(1_000 + n), hello, None, clock);
        opened && daemon.cx.sessions.get(SessionId(1_000 + n)).is_some_and(|state| state.rejection.is_none())
    };
    let connected = (0..100).filter(|n| connects(daemon, *n, clock)).count();
    assert!((27..32).contains(&connected), "{connected}");
    daemon.handle_reader_memory(2 * MIB);
    assert!(daemon.memory_utilization() > 95);
    clock.now = clock.now.after(2_000);
    daemon.handle_timeout(clock);
    assert!(
        daemon.cx.sessions.iter().all(|(id, state)| !daemon.cx.sessions.is_closing(id) || state.rejection.is_some())
            && !connects(daemon, 100, clock),
        "new sessions may be about to open a stream"
    );
    clock.now = clock.now.after(2_000);
    assert!(connects(daemon, 101, clock), "the oldest is closed for the new session");
    daemon.handle_timeout(clock);
    let gone: Vec<SessionId> =
        daemon.cx.sessions.iter().map(|(id, _)| id).filter(|id| daemon.cx.sessions.is_closing(*id)).collect();
    gone.into_iter().for_each(|id| daemon.handle_closed(id));
    assert!(
        (75..80).contains(&daemon.memory_utilization()),
        "no more are closed than necessary: {} %",
        daemon.memory_utilization()
    );
    // Sessions that reserve little stay, although they are the oldest.
    assert!([publisher, local, SessionId(1_101)].iter().all(|id| daemon.cx.sessions.get(*id).is_some()));
}

/// A subscriber that could get no message while memory was short gets it as soon as there is memory
/// again, even if nothing else is sent to it.
#[test]
fn a_message_is_delivered_when_memory_is_free_again() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(1);
    sim.daemons[0].handle_reader_memory(1 << 40);
    publish(&mut sim, 1, publisher, 1, &message("late"));
    sim.run(100);
    let received = |sim: &Sim| texts(&sim.client_frames(0, subscriber));
    assert_eq!(received(&sim), Vec::<String>::new());
    sim.daemons[0].handle_reader_memory(0);
    sim.run(3);
    assert_eq!(received(&sim), ["late"]);
    publish(&mut sim, 1, publisher, 2, &message("next"));
    sim.run(100);
    assert_eq!(received(&sim), ["late", "next"]);
}
