//! Clients with a valid token, and peers, that use all they may to harm others.

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::message::{Envelope, MessageId, Origin, PublisherId};
use overlay_protocol::record::{Label, Range};

use super::*;

/// M1: subscriptions take memory. Sessions open as many streams as they may, each with the longest
/// topics. They are rejected once the budget is used up, and ended streams release their memory.
#[test]
#[ignore = "takes long: tests/run cores"]
fn m1_subscriptions_count_against_the_memory_budget() {
    let mut sim = Sim::with(1, |config| {
        config.overlay.memory_bytes = 16 << 20;
        config.gossip.store_bytes = 1 << 20;
        config.overlay.per_peer_rps = 100_000;
        config.overlay.rps = 100_000;
    });
    let topics = |n: u64| -> Vec<TopicFilter> {
        (0..64).map(|topic| format!("{n:03}-{topic:02}-{}", "x".repeat(240)).parse().unwrap()).collect()
    };
    let grant = sim.grant_with(sim::SIGNED_BY, |claims| claims.subscribe = vec![TopicFilter::all()]);
    sim.run(1_000);
    let mut codes = Vec::new();
    let unused = sim.daemons[0].cx.gossip.memory();
    let clients: Vec<SessionId> = (0..8).map(|_| sim.client(0)).collect();
    for client in &clients {
        for n in 0..200 {
            let open = Operation::subscribe(topics(n));
            let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), 3 + 2 * n, json(&open));
            sim.client_starts(0, *client, start, Some(grant.clone()));
            sim.run(1);
        }
        codes.extend(sim.client_frames(0, *client).iter().skip(1).map(|frame| frame.code));
    }
    let opened = codes.iter().filter(|code| **code == 200).count();
    assert!((200..400).contains(&opened) && codes.len() == 1_600, "{opened} of {}", codes.len());
    assert!(codes.iter().all(|code| [200, 503].contains(code)));
    assert!(sim.daemons[0].memory_used() <= 16 << 20);
    let ended = Frame::new(Flags::REQ | Flags::END, AppProto::PUBSUB, TenantId(0), 3, Bytes::new());
    let before = sim.daemons[0].memory_used();
    sim.client_starts(0, clients[0], ended, None);
    sim.run(5);
    assert!(sim.daemons[0].memory_used() + 30_000 < before);
    clients.into_iter().for_each(|client| sim.daemons[0].handle_closed(client));
    // No worker takes the events for objects here.
    sim.daemons[0].poll_object_events();
    sim.run(1_000);
    assert_eq!(sim.daemons[0].memory_used(), unused);
}

/// The session of a daemon with its only peer, and the stream on which that peer sends gossip.
fn gossip_in(sim: &Sim, daemon: usize) -> (SessionId, u64) {
    let streams = |(id, state): (SessionId, &SessionState)| {
        state.protocol.streams().find(|(_, s)| matches!(s.kind, StreamKind::GossipIn)).map(|(corr_id, _)| (id, corr_id))
    };
    sim.daemons[daemon].cx.sessions.iter().find_map(streams).unwrap()
}

fn peer_sends(sim: &mut Sim, daemon: usize, record: &Record) {
    let (id, corr_id) = gossip_in(sim, daemon);
    let frame = Frame::new(Flags::REQ, AppProto::GOSSIP, TenantId(0), corr_id, record.encode());
    sim.client_starts(daemon, id, frame, None);
}

/// G3, F6: a peer that floods with well-formed records of any kind is read more and more slowly, but
/// not closed. A peer that sends as much as its token bucket allows is not slowed.
#[test]
#[ignore = "takes long: tests/run cores"]
fn f6_a_flooding_peer_is_throttled_and_an_honest_one_is_not() {
    let acknowledge = |n: u64| {
        let ids = (0..1_024).map(|id| MessageId(blake3::hash(&[n, id].map(u64::to_be_bytes).concat()).into()));
        Record::Ack(ids.collect())
    };
    let want = |n: u64| Record::Want(vec![Range { origin: Incarnation(7), after: n, last: n + 1 }]);
    for flood in [acknowledge as fn(u64) -> Record, want, |_| Record::Prune(Incarnation(7))] {
        let mut sim = Sim::with(2, |config| config.gossip.burst_frames = 256);
        sim.full_mesh();
        let (id, _) = gossip_in(&sim, 0);
        let mut until = Millis(0);
        let mut read = 0_u64;
        for n in 0..20_000 {
            if sim.clock().now >= until {
                peer_sends(&mut sim, 0, &flood(n));
                read += 1;
            }
            if n % 20 == 0 {
                sim.run(1);
                until = sim.paused(0, id).unwrap_or(until);
            }
        }
        assert!(until > Millis(0) && read < 6_000, "{read} of 20 a millisecond");
        assert_eq!((sim.daemons[0].connected_peers(), sim.rejected(0, Reason::Quota)), (1, 0));
    }
    let mut sim = Sim::with(2, |config| {
        config.overlay.per_peer_rps = 10_000;
        config.overlay.rps = 10_000;
    });
    sim.full_mesh();
    let publisher = sim.publisher(1);
    for n in 0..4_000 {
        publish(&mut sim, 1, publisher, 1, &message(format!("m{n}")));
        sim.run(1);
    }
    let (id, _) = gossip_in(&sim, 0);
    assert_eq!(sim.paused(0, id), None);
}

