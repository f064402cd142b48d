//! Whole daemons, connected in virtual time. Every frame takes a millisecond.

mod hostile;
mod random_steps;
mod applications;
mod authorization;
mod clients;
mod flow_control;
mod limits;
mod members;
mod publishers;
mod peers;
mod replays;
mod requests;
mod signals;
mod sim;
mod steady_memory;
mod tokens;
mod versions;

use bytes::Bytes;
use overlay_protocol::config::{Peer, PeerTable};
use overlay_protocol::control::DaemonHello;
use overlay_protocol::control::{LastMessage, Operation, json};
use overlay_protocol::frame::AppProto;
use overlay_protocol::frame::Flags;
use overlay_protocol::grant::{Grant, Principal};
use overlay_protocol::identity::TenantId;
use overlay_protocol::message::Digest;
use overlay_protocol::message::{MessageId, PublisherNonce};
use overlay_protocol::record::{Publish, Record, split_chunks};
use overlay_protocol::session::State;
use overlay_protocol::status::Reason;
use overlay_protocol::transport::Transport;
use sim::{START, Sim, TOPIC};

use super::state::session_state::StreamKind;
use super::*;

fn message(payload: impl Into<Bytes>) -> Publish {
    Publish::message(payload)
}

/// The start of a message in chunks.
fn begin(size: usize, hash: Digest) -> Publish {
    Publish::begin(u32::try_from(size).unwrap(), hash)
}

/// Sends a record on a client's stream.
fn publish(sim: &mut Sim, daemon: usize, client: SessionId, corr_id: u64, record: &Publish) {
    sim.client_sends(daemon, client, Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(0), corr_id, record.encode()));
}

fn delivered(frames: &[Frame]) -> Vec<Record> {
    frames.iter().filter(|f| f.flags.has(Flags::EVENT)).map(|f| Record::decode(f.payload.clone()).unwrap()).collect()
}

fn texts(frames: &[Frame]) -> Vec<String> {
    delivered(frames)
        .into_iter()
        .map(|record| match record {
            Record::Message { payload, .. } => String::from_utf8(payload.to_vec()).unwrap(),
            other => format!("{other:?}"),
        })
        .collect()
}

#[test]
fn two_daemons_that_dial_each_other_keep_one_session() {
    let mut sim = Sim::new(2);
    sim.dial(0, 1);
    sim.dial(1, 0);
    sim.run(100);
    assert_eq!((sim.daemons[0].connected_peers(), sim.daemons[1].connected_peers()), (1, 1));
    assert_eq!(
        (sim.daemons[0].cx.sessions.len(), sim.daemons[1].cx.sessions.len()),
        (1, 1),
        "one of the two sessions is left"
    );
}

#[test]
fn a_daemon_closes_a_session_with_itself() {
    let mut sim = Sim::new(1);
    let own =
        Peer { name: "self".into(), address: sim::address(0), identity: sim::identity(0), transport: Transport::Tcp };
    let clock = sim.clock();
    sim.daemons[0].handle_peers(PeerTable::new(&[own]), clock);
    sim.dial(0, 0);
    sim.run(100);
    assert_eq!((sim.daemons[0].cx.sessions.len(), sim.daemons[0].connected_peers()), (0, 0));
}

/// P-5: every message reaches every daemon, even if the fan-out is far below the number of peers.
#[test]
fn a_message_reaches_every_daemon_once() {
    let mut sim = Sim::with(8, |config| config.gossip.fanout = 2);
    sim.full_mesh();
    let subscribers: Vec<_> = (0..8).map(|daemon| sim.subscriber(daemon)).collect();
    let publisher = sim.publisher(3);
    for n in 0..50 {
        publish(&mut sim, 3, publisher, 1, &message(format!("m{n}")));
        sim.run(10);
    }
    sim.run(2_000);
    let want: Vec<String> = (0..50).map(|n| format!("m{n}")).collect();
    for (daemon, client) in subscribers.iter().enumerate() {
        let mut got = texts(&sim.client_frames(daemon, *client));
        got.sort_by_key(|text| text[1..].parse::<u32>().unwrap());
        assert_eq!(got, want, "daemon {daemon}");
    }
    let duplicates: u64 = sim.daemons.iter().map(|daemon| daemon.gossip_stats().duplicates).sum();
    assert!(duplicates < 50 * 8 / 4, "the tree is not stable: {duplicates} duplicates for 350 deliveries");
}

