//! Streams and their tokens: how streams end when a token expires, and how they continue with a new
//! one.

use std::sync::Arc;

use overlay_protocol::counts::Serial;
use overlay_protocol::grant::{Claims, SignedBy, TokenKey};
use overlay_protocol::record::{Chunk, Label};
use proptest::prelude::*;

use super::sim::{SIGNED_BY, UNIX_MS};
use super::*;

const END: u16 = 1;

/// Status, stream id and END flag of every response.
fn answers(frames: &[Frame]) -> Vec<(u16, u64, u16)> {
    let answers = frames.iter().filter(|frame| frame.flags.has(Flags::RESP));
    answers.map(|frame| (frame.code, frame.corr_id, u16::from(frame.flags.has(Flags::END)))).collect()
}

fn until(seconds: u64) -> impl Fn(&mut Claims) {
    move |claims| claims.exp = UNIX_MS / 1_000 + seconds
}

fn renewal(old: u64, new: u64) -> Frame {
    let open = json(&Operation::Renew { stream: old });
    Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), new, open)
}

fn subscribe() -> Operation {
    Operation::subscribe(vec![TOPIC.parse().unwrap()])
}

fn publishing() -> Operation {
    Operation::publish(TOPIC.parse().unwrap())
}

/// Sends on the given stream; the simulator's own method always uses stream 3.
fn send(sim: &mut Sim, client: SessionId, corr_id: u64, record: &Publish) {
    let frame = Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(0), corr_id, record.encode());
    sim.client_sends_frame(0, client, frame, None);
}

/// M1: a token's lists may be long, and no memory budget counts them. So streams do not keep them.
#[test]
fn m1_streams_do_not_keep_their_tokens() {
    let mut sim = Sim::new(1);
    let claims = Arc::new(sim.claims());
    let grant = || Grant::new(Arc::clone(&claims), SIGNED_BY, &claims.aud, &Principal::Local, UNIX_MS).unwrap();
    for open in [publishing(), subscribe()] {
        let client = sim.client_with_grant(0, &open, grant());
        sim.client_starts(0, client, renewal(3, 5), Some(grant()));
        sim.run(1);
        assert_eq!(answers(&sim.client_frames(0, client)), [(200, 3, 0), (200, 5, 0), (200, 3, END)]);
    }
    assert_eq!(Arc::strong_count(&claims), 1);
}

/// K1: a token that expires ends its stream, of whatever kind, at that time and not before. Nothing is
/// left of it.
#[test]
fn k1_expiry_ends_every_kind_of_stream() {
    let mut sim = Sim::new(2);
    sim.peers_expire = UNIX_MS / 1_000 + 10;
    sim.dial(1, 0);
    sim.run(100);
    let grant = sim.grant_with(SIGNED_BY, until(10));
    let clients = [subscribe(), publishing()].map(|open| sim.client_with_grant(0, &open, grant.clone()));
    let gossip_in = |sim: &Sim| {
        let streams = sim.daemons[0].cx.sessions.iter().flat_map(|(_, state)| state.protocol.streams());
        streams.filter(|(_, stream)| matches!(stream.kind, StreamKind::GossipIn)).count()
    };
    let left = 9_999 - sim.elapsed_ms();
    sim.run(left);
    assert_eq!((sim.daemons[0].streams.tokens.len(), gossip_in(&sim)), (3, 1), "a millisecond before the expiry");
    sim.run(1);
    assert_eq!((sim.daemons[0].streams.tokens.len(), gossip_in(&sim)), (0, 0));
    sim.run(1);
    for client in clients {
        assert_eq!(answers(&sim.client_frames(0, client)), [(200, 3, 0), (401, 3, END)]);
    }
    assert!(sim.daemons[0].streams.subscriptions.topics.is_empty());
    let publisher = clients[1];
    send(&mut sim, publisher, 3, &message("late"));
    sim.run(10);
    assert_eq!(answers(&sim.client_frames(0, publisher)).len(), 2, "frames sent before the END arrived are ignored");
    sim.peers_expire = u64::MAX / 1_000;
    sim.run(15_000);
    assert_eq!(gossip_in(&sim), 1, "the peer opens a new stream with its new token");
}