fn start(corr_id: u64, open: &Operation) -> Frame {
    Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), corr_id, json(open))
}

fn accepted(sim: &Sim, client: SessionId) -> usize {
    let answers = sim.client_frames(0, client);
    answers
        .iter()
        .filter(|frame| frame.flags.has(Flags::RESP) && frame.code == 200 && frame.payload.len() == 32)
        .count()
}

/// I-9, P-2: clients without a token use up their own rate limit, not the daemon's.
#[test]
fn clients_without_a_token_do_not_use_up_the_rate_limit() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    let clients: Vec<SessionId> = (0..5).map(|_| sim.client(0)).collect();
    let open = Operation::publish(TOPIC.parse().unwrap());
    for n in 0..1_000 {
        for client in &clients {
            sim.client_sends_frame(0, *client, start(3 + 2 * n, &open), None);
        }
        if n % 10 == 0 {
            publish(&mut sim, 0, publisher, 1, &message("m"));
        }
        sim.run(1);
    }
    assert_eq!(accepted(&sim, publisher), 100);
    assert_eq!(
        (sim.daemons[0].connected_peers(), sim.daemons[0].cx.sessions.len()),
        (0, 6),
        "no session is closed for useless frames"
    );
}

/// F7, I-9: uploads whose chunks arrive as slowly as allowed do not take the whole quota of requests in
/// flight. Others publish and subscribe, and the daemon stays ready.
#[test]
fn f7_slow_uploads_leave_quota_for_others() {
    let mut sim = Sim::new(1);
    let slow: Vec<SessionId> = (0..20).map(|_| sim.client(0)).collect();
    let open = Operation::publish(TOPIC.parse().unwrap());
    let begin = Publish::begin(65_537, [1; 32]).encode();
    for client in &slow {
        for corr_id in (3..67).step_by(2) {
            let grant = sim.grant();
            sim.client_sends_frame(0, *client, start(corr_id, &open), Some(grant));
            sim.run(3);
            let frame = Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(0), corr_id, begin.clone());
            sim.client_sends_frame(0, *client, frame, None);
        }
    }
    assert!(
        (200..=256).contains(&sim.daemons[0].cx.sessions.requests_in_flight()),
        "{}",
        sim.daemons[0].cx.sessions.requests_in_flight()
    );
    assert!(sim.daemons[0].queue_utilization() <= 50);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("m"));
    sim.run(20);
    assert_eq!((accepted(&sim, publisher), texts(&sim.client_frames(0, subscriber)).len()), (1, 1));
    sim.run(7_000);
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 0);
}

/// F8: the name in a stranger's HELLO is kept while its session lives, in case it becomes a peer. So
/// its length is limited.
#[test]
fn f8_daemon_names_are_bounded() {
    let mut sim = Sim::new(1);
    for (len, sessions) in [(63, 1), (64, 1), (16_000, 1)] {
        let principal = Principal::Certificate("spiffe://example.org/ns/a/overlaynode/stranger".parse().unwrap());
        let daemon = DaemonHello::new("x".repeat(len), Incarnation(9), overlay_protocol::record::VERSION);
        sim.client_as(0, principal, &Hello { daemon: Some(daemon), ..Hello::default() });
        sim.run(5);
        assert_eq!(sim.daemons[0].cx.sessions.len(), sessions, "{len}");
    }
}

/// S5: just before a daemon stops, it accepts messages and pushes them to one peer, which forwards
/// nothing. The other peers, which were to ask for them, still get them.
#[test]
fn s5_a_peer_that_forwards_nothing_loses_no_message_at_shutdown() {
    let mut sim = Sim::with(3, |config| config.gossip.fanout = 1);
    sim.dial(0, 1); // first, so its link is eager; it has no other peer to forward to
    sim.run(100);
    sim.dial(0, 2);
    sim.run(500);
    let subscriber = sim.subscriber(2);
    let publisher = sim.publisher(0);
    for n in 0..20 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
    }
    assert_eq!(accepted(&sim, publisher), 0);
    sim.daemons[0].handle_drain();
    while !sim.is_drained(0) {
        sim.run(1);
    }
    sim.daemons[0].handle_shutdown();
    sim.run(50);
    assert_eq!(accepted(&sim, publisher), 20);
    assert_eq!(texts(&sim.client_frames(2, subscriber)).len(), 20);
}