/// I-3, I-4: a payload over 64 KiB is sent in chunks and arrives complete at the publisher's daemon, at
/// its peer and at the end of a chain.
#[test]
fn one_mebibyte_arrives_complete_in_chunks() {
    let mut sim = Sim::new(3);
    sim.dial(0, 1);
    sim.dial(1, 2);
    sim.run(100);
    let subscribers: Vec<_> = (0..3).map(|daemon| sim.subscriber(daemon)).collect();
    let publisher = sim.publisher(0);
    let payload: Bytes = (0..1_048_576_u32).map(|n| (n % 251) as u8).collect::<Vec<_>>().into();
    let hash = overlay_protocol::message::digest(&payload);
    publish(&mut sim, 0, publisher, 1, &begin(1_048_576, hash));
    for piece in split_chunks(&payload, hash) {
        publish(&mut sim, 0, publisher, 1, &Publish::Chunk(piece));
    }
    sim.run(1_000);
    assert_eq!(sim.client_frames(0, publisher).last().map(|f| (f.code, f.payload.len())), Some((200, 32)));
    for (daemon, client) in subscribers.iter().enumerate() {
        let mut bytes = Vec::new();
        for record in delivered(&sim.client_frames(daemon, *client)) {
            match record {
                Record::Begin { envelope, .. } => assert_eq!(envelope.hash, hash),
                Record::Chunk(piece) => bytes.extend_from_slice(&piece.bytes),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(bytes, payload, "daemon {daemon}");
    }
}

/// G-1: one byte over 1 MiB is rejected from its announced size, before any chunk.
#[test]
fn a_message_over_one_mebibyte_gets_413() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &begin(1_048_577, [0; 32]));
    let piece = overlay_protocol::record::Chunk { hash: [0; 32], index: 0, bytes: vec![0; 65_536].into() };
    publish(&mut sim, 0, publisher, 1, &Publish::Chunk(piece));
    publish(&mut sim, 0, publisher, 1, &message("after"));
    sim.run(50);
    let codes: Vec<u16> = sim.client_frames(0, publisher).iter().map(|frame| frame.code).collect();
    assert_eq!(codes, [200, 413, 200], "START, the rejection, and the stream continues");
    assert_eq!(sim.rejected(0, Reason::Size), 1);
}

/// G-6: requests above the rate limit get 429 with a retry-after.
#[test]
fn requests_above_the_rate_limit_get_429() {
    let mut sim = Sim::with(1, |config| config.overlay.per_peer_rps = 10);
    let publisher = sim.publisher(0);
    for _ in 0..20 {
        publish(&mut sim, 0, publisher, 1, &message("x"));
    }
    sim.run(50);
    let codes: Vec<u16> = sim.client_frames(0, publisher).iter().map(|frame| frame.code).collect();
    assert_eq!((codes.iter().filter(|c| **c == 200).count(), codes.iter().filter(|c| **c == 429).count()), (11, 10));
}

/// A client that keeps its session does this. The rate is above the limit on useless frames.
#[test]
fn a_reader_that_ends_a_stream_for_each_object_gets_its_whole_rate() {
    const RATE: u32 = 5_000;
    let mut sim = Sim::with(1, |config| {
        config.overlay.rps = RATE;
        config.overlay.per_peer_rps = RATE;
    });
    let client = sim.client(0);
    let get = json(&Operation::Get { name: overlay_protocol::object::ObjectName::of(b"") });
    let grant = sim.grant_with(sim::SIGNED_BY, |claims| claims.objects.get = true);
    for number in 1..=u64::from(RATE) {
        let corr_id = 2 * number + 1;
        let frame = |flags, payload| Frame::new(Flags::REQ | flags, AppProto::OBJECTS, TenantId(0), corr_id, payload);
        sim.client_sends_frame(0, client, frame(Flags::START, get.clone()), Some(grant.clone()));
        sim.client_sends_frame(0, client, frame(Flags::END, Bytes::new()), None);
        if number % 10 == 0 {
            sim.daemons[0].poll_object_events();
            sim.run(1);
        }
    }
    let ended =
        sim.client_frames(0, client).into_iter().filter(|frame| frame.code == 200 && frame.flags.has(Flags::END));
    assert_eq!((ended.count(), sim.paused(0, client)), (RATE as usize, None));
}