/// K1: messages queued for a subscriber when its token expires are sent completely before the END.
#[test]
fn k1_queued_messages_come_before_the_end() {
    let mut sim = Sim::new(1);
    let reader = sim.client_with_grant(0, &subscribe(), sim.grant_with(SIGNED_BY, until(10)));
    let publisher = sim.publisher(0);
    sim.stall(0, reader, true);
    let payload = Bytes::from(vec![5; 100_000]);
    let hash = overlay_protocol::message::digest(&payload);
    publish(&mut sim, 0, publisher, 3, &Publish::begin(100_000, hash));
    split_chunks(&payload, hash).for_each(|piece| publish(&mut sim, 0, publisher, 3, &Publish::Chunk(piece)));
    (0..20).for_each(|n| publish(&mut sim, 0, publisher, 3, &message(format!("m{n}"))));
    sim.run(10_100);
    sim.stall(0, reader, false);
    sim.run(100);
    let frames = sim.client_frames(0, reader);
    assert_eq!(delivered(&frames).len(), 3 + 20);
    assert_eq!(answers(&frames[frames.len() - 1..]), [(401, 3, END)], "the END is the last frame");
}

/// K1: the system's clock jumps. If it jumps past the expiry, the stream ends within a second. If it
/// jumps back, the stream continues until the new clock reaches the expiry.
#[test]
fn k1_streams_end_within_a_second_of_a_clock_jump() {
    for (step, ends_by_ms) in [(86_400_000, 1_001), (0, 10_001), (-5_000, 15_001)] {
        let mut sim = Sim::new(1);
        let reader = sim.client_with_grant(0, &subscribe(), sim.grant_with(SIGNED_BY, until(10)));
        sim.unix_zero = UNIX_MS.checked_add_signed(step).unwrap();
        let earlier = if step > 0 { 0 } else { ends_by_ms - 10 - sim.elapsed_ms() };
        sim.run(earlier);
        assert_eq!(answers(&sim.client_frames(0, reader)), [(200, 3, 0)], "{step}");
        let rest = ends_by_ms - earlier;
        sim.run(rest);
        assert_eq!(answers(&sim.client_frames(0, reader)), [(200, 3, 0), (401, 3, END)], "{step}");
    }
}

/// K1: removing a key ends the streams that it allowed, and no others. A START that was verified before
/// the removal and is handled after it opens nothing.
#[test]
fn k1_removing_a_key_ends_its_streams() {
    let mut sim = Sim::new(1);
    let other = SignedBy { key: TokenKey([8; 32]), ..SIGNED_BY };
    let grants = [SIGNED_BY, other].map(|by| sim.grant_with(by, |_| {}));
    let [removed, stays] = grants.clone().map(|grant| sim.client_with_grant(0, &subscribe(), grant));
    sim.daemons[0].handle_keys(2, [other.key].into());
    sim.run(1);
    assert_eq!(answers(&sim.client_frames(0, removed)), [(200, 3, 0), (401, 3, END)]);
    assert_eq!(answers(&sim.client_frames(0, stays)), [(200, 3, 0)]);
    assert_eq!(sim.rejected(0, Reason::Auth), 1);
    for (grant, want) in grants.into_iter().zip([401, 200]) {
        let late = sim.client_with_grant(0, &subscribe(), grant);
        assert_eq!(answers(&sim.client_frames(0, late))[0].0, want);
    }
    // Verified with a newer set of keys than the daemon has.
    let newer = SignedBy { key: TokenKey([9; 32]), generation: 3 };
    let early = sim.client_with_grant(0, &subscribe(), sim.grant_with(newer, |_| {}));
    sim.daemons[0].handle_keys(3, [other.key, newer.key].into());
    sim.run(1);
    assert_eq!(answers(&sim.client_frames(0, early)), [(200, 3, 0)]);
}