/// P-2, I-9: sessions that open no stream, since they have no token, are closed for clients that do.
/// Sessions with a stream and new sessions stay.
#[test]
fn sessions_without_a_stream_are_closed_for_new_clients() {
    let mut sim = Sim::with(1, |config| config.overlay.max_sessions = 10);
    let subscriber = sim.subscriber(0);
    let idle: Vec<SessionId> = (0..9).map(|_| sim.client(0)).collect();
    sim.run(100);
    let early = sim.client(0);
    sim.run(100);
    assert_eq!(sim.client_frames(0, early)[0].code, 429, "new sessions may be about to open a stream");
    sim.run(3_000);
    let publishers: Vec<SessionId> = (0..9).map(|_| sim.publisher(0)).collect();
    sim.run(100);
    assert!(idle.iter().all(|id| sim.daemons[0].cx.sessions.get(*id).is_none()));
    assert_eq!((sim.daemons[0].cx.sessions.len(), sim.rejected(0, Reason::Quota)), (10, 10));
    publishers.iter().for_each(|client| publish(&mut sim, 0, *client, 1, &message("m")));
    sim.run(4_000);
    let late = sim.client(0);
    sim.run(100);
    assert_eq!(sim.client_frames(0, late)[0].code, 429, "every session has a stream");
    assert_eq!(texts(&sim.client_frames(0, subscriber)).len(), 9);
}

/// I-6: a session whose stream has ended stays until its queued messages are sent.
#[test]
fn a_session_with_queued_messages_is_not_idle() {
    let mut sim = Sim::with(1, |config| config.overlay.max_sessions = 2);
    let subscriber = sim.subscriber(0);
    let publisher = sim.publisher(0);
    sim.run(100);
    sim.stall(0, subscriber, true);
    for n in 0..5 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(10);
    }
    let stream = sim.daemons[0].cx.sessions.get(subscriber).unwrap().protocol.streams().next().unwrap().0;
    let end = Frame::new(Flags::REQ | Flags::END, AppProto::PUBSUB, TenantId(0), stream, Bytes::new());
    sim.client_starts(0, subscriber, end, None);
    sim.run(4_000);
    assert_eq!(sim.daemons[0].cx.sessions.get(subscriber).unwrap().protocol.streams().count(), 0);
    let early = sim.client(0);
    sim.run(100);
    sim.stall(0, subscriber, false);
    sim.run(100);
    assert_eq!(texts(&sim.client_frames(0, subscriber)).len(), 5);
    let late = sim.client(0);
    sim.run(100);
    assert_eq!((sim.client_frames(0, early)[0].code, sim.client_frames(0, late)[0].code), (429, 200));
}

/// I-5: a peer sends more messages to forward than the lanes take. Messages of this daemon's own
/// clients still find capacity: they got 200, and nobody else has them.
#[test]
fn g1_a_flooding_peer_leaves_room_for_local_messages() {
    let mut sim = Sim::with(3, |config| config.gossip.burst_frames = 64);
    sim.dial(1, 0);
    sim.run(10);
    let (flooder, stream) = gossip_in(&sim, 0);
    sim.dial(2, 0);
    sim.run(100);
    let publisher = sim.publisher(0);
    let subscriber = sim.subscriber(2);
    sim.run(100);
    let payload = Bytes::from_static(b"flood");
    let mut previous = MessageId::NONE;
    let mut number = 0;
    for n in 0..600 {
        for _ in 0..10 {
            number += 1;
            let envelope = Envelope {
                attributes: 0,
                topic: TOPIC.parse().unwrap(),
                publisher: PublisherId([7; 16]),
                number,
                previous,
                headers: Bytes::new(),
                size: 5,
                hash: overlay_protocol::message::digest(&payload),
            };
            previous = envelope.id(TenantId(0));
            let origin = Origin { daemon: Incarnation(77), time_ms: 0 };
            let record = Record::Message { origin, envelope: envelope.into(), payload: payload.clone() };
            let label = Label { serial: Serial { origin: origin.daemon, number }, continues: true };
            let record = Record::Numbered(label, record.encode());
            let frame = Frame::new(Flags::REQ, AppProto::GOSSIP, TenantId(0), stream, record.encode());
            sim.client_starts(0, flooder, frame, None);
        }
        if n % 10 == 0 {
            publish(&mut sim, 0, publisher, 1, &message(format!("own {n}")));
        }
        sim.run(10);
    }
    sim.run(10_000);
    let accepted = sim.client_frames(0, publisher).iter().filter(|f| f.code == 200).count() - 1;
    let got = texts(&sim.client_frames(2, subscriber));
    let own = got.iter().filter(|text| text.starts_with("own")).count();
    assert_eq!((accepted, own), (60, 60), "of {} in all", got.len());
    assert!(sim.daemons[2].gossip_stats().grafts > 0, "the flood was so small that all of it was pushed");
}