/// A client with more topics than streams does this. The rate is above the limit on useless frames.
#[test]
fn a_publisher_that_opens_a_stream_for_each_message_gets_its_whole_rate() {
    const RATE: u32 = 5_000;
    let mut sim = Sim::with(1, |config| {
        config.overlay.rps = RATE;
        config.overlay.per_peer_rps = RATE;
    });
    let resume = |after| Operation::Publish { topic: TOPIC.parse().unwrap(), nonce: Some(PublisherNonce(1)), after };
    let first = sim.client_with_stream(0, &resume(None));
    publish(&mut sim, 0, first, 3, &message("first"));
    sim.run(10);
    let id = MessageId(sim.client_frames(0, first).last().unwrap().payload[..].try_into().unwrap());

    // Each stream repeats the second message, so that the log does not fill.
    let client = sim.client(0);
    let open = json(&resume(Some(LastMessage { number: 1, id })));
    for number in 1..=u64::from(RATE) {
        let corr_id = 2 * number + 1;
        let frame = |flags, payload| Frame::new(Flags::REQ | flags, AppProto::PUBSUB, TenantId(0), corr_id, payload);
        sim.client_sends_frame(0, client, frame(Flags::START, open.clone()), Some(sim.grant()));
        sim.client_sends_frame(0, client, frame(Flags::REQ, message("x").encode()), None);
        sim.client_sends_frame(0, client, frame(Flags::END, Bytes::new()), None);
        if number % 10 == 0 {
            sim.run(1);
        }
    }
    sim.run(50);
    let rejection = sim.client_frames(0, client).into_iter().find(|frame| frame.code != 200);
    assert_eq!((rejection.map(|frame| frame.payload), sim.paused(0, client)), (None, None));
    let accepted =
        sim.client_frames(0, client).into_iter().filter(|frame| frame.code == 200 && frame.payload.len() == 32);
    assert_eq!(accepted.count(), RATE as usize);
}

/// 200 says that another daemon has the message too. Without one, a publisher is told to come back.
#[test]
fn a_message_is_accepted_once_a_peer_has_it() {
    let mut sim = Sim::new(2);
    let subscriber = sim.subscriber(1);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("early"));
    sim.run(100);
    assert_eq!(sim.client_frames(0, publisher).last().unwrap().code, 503);
    sim.dial(1, 0);
    sim.run(1_000);
    publish(&mut sim, 0, publisher, 1, &message("on time"));
    sim.run(1);
    assert_eq!(sim.client_frames(0, publisher).last().unwrap().code, 503, "the peer has not confirmed it yet");
    sim.run(2);
    assert_eq!(sim.client_frames(0, publisher).last().unwrap().code, 200);
    assert_eq!(texts(&sim.client_frames(1, subscriber)), ["on time"]);
}

/// Frames that are lost with a broken link lose no message.
#[test]
fn a_broken_link_loses_no_message() {
    let mut sim = Sim::with(3, |config| config.gossip.fanout = 1);
    sim.full_mesh();
    let subscriber = sim.subscriber(2);
    let publisher = sim.publisher(0);
    for n in 0..40 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        if n % 10 == 5 {
            sim.cut(n as usize / 10 % 2, 2);
        }
        sim.run(3);
        if n % 10 == 9 {
            sim.dial(2, n as usize / 10 % 2);
            sim.run(20);
        }
    }
    sim.run(5_000);
    let mut got = texts(&sim.client_frames(2, subscriber));
    got.sort_by_key(|text| text[1..].parse::<u32>().unwrap());
    assert_eq!(got, (0..40).map(|n| format!("m{n}")).collect::<Vec<_>>());
}

/// I-5: a subscriber that does not read misses messages and gets their number. Others are not affected.
#[test]
fn a_slow_subscriber_catches_up() {
    let mut sim = Sim::with(1, |config| {
        config.gossip.lane_depth_frames = 8;
        config.overlay.per_peer_rps = 500;
    });
    let slow = sim.subscriber(0);
    let quick = sim.subscriber(0);
    sim.stall(0, slow, true);
    let publisher = sim.publisher(0);
    for n in 0..30 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(2);
    }
    assert_eq!(texts(&sim.client_frames(0, quick)).len(), 30);
    sim.stall(0, slow, false);
    sim.run(100);
    let got = delivered(&sim.client_frames(0, slow));
    let missed: u32 = got.iter().map(|r| if let Record::Gap { missed, .. } = r { *missed } else { 0 }).sum();
    let received = got.iter().filter(|r| matches!(r, Record::Message { .. })).count();
    assert_eq!((missed, received), (0, 30));
}