/// A closed stream and a closed session leave no token deadline behind.
#[test]
fn closed_streams_leave_no_token_deadline() {
    let mut sim = Sim::new(1);
    let ended = sim.subscriber(0);
    let closed = sim.publisher(0);
    assert_eq!(sim.daemons[0].streams.tokens.len(), 2);
    let end = Frame::new(Flags::REQ | Flags::END, AppProto::PUBSUB, TenantId(0), 3, Bytes::new());
    sim.client_sends(0, ended, end);
    assert_eq!(sim.daemons[0].streams.tokens.len(), 1);
    sim.daemons[0].handle_closed(closed);
    assert_eq!(sim.daemons[0].streams.tokens.len(), 0);
}

/// A renewed subscription misses and repeats nothing, whatever was queued. Frames with the old stream
/// id come before its END, and the old token's expiry no longer matters.
#[test]
fn a_renewed_subscription_misses_nothing() {
    let mut sim = Sim::new(1);
    let reader = sim.client_with_grant(0, &subscribe(), sim.grant_with(SIGNED_BY, until(10)));
    let publisher = sim.publisher(0);
    sim.stall(0, reader, true);
    for n in 0..30 {
        publish(&mut sim, 0, publisher, 3, &message(format!("m{n}")));
        sim.run(1);
        if n == 15 {
            let grant = sim.grant_with(SIGNED_BY, until(20));
            sim.client_starts(0, reader, renewal(3, 5), Some(grant));
        }
    }
    sim.run(11_000);
    sim.stall(0, reader, false);
    sim.run(100);
    let frames = sim.client_frames(0, reader);
    assert_eq!(texts(&frames), (0..30).map(|n| format!("m{n}")).collect::<Vec<_>>());
    assert_eq!(answers(&frames), [(200, 3, 0), (200, 5, 0), (200, 3, END)]);
    let end = frames.iter().position(|f| f.corr_id == 3 && f.flags.has(Flags::END)).unwrap();
    assert!(frames[end..].iter().all(|f| f.corr_id == 5 || f.flags.has(Flags::END)));
    sim.run(9_000);
    assert_eq!(answers(&sim.client_frames(0, reader)).last(), Some(&(401, 5, END)), "the new token expires");
}

/// A subscription that is behind catches up on the new stream.
#[test]
fn a_slow_subscription_catches_up_on_the_renewed_stream() {
    let mut sim = Sim::with(1, |config| config.gossip.lane_depth_frames = 8);
    let reader = sim.subscriber(0);
    let publisher = sim.publisher(0);
    sim.stall(0, reader, true);
    for n in 0..20 {
        publish(&mut sim, 0, publisher, 3, &message(format!("m{n}")));
        sim.run(1);
    }
    let grant = sim.grant();
    sim.client_starts(0, reader, renewal(3, 5), Some(grant));
    sim.stall(0, reader, false);
    sim.run(100);
    let frames = sim.client_frames(0, reader);
    let missed: u32 =
        delivered(&frames).iter().map(|r| if let Record::Gap { missed, .. } = r { *missed } else { 0 }).sum();
    let messages = delivered(&frames).iter().filter(|r| matches!(r, Record::Message { .. })).count();
    assert_eq!((messages, missed, frames.last().unwrap().corr_id), (20, 0, 5));
}

/// A publisher renews its stream between two chunks. It continues with the next chunk, and the response
/// comes on the new stream.
#[test]
fn an_upload_continues_after_a_renewal() {
    let mut sim = Sim::new(1);
    let reader = sim.subscriber(0);
    let publisher = sim.client_with_grant(0, &publishing(), sim.grant_with(SIGNED_BY, until(10)));
    let payload = Bytes::from(vec![5; 200_000]);
    let hash = overlay_protocol::message::digest(&payload);
    let chunks: Vec<Chunk> = split_chunks(&payload, hash).collect();
    send(&mut sim, publisher, 3, &Publish::begin(200_000, hash));
    send(&mut sim, publisher, 3, &Publish::Chunk(chunks[0].clone()));
    let grant = sim.grant_with(SIGNED_BY, until(60));
    sim.client_starts(0, publisher, renewal(3, 5), Some(grant));
    chunks[1..].iter().for_each(|chunk| send(&mut sim, publisher, 5, &Publish::Chunk(chunk.clone())));
    sim.run(100);
    assert_eq!(answers(&sim.client_frames(0, publisher)), [(200, 3, 0), (200, 5, 0), (200, 3, END), (200, 5, 0)]);
    assert_eq!(delivered(&sim.client_frames(0, reader)).len(), 1 + chunks.len());
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 0);
}