#[test]
fn a_subscription_begins_where_it_is_told() {
    let mut sim = Sim::new(1);
    let witness = sim.subscriber(0);
    let publisher = sim.publisher(0);
    for n in 0..4 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(1_000);
    }
    let ids: Vec<MessageId> = delivered(&sim.client_frames(0, witness))
        .iter()
        .filter_map(
            |record| if let Record::Message { envelope, .. } = record { Some(envelope.id(TenantId(0))) } else { None },
        )
        .collect();
    let unknown = Some(MessageId([7; 32]));
    for (since_ms, after, want) in [
        (None, None, &[][..]),
        (Some(2_500), None, &["m2", "m3"]),
        (Some(2_500), Some(ids[0]), &["m1", "m2", "m3"]),
        (None, Some(ids[3]), &[]),
        (Some(1_500), unknown, &["m3"]),
        (None, unknown, &[]),
        (Some(6_000), None, &["m0", "m1", "m2", "m3"]), // the daemon hasn't run for so long, but nearly
        (Some(9_000), None, &["Gap { missed: 0, topic: Some(Topic(\"news\")) }", "m0", "m1", "m2", "m3"]),
    ] {
        let topics = vec![TOPIC.parse().unwrap()];
        let subscriber = sim.client_with_stream(0, &Operation::Subscribe { topics, since_ms, after });
        sim.run(100);
        assert_eq!(texts(&sim.client_frames(0, subscriber)), want, "{since_ms:?} {after:?}");
    }
}

/// P-4: a stream needs a capability token, and may do only what the token allows.
#[test]
fn a_start_without_a_token_gets_401() {
    let mut sim = Sim::new(1);
    let client = sim.client(0);
    let start = |corr_id, open: &Operation| {
        Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), corr_id, json(open))
    };
    let topic: overlay_protocol::identity::Topic = TOPIC.parse().unwrap();
    sim.client_starts(0, client, start(3, &Operation::publish(topic.clone())), None);
    sim.client_starts(0, client, start(5, &Operation::publish("other".parse().unwrap())), Some(sim.grant()));
    let foreign = Frame { tenant: TenantId(7), ..start(7, &Operation::publish(topic.clone())) };
    sim.client_starts(0, client, foreign, Some(sim.grant()));
    let gossip =
        Frame { app: AppProto::GOSSIP, payload: json(&Operation::Gossip {}), ..start(9, &Operation::publish(topic)) };
    sim.client_starts(0, client, gossip, Some(sim.grant()));
    sim.run(20);
    let codes: Vec<(u64, u16)> = sim.client_frames(0, client).iter().map(|f| (f.corr_id, f.code)).collect();
    assert_eq!(codes, [(1, 200), (3, 401), (5, 403), (7, 403), (9, 403)]);
}

/// I-6: shedding rejects writes and continues delivery. Draining ends subscriptions after their queued
/// messages.
#[test]
fn shedding_rejects_writes_and_draining_ends_subscriptions() {
    let mut sim = Sim::new(1);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("a"));
    sim.daemons[0].handle_readiness(ReadinessReport::default(), Shedding::ForLoad);
    publish(&mut sim, 0, publisher, 1, &message("b"));
    sim.daemons[0].handle_readiness(ReadinessReport::default(), Shedding::Off);
    sim.daemons[0].handle_drain();
    publish(&mut sim, 0, publisher, 1, &message("c"));
    sim.run(50);
    let codes: Vec<u16> = sim.client_frames(0, publisher).iter().map(|frame| frame.code).collect();
    assert_eq!(codes, [200, 200, 503, 503], "START, a, b, c");
    let last = sim.client_frames(0, subscriber);
    assert_eq!(
        (texts(&last), last.last().map(|f| (f.code, f.flags.has(Flags::END)))),
        (vec!["a".to_owned()], Some((503, true)))
    );
    assert!(sim.is_drained(0));
}

#[test]
fn a_silent_peer_loses_its_session_and_link() {
    let mut sim = Sim::new(2);
    sim.dial(0, 1);
    sim.run(100);
    sim.blackhole(0, 1);
    sim.run(40_000);
    assert_eq!((sim.daemons[0].connected_peers(), sim.daemons[0].cx.sessions.link_count()), (0, 0));
    assert_eq!(
        sim.rejected(0, Reason::Timeout) + sim.rejected(1, Reason::Timeout),
        1,
        "only the first daemon to notice counts it"
    );
}

#[test]
fn the_report_lists_every_session() {
    let mut sim = Sim::new(2);
    sim.dial(0, 1);
    sim.run(100);
    let client = sim.client(0);
    let start = Frame::new(Flags::REQ | Flags::START, AppProto::ADMIN, TenantId(0), 3, json(&Operation::Sessions {}));
    sim.client_starts(0, client, start, Some(sim.grant()));
    sim.run(20);
    let report: serde_json::Value = serde_json::from_slice(&sim.client_frames(0, client)[1].payload).unwrap();
    let kinds: Vec<_> =
        report["sessions"].as_array().unwrap().iter().map(|s| (s["kind"].clone(), s["peer"].clone())).collect();
    assert_eq!(kinds, [("peer".into(), "mesh-1".into()), ("local".into(), serde_json::Value::Null)]);
}

/// Messages accepted while a peer was away reach it, even if they are many more than its lane takes at
/// once or than the rate limit allows in a second.
#[test]
#[ignore = "takes long: tests/run cores"]
fn a_peer_gets_all_messages_after_a_long_absence() {
    let mut sim = Sim::with(3, |config| config.overlay.per_peer_rps = 500);
    sim.configure(|config| config.gossip.burst_frames = 1_024);
    sim.dial(0, 2);
    sim.run(100);
    let subscriber = sim.subscriber(1);
    let publisher = sim.publisher(0);
    for n in 0..6_000 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(2);
    }
    sim.dial(1, 0);
    sim.run(40_000);
    assert_eq!(texts(&sim.client_frames(1, subscriber)).len(), 6_000);
    assert_eq!(sim.daemons[1].gossip_stats().lost, 0);
}

/// I-9: an upload without progress does not count as a request in flight forever.
#[test]
fn f7_a_stalled_upload_is_rejected() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &begin(1_048_576, [0; 32]));
    sim.run(4_000);
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 1);
    sim.run(2_500);
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 0);
    let piece = overlay_protocol::record::Chunk { hash: [0; 32], index: 0, bytes: vec![0; 65_536].into() };
    publish(&mut sim, 0, publisher, 1, &Publish::Chunk(piece));
    publish(&mut sim, 0, publisher, 1, &message("after"));
    sim.run(50);
    let codes: Vec<u16> = sim.client_frames(0, publisher).iter().map(|frame| frame.code).collect();
    assert_eq!(codes, [200, 400, 200], "START, the rejection, and the stream continues");
}

/// A session that ends removes its own subscriptions and no others.
#[test]
fn subscriptions_end_with_their_session() {
    let mut sim = Sim::new(1);
    let gone = sim.subscriber(0);
    let stays = sim.subscriber(0);
    sim.daemons[0].handle_closed(gone);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("x"));
    sim.run(20);
    assert_eq!((texts(&sim.client_frames(0, gone)).len(), texts(&sim.client_frames(0, stays)).len()), (0, 1));
    sim.daemons[0].handle_closed(stays);
    assert!(sim.daemons[0].streams.subscriptions.topics.is_empty());
}

/// If a peer rejects the gossip stream for now, it is opened again later, and the peer gets all
/// messages.
#[test]
fn a_rejected_gossip_stream_is_retried() {
    let mut sim = Sim::new(2);
    sim.dial(0, 1);
    sim.reject_starts = true;
    sim.run(5_000);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("early"));
    sim.run(100);
    assert_eq!((sim.daemons[0].connected_peers(), sim.client_frames(0, publisher)[1].code), (1, 503));
    sim.reject_starts = false;
    sim.run(10_000);
    let subscriber = sim.subscriber(1);
    publish(&mut sim, 0, publisher, 1, &message("x"));
    sim.run(100);
    assert_eq!(texts(&sim.client_frames(1, subscriber)), ["x"]);
}