/// F10, K2: a rejected renewal leaves the old stream unchanged.
#[test]
fn f10_a_rejected_renewal_keeps_the_old_stream() {
    let other = TenantId(5);
    let renew = renewal;
    let end = |frame: Frame| Frame { flags: frame.flags | Flags::END, ..frame };
    type Change = fn(&mut Claims);
    let none: Change = |_| {};
    let table: [(&str, Frame, Change, u16); 8] = [
        ("another topic", renew(3, 5), |c| c.subscribe = vec!["other".parse().unwrap()], 403),
        ("another action", renew(3, 5), |c| c.subscribe = vec![], 403),
        ("another tenant's token", renew(3, 5), |c| c.tenants = vec![TenantId(5)], 403),
        ("another tenant", Frame { tenant: other, ..renew(3, 5) }, |c| c.tenants = vec![TenantId(5)], 400),
        ("another protocol", Frame { app: AppProto::GOSSIP, ..renew(3, 5) }, none, 400),
        ("no such stream", renew(1, 5), none, 404),
        ("its own stream", renew(5, 5), none, 404),
        ("a START with END", end(renew(3, 5)), none, 400),
    ];
    for (case, start, change, want) in table {
        let mut sim = Sim::with(1, |config| config.overlay.tenants = vec![TenantId(0), TenantId(5)]);
        let reader = sim.subscriber(0);
        let publisher = sim.publisher(0);
        let grant = sim.grant_with(SIGNED_BY, change);
        sim.client_starts(0, reader, start, Some(grant));
        publish(&mut sim, 0, publisher, 3, &message("still"));
        sim.run(10);
        let frames = sim.client_frames(0, reader);
        assert_eq!(answers(&frames), [(200, 3, 0), (want, 5, END)], "{case}");
        assert!(texts(&frames) == ["still"] && frames.iter().filter(|f| f.corr_id == 3).count() == 2, "{case}");
        assert_eq!(sim.daemons[0].streams.tokens.len(), 2, "{case}");
    }
}