/// A lane of the smallest configurable size takes a message of the largest size.
#[test]
fn the_smallest_lane_takes_the_largest_message() {
    let mut sim = Sim::with(2, |config| config.gossip.lane_depth_frames = 8);
    sim.dial(0, 1);
    sim.run(100);
    let subscriber = sim.subscriber(1);
    let publisher = sim.publisher(0);
    let payload = Bytes::from(vec![5; 1_048_576]);
    let hash = overlay_protocol::message::digest(&payload);
    publish(&mut sim, 0, publisher, 1, &begin(1_048_576, hash));
    for piece in split_chunks(&payload, hash) {
        publish(&mut sim, 0, publisher, 1, &Publish::Chunk(piece));
    }
    sim.run(1_000);
    let chunks =
        delivered(&sim.client_frames(1, subscriber)).iter().filter(|record| matches!(record, Record::Chunk(_))).count();
    assert_eq!(chunks, 16);
}

/// I-9: neither unread rejections nor streams that ended count as requests in flight.
#[test]
fn unread_rejections_do_not_count_as_requests_in_flight() {
    let mut sim = Sim::new(1);
    let client = sim.publisher(0);
    let grant = sim.grant();
    let frame = |flags, corr_id| {
        Frame::new(
            Flags::REQ | flags,
            AppProto::PUBSUB,
            TenantId(0),
            corr_id,
            json(&Operation::publish(TOPIC.parse().unwrap())),
        )
    };
    for stream in 0..20 {
        sim.client_starts(0, client, frame(Flags::START, 5 + 2 * stream), Some(grant.clone()));
    }
    sim.run(100);
    sim.stall(0, client, true);
    for stream in 0..20 {
        sim.client_starts(0, client, frame(Flags::END, 5 + 2 * stream), None);
    }
    assert_eq!(sim.daemons[0].cx.sessions.get(client).unwrap().protocol.streams().count(), 1);
    for _ in 0..200 {
        publish(
            &mut sim,
            0,
            client,
            1,
            &Publish::Chunk(overlay_protocol::record::Chunk { hash: [0; 32], index: 0, bytes: vec![0; 1].into() }),
        );
    }
    assert_eq!((sim.daemons[0].cx.sessions.requests_in_flight(), sim.daemons[0].queue_utilization()), (0, 0));
}

/// One peer with many sessions leaves a link for every other configured peer.
#[test]
fn one_peer_cannot_take_every_link() {
    let mut sim = Sim::new(3);
    let clock = sim.clock();
    for n in 0..100 {
        let id = SessionId(1_000 + n);
        let principal = Principal::Certificate(sim.daemons[1].cx.identity.clone());
        assert!(sim.daemons[0].handle_open(
            id,
            NewSession {
                principal,
                dialed_peer: None,
                is_for_transfers: false,
                transport: Some(Transport::Tcp),
                key_exchange: "hybrid",
                address: None,
                handshake_deadline: START.after(3_000)
            },
            clock.now
        ));
        let daemon = DaemonHello::new("mesh-1", Incarnation(1_000 + n), overlay_protocol::record::VERSION);
        let hello = json(&Hello { daemon: Some(daemon), ..Hello::default() });
        sim.daemons[0].handle_frame(id, Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, hello), None, clock);
    }
    sim.dial(2, 0);
    sim.run(100);
    assert_eq!(sim.daemons[2].connected_peers(), 1);
    assert_eq!(sim.daemons[0].cx.sessions.link_count(), crate::gossip::MAX_LINKS);
}

/// Limits change while messages are sent: no accepted message is lost.
#[test]
fn changing_limits_loses_no_message() {
    let mut sim = Sim::with(6, |config| config.gossip.fanout = 5);
    sim.full_mesh();
    let subscribers: Vec<_> = (0..6).map(|daemon| sim.subscriber(daemon)).collect();
    let publisher = sim.publisher(0);
    for n in 0..40 {
        if n == 20 {
            sim.configure(|config| {
                config.gossip.fanout = 1;
                config.gossip.lane_depth_frames = 8;
                config.gossip.burst_frames = 64;
            });
        }
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(20);
    }
    sim.run(3_000);
    for (daemon, subscriber) in subscribers.into_iter().enumerate() {
        assert_eq!(texts(&sim.client_frames(daemon, subscriber)).len(), 40, "daemon {daemon}");
    }
}

/// I-9: a changed rate limit, lower or higher, applies to existing sessions.
#[test]
fn a_changed_rate_limit_applies_to_existing_sessions() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("the START has paid for this one"));
    let three = |sim: &mut Sim| (0..3).for_each(|_| publish(sim, 0, publisher, 1, &message("m")));
    sim.configure(|config| config.overlay.per_peer_rps = 1);
    three(&mut sim);
    assert_eq!(sim.rejected_after(0, Reason::Quota), 2, "one token of the bucket was left");
    sim.configure(|config| config.overlay.per_peer_rps = 200);
    sim.run(100);
    three(&mut sim);
    assert_eq!(sim.rejected_after(0, Reason::Quota), 2);
}

/// After a scale-down, a removed peer keeps its session while it may be draining, and loses it
/// afterwards. A peer that is added back gets a link again.
#[test]
fn a_removed_peer_may_drain() {
    let mut sim = Sim::new(3);
    sim.full_mesh();
    let mut table = sim.daemons[0].cx.peers.clone();
    let left: Vec<_> = table.iter().filter(|(_, peer)| peer.name != "mesh-2").map(|(_, peer)| peer.clone()).collect();
    table.update(&left);
    let everyone = sim.daemons[0].cx.peers.clone();
    let clock = sim.clock();
    sim.daemons[0].handle_peers(table.clone(), clock);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(2);
    publish(&mut sim, 2, publisher, 1, &message("still here"));
    sim.run(1_000);
    assert_eq!(texts(&sim.client_frames(0, subscriber)), ["still here"]);
    assert_eq!(sim.daemons[0].connected_peers(), 2);
    sim.run(40_000);
    assert_eq!(sim.daemons[0].connected_peers(), 1, "it is closed after the drain delay and timeout");
    sim.dial(2, 0);
    sim.run(200);
    assert_eq!(sim.daemons[0].connected_peers(), 1, "a new session of it is a client's");
    let clock = sim.clock();
    sim.daemons[0].handle_peers(everyone, clock);
    sim.run(200);
    assert_eq!(sim.daemons[0].connected_peers(), 2, "it is configured again");
    sim.cut(1, 2); // only this session is left
    sim.run(11_000);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(2);
    publish(&mut sim, 2, publisher, 1, &message("back"));
    sim.run(100);
    assert!(texts(&sim.client_frames(0, subscriber)).contains(&"back".to_owned()));
}

/// A peer that is removed and added back while it may drain keeps its session, also after the drain
/// timeout.
#[test]
fn a_peer_that_is_added_back_keeps_its_session() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let everyone = sim.daemons[0].cx.peers.clone();
    for table in [PeerTable::default(), everyone] {
        let clock = sim.clock();
        sim.daemons[0].handle_peers(table, clock);
        sim.run(1_000);
        assert_eq!(sim.daemons[0].connected_peers(), 1);
    }
    sim.run(60_000);
    assert!(sim.daemons[0].is_peer_connected(PeerIndex(0)) && sim.daemons[0].cx.sessions.len() == 1);
}

/// The same name with another identity is another peer: the old session is closed, and the new peer is
/// dialed.
#[test]
fn a_peer_with_another_identity_is_another_peer() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let everyone = sim.daemons[0].cx.peers.clone();
    let mut table = everyone.clone();
    let (_, peer) = everyone.iter().next().unwrap();
    let other = "spiffe://td/ns/a/overlaynode/other".parse().unwrap();
    table.update(&[overlay_protocol::config::Peer { identity: other, ..peer.clone() }]);
    let clock = sim.clock();
    sim.daemons[0].handle_peers(table, clock);
    assert!(!sim.daemons[0].is_peer_connected(PeerIndex(0)), "at once, so that it is dialed");
    sim.run(100);
    assert_eq!((sim.daemons[0].connected_peers(), sim.daemons[0].cx.sessions.len()), (0, 0));
    let clock = sim.clock();
    sim.daemons[0].handle_peers(everyone, clock);
    sim.dial(0, 1);
    sim.run(200);
    assert!(sim.daemons[0].is_peer_connected(PeerIndex(0)));
}