/// F10: a stream has the tenant of its START. A frame that names another one is rejected, whoever sends
/// it and whatever its token allows. The same message sent under another tenant is another message,
/// which nobody accepted.
#[test]
fn f10_a_stream_keeps_its_tenant() {
    let tenants = [TenantId(0), TenantId(5)];
    let mut sim = Sim::with(2, |config| config.overlay.tenants = tenants.to_vec());
    sim.full_mesh();
    let both = sim.grant_with(SIGNED_BY, |claims| claims.tenants = vec![TenantId(0), TenantId(5)]);
    let readers = tenants.map(|tenant| {
        let client = sim.client(0);
        let open = json(&subscribe());
        let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, tenant, 3, open);
        sim.client_starts(0, client, start, Some(both.clone()));
        client
    });
    let received = |sim: &Sim| readers.map(|reader| texts(&sim.client_frames(0, reader)));
    // A publisher whose token allows both tenants.
    let publisher = sim.client_with_grant(0, &publishing(), both.clone());
    let record = |text: &str| message(text.to_owned()).encode();
    let clock = sim.clock();
    let relabelled = Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(5), 3, record("relabelled"));
    sim.daemons[0].handle_frame(publisher, relabelled, None, clock);
    sim.run(20);
    assert_eq!(answers(&sim.client_frames(0, publisher)), [(200, 3, 0), (400, 3, 0)]);
    assert_eq!(received(&sim), [vec![], Vec::<String>::new()]);
    send(&mut sim, publisher, 3, &message("honest"));
    sim.run(20);
    assert_eq!(received(&sim), [vec!["honest".to_owned()], vec![]]);
    // A peer whose token allows tenant 0 only. It tries the gossip stream, and one that it did not
    // open.
    let peer = sim.daemons[0].cx.sessions.iter().find(|(_, state)| state.peer().is_some()).map(|(id, _)| id).unwrap();
    let stream = sim.daemons[0]
        .cx
        .sessions
        .get(peer)
        .unwrap()
        .protocol
        .streams()
        .find(|(_, s)| matches!(s.kind, StreamKind::GossipIn));
    let corr_id = stream.map(|(corr_id, _)| corr_id).unwrap();
    let event = sim.client_frames(0, readers[0]).iter().find(|f| f.flags.has(Flags::EVENT)).unwrap().payload.clone();
    let Some(Record::Message { envelope, payload, origin }) = Record::decode(event) else { panic!("a message") };
    let before = envelope.id(TenantId(0));
    assert_ne!(before, envelope.id(TenantId(5)), "the id depends on the tenant");
    let clock = sim.clock();
    for (tenant, corr_id) in [(5, corr_id), (5, 999)] {
        let record = Record::Message { origin, envelope: envelope.clone(), payload: payload.clone() }.encode();
        let label = Label { serial: Serial { origin: origin.daemon, number: 99 }, continues: false };
        let record = Record::Numbered(label, record).encode();
        let frame = Frame::new(Flags::REQ, AppProto::GOSSIP, TenantId(tenant), corr_id, record);
        sim.daemons[0].handle_frame(peer, frame, None, clock);
    }
    sim.run(50);
    assert_eq!(received(&sim), [vec!["honest".to_owned()], vec![]]);
    assert_eq!(sim.daemons[0].cx.sessions.queued(readers[1]).0, 0);
    assert!(sim.rejected(0, Reason::Protocol) >= 2, "{}", sim.rejected(0, Reason::Protocol));
}

/// Peers renew their gossip streams when their token file changes. No message is lost or repeated
/// meanwhile, and the old streams end.
#[test]
fn renewing_gossip_streams_loses_no_message() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let publisher = sim.publisher(0);
    let reader = sim.subscriber(1);
    for n in 0..100 {
        if n % 20 == 10 {
            for daemon in &mut sim.daemons[..2] {
                daemon.handle_token(PeerToken(format!("token {n}").into()));
            }
        }
        publish(&mut sim, 0, publisher, 3, &message(format!("m{n}")));
        sim.run(if n % 3 == 0 { 0 } else { 10 });
    }
    sim.run(10);
    assert_eq!(texts(&sim.client_frames(1, reader)), (0..100).map(|n| format!("m{n}")).collect::<Vec<_>>());
    sim.run(1_000);
    assert_eq!(texts(&sim.client_frames(1, reader)).len(), 100, "no message is repeated later");
    for daemon in &sim.daemons {
        let peer = daemon.cx.sessions.iter().map(|(_, state)| state).find(|state| state.peer().is_some()).unwrap();
        assert_eq!(peer.protocol.streams().count(), 2, "one stream in each direction");
        let current = peer.protocol.streams().find(|(_, stream)| stream.opened_here).unwrap().1;
        assert!(matches!(current.kind, StreamKind::GossipOut { token_generation: 5, renews: None }), "{current:?}");
    }
}

/// A peer rejects a renewal for now. Gossip continues on the old stream, what was already sent on the
/// new one is repaired, and the renewal is retried.
#[test]
fn gossip_continues_on_the_old_stream_after_a_rejected_renewal() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    let publisher = sim.publisher(0);
    let reader = sim.subscriber(1);
    sim.reject_starts = true;
    sim.daemons[0].handle_token(PeerToken("another".into()));
    for n in 0..20 {
        publish(&mut sim, 0, publisher, 3, &message(format!("m{n}")));
        sim.run(1);
    }
    sim.run(2_000);
    let mut got = texts(&sim.client_frames(1, reader));
    got.sort_by_key(|text| text[1..].parse::<u32>().unwrap());
    assert_eq!(got, (0..20).map(|n| format!("m{n}")).collect::<Vec<_>>());
    sim.reject_starts = false;
    sim.run(12_000);
    let peer = sim.daemons[0].cx.sessions.iter().map(|(_, state)| state).find(|state| state.peer().is_some()).unwrap();
    let ours: Vec<_> = peer.protocol.streams().filter(|(_, stream)| stream.opened_here).map(|(_, s)| &s.kind).collect();
    assert!(matches!(ours[..], [StreamKind::GossipOut { token_generation: 1, renews: None }]), "{ours:?}");
}

/// A step of a subscription, its publisher or its reader.
#[derive(Clone, Copy, Debug)]
enum Step {
    Publish,
    PublishChunks,
    Stall(bool),
    Renew,
    Run(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => Just(Step::Publish),
        1 => Just(Step::PublishChunks),
        2 => any::<bool>().prop_map(Step::Stall),
        2 => Just(Step::Renew),
        2 => (0..5_u64).prop_map(Step::Run),
    ];
    prop::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Publishing, reading and renewing in any order: every event arrives once, messages of one size
    /// arrive in order, and nothing arrives on a stream after its END.
    #[test]
    #[ignore = "takes long: tests/run cores"]
    fn renewals_neither_lose_nor_repeat_events(steps in steps()) {
        // Above this limit, a seventeenth simultaneous renewal would be rejected, and its stream would
        // continue.
        let mut sim = Sim::with(1, |config| config.overlay.per_peer_inflight = 512);
        let reader = sim.subscriber(0);
        let publisher = sim.publisher(0);
        let mut published = 0_u8;
        let mut uploads = 0_usize;
        let mut current = 3;
        for step in steps {
            match step {
                Step::Publish => {
                    publish(&mut sim, 0, publisher, 3, &message(format!("m{published}")));
                    published += 1;
                }
                Step::PublishChunks => {
                    let payload = Bytes::from(vec![published; 70_000 + uploads]);
                    let hash = overlay_protocol::message::digest(&payload);
                    let size = u32::try_from(payload.len()).unwrap();
                    publish(&mut sim, 0, publisher, 3, &Publish::Begin { number: 0, headers: Bytes::new(), size, hash });
                    split_chunks(&payload, hash).for_each(|piece| publish(&mut sim, 0, publisher, 3, &Publish::Chunk(piece)));
                    uploads += 1;
                }
                Step::Stall(stalled) => sim.stall(0, reader, stalled),
                Step::Renew => {
                    let grant = sim.grant();
                    sim.client_starts(0, reader, renewal(current, current + 2), Some(grant));
                    current += 2;
                }
                Step::Run(ms) => sim.run(ms),
            }
        }
        sim.run(5);
        sim.stall(0, reader, false);
        sim.run(50);
        let frames = sim.client_frames(0, reader);
        let messages: Vec<String> = texts(&frames).into_iter().filter(|text| text.starts_with('m')).collect();
        prop_assert_eq!(messages, (0..published).map(|n| format!("m{n}")).collect::<Vec<_>>());
        let records = delivered(&frames);
        let count = |is: fn(&Record) -> bool| records.iter().filter(|record| is(record)).count();
        prop_assert_eq!(count(|r| matches!(r, Record::Begin { .. })), uploads);
        prop_assert_eq!(count(|r| matches!(r, Record::Chunk(_))), 2 * uploads);
        let mut ended = Vec::new();
        for frame in frames {
            prop_assert!(!ended.contains(&frame.corr_id), "{:?}", frame);
            if frame.flags.has(Flags::END) {
                ended.push(frame.corr_id);
            }
        }
        prop_assert_eq!(ended, (3..current).step_by(2).collect::<Vec<_>>());
    }
}
