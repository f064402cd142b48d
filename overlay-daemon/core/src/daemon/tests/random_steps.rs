//! Two connected daemons, and random steps between and around them, legal or not. Nothing panics, no
//! accepted message is lost or repeated, and every session that is to close does, whether the other end
//! notices or not.

use std::collections::BTreeSet;

use overlay_protocol::message::MessageId;
use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// A client publishes `size` bytes, compressed if `comp`, asking for the window if `ack`.
    Publish { daemon: usize, size: usize, comp: bool, ack: bool },
    /// A client sends any frame.
    Client { daemon: usize, frame: Frame, granted: bool },
    /// A frame that is illegal in every state arrives on the session between the daemons.
    Illegal { daemon: usize, frame: Frame },
    /// Write shedding changes.
    Shed { daemon: usize, shedding: Shedding },
    /// The session between the daemons breaks, and one of them dials again.
    Redial { daemon: usize },
    /// Bytes that are not a frame arrive on the session between the daemons.
    CorruptLink { daemon: usize, status: Status },
    /// The same on a client's session, which then reads on or not. Another client connects.
    CorruptClient { daemon: usize, status: Status, stalled: bool },
    /// A client disconnects, and another one connects.
    Disconnect { daemon: usize },
    /// Time passes.
    Run(u64),
}

/// The last event. All sessions must be closed by their deadlines after it.
#[derive(Clone, Copy, Debug)]
enum Ending {
    /// A daemon stops, with or without draining first.
    Stop { daemon: usize, drain: bool },
    /// A daemon gets invalid bytes from the other one.
    Corrupt { daemon: usize },
    /// Nothing arrives between the daemons any more, and no client sends anything.
    Silence,
}

fn endings() -> impl Strategy<Value = Ending> {
    prop_oneof![
        2 => (0..2_usize, any::<bool>()).prop_map(|(daemon, drain)| Ending::Stop { daemon, drain }),
        1 => (0..2_usize).prop_map(|daemon| Ending::Corrupt { daemon }),
        1 => Just(Ending::Silence),
    ]
}

fn payloads() -> impl Strategy<Value = Bytes> {
    let topic: overlay_protocol::identity::Topic = TOPIC.parse().unwrap();
    let known = [
        json(&Operation::publish(topic.clone())),
        json(&Operation::Subscribe { topics: vec![(&topic).into()], since_ms: Some(1_000), after: None }),
        json(&Operation::Gossip {}),
        json(&Operation::Sessions {}),
        message("stray").encode(),
        Publish::begin(70_000, [7; 32]).encode(),
        Record::Prune(Incarnation(7)).encode(),
    ];
    prop_oneof![prop::sample::select(known.to_vec()), prop::collection::vec(any::<u8>(), 0..80).prop_map(Bytes::from),]
}

fn frames() -> impl Strategy<Value = Frame> {
    let likely = prop::sample::select(vec![1_u16, 9, 17, 25, 33, 65, 2, 4, 129]);
    let flags = prop_oneof![3 => likely, 1 => 0..=0xff_u16].prop_map(Flags::from_bits);
    let app = prop::sample::select(vec![0_u16, 1, 1, 1, 3, 4, 9]).prop_map(AppProto);
    let code = prop::sample::select(vec![0_u16, 200, 206, 400, 429, 503]);
    let corr_id = prop_oneof![4 => 0..20_u64, 1 => any::<u64>()];
    (flags, app, code, corr_id, 0..2_u128, payloads()).prop_map(|(flags, app, code, corr_id, tenant, payload)| Frame {
        code,
        ..Frame::new(flags, app, TenantId(tenant), corr_id, payload)
    })
}

/// Frames that do not have exactly one of REQ, RESP and EVENT, or are an EVENT, or use an unknown
/// protocol.
fn illegal() -> impl Strategy<Value = Frame> {
    (frames(), prop::sample::select(vec![0_u16, 3, 4, 5, 6, 7, 9])).prop_map(|(frame, kind)| match kind {
        9 => Frame { flags: Flags::REQ | Flags::START, app: AppProto(9), ..frame },
        _ => Frame { flags: Flags::from_bits(frame.flags.bits() & !7 | kind), ..frame },
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let sizes = prop::sample::select(vec![0_usize, 1, 40, 65_536, 65_537, 140_000]);
    let status = || prop::sample::select(vec![Status::BadRequest, Status::PayloadTooLarge, Status::Unavailable]);
    let shedding = prop::sample::select(vec![Shedding::Off, Shedding::ForLoad]);
    let step = prop_oneof![
        4 => (0..2_usize, sizes, any::<bool>(), any::<bool>())
            .prop_map(|(daemon, size, comp, ack)| Step::Publish { daemon, size, comp, ack }),
        4 => (0..2_usize, frames(), any::<bool>()).prop_map(|(daemon, frame, granted)| Step::Client { daemon, frame, granted }),
        2 => (0..2_usize, illegal()).prop_map(|(daemon, frame)| Step::Illegal { daemon, frame }),
        1 => (0..2_usize, shedding).prop_map(|(daemon, shedding)| Step::Shed { daemon, shedding }),
        1 => (0..2_usize).prop_map(|daemon| Step::Redial { daemon }),
        1 => (0..2_usize, status()).prop_map(|(daemon, status)| Step::CorruptLink { daemon, status }),
        1 => (0..2_usize, status(), any::<bool>())
            .prop_map(|(daemon, status, stalled)| Step::CorruptClient { daemon, status, stalled }),
        1 => (0..2_usize).prop_map(|daemon| Step::Disconnect { daemon }),
        4 => (0..400_u64).prop_map(Step::Run),
    ];
    prop::collection::vec(step, 1..60)
}

/// The frames of one message. Each `n` gives another payload.
fn frames_of(size: usize, n: usize, comp: bool, ack: bool) -> Vec<Frame> {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(&n.to_be_bytes()).finalize_xof().fill(&mut bytes);
    let payload = Bytes::from(bytes);
    let hash = overlay_protocol::message::digest(&payload);
    let records: Vec<Publish> = if size <= overlay_protocol::frame::CHUNK_BYTES {
        vec![message(payload)]
    } else {
        let begin = begin(size, hash);
        [begin].into_iter().chain(split_chunks(&payload, hash).map(Publish::Chunk)).collect()
    };
    let mut flags = Flags::REQ;
    flags = if comp { flags | Flags::COMP } else { flags };
    flags = if ack { flags | Flags::ACK_REQ } else { flags };
    let encoded = records.iter().map(|record| {
        let plain = record.encode();
        let mut out = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
        zstd_safe::compress(&mut out, &plain, 1).unwrap();
        if comp { out.into() } else { plain }
    });
    encoded.map(|payload| Frame::new(flags, AppProto::PUBSUB, TenantId(0), 3, payload)).collect()
}

fn delivered_ids(frames: &[Frame]) -> (Vec<MessageId>, usize, usize) {
    let mut ids = Vec::new();
    let mut expected_chunks = 0;
    let mut chunks = 0;
    for record in delivered(frames) {
        match record {
            Record::Message { envelope, .. } => ids.push(envelope.id(TenantId(0))),
            Record::Begin { envelope, .. } => {
                expected_chunks += envelope.chunk_count() as usize;
                ids.push(envelope.id(TenantId(0)));
            }
            Record::Chunk(_) => chunks += 1,
            Record::Gap { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    (ids, expected_chunks, chunks)
}

fn apply(sim: &mut Sim, step: Step, n: usize, publishers: &[SessionId; 2], hostile: &mut [SessionId; 2]) {
    match step {
        Step::Publish { daemon, size, comp, ack } => {
            for frame in frames_of(size, n, comp, ack) {
                sim.client_sends(daemon, publishers[daemon], frame);
            }
        }
        Step::Client { daemon, frame, granted } => {
            let grant = granted.then(|| sim.grant());
            sim.client_sends_frame(daemon, hostile[daemon], frame, grant);
        }
        Step::Illegal { daemon, frame } => {
            if let Some(session) = link(sim, daemon) {
                sim.client_sends_frame(daemon, session, frame, None);
            }
        }
        Step::Shed { daemon, shedding } => sim.daemons[daemon].handle_readiness(ReadinessReport::default(), shedding),
        Step::Redial { daemon } => {
            sim.cut(0, 1);
            sim.dial(daemon, 1 - daemon);
        }
        Step::CorruptLink { daemon, status } => {
            if let Some(session) = link(sim, daemon) {
                sim.send_invalid_bytes(daemon, session, status);
            }
        }
        Step::CorruptClient { daemon, status, stalled } => {
            sim.stall(daemon, hostile[daemon], stalled);
            sim.send_invalid_bytes(daemon, hostile[daemon], status);
            hostile[daemon] = sim.client(daemon);
        }
        Step::Disconnect { daemon } => {
            sim.disconnect(daemon, hostile[daemon]);
            hostile[daemon] = sim.client(daemon);
        }
        Step::Run(ms) => sim.run(ms),
    }
}

/// A daemon's session with the other one.
fn link(sim: &Sim, daemon: usize) -> Option<SessionId> {
    sim.daemons[daemon].cx.sessions.linked().first().copied()
}

/// Lets time pass. A daemon without a peer dials it, as the shell does.
fn reconnect(sim: &mut Sim, seconds: u64) {
    for _ in 0..seconds {
        if let Some(alone) = (0..2).find(|daemon| link(sim, *daemon).is_none()) {
            sim.dial(alone, 1 - alone);
        }
        sim.run(1_000);
    }
}

/// Ends the simulation. A daemon that stopped has no sessions left at once.
fn end(sim: &mut Sim, ending: Ending) {
    match ending {
        Ending::Stop { daemon, drain } => {
            if drain {
                sim.daemons[daemon].handle_drain();
                sim.run(1_000);
            }
            sim.daemons[daemon].handle_shutdown();
            sim.run(1);
            assert!(
                !sim.daemons[daemon].has_sessions(),
                "{} sessions outlive their daemon",
                sim.daemons[daemon].cx.sessions.len()
            );
        }
        Ending::Corrupt { daemon } => {
            let session = link(sim, daemon).unwrap();
            sim.send_invalid_bytes(daemon, session, Status::BadRequest);
        }
        Ending::Silence => sim.blackhole(0, 1),
    }
    // A ping is sent after a third of the timeout, and its answer may take as long again.
    sim.run(sim.daemons[0].cx.config.idle_timeout_ms(None) * 3 / 2);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "takes long: tests/run cores"]
    fn accepted_messages_arrive_once_and_sessions_close(
        steps in steps(),
        ending in endings(),
        half_open in any::<bool>(),
    ) {
        let mut sim = Sim::new(2);
        sim.full_mesh();
        let subscribers = [sim.subscriber(0), sim.subscriber(1)];
        let publishers = [sim.publisher(0), sim.publisher(1)];
        let mut hostile = [sim.client(0), sim.client(1)];
        let mut published = [0, 0];
        for (n, step) in steps.into_iter().enumerate() {
            if let Step::Publish { daemon, .. } = &step {
                published[*daemon] += 1;
            }
            apply(&mut sim, step, n, &publishers, &mut hostile);
        }
        sim.daemons.iter_mut().for_each(|daemon| daemon.handle_readiness(ReadinessReport::default(), Shedding::Off));
        reconnect(&mut sim, 12);

        let mut accepted = BTreeSet::new();
        for (daemon, publisher) in publishers.into_iter().enumerate() {
            let frames = sim.client_frames(daemon, publisher);
            let answers: Vec<&Frame> = frames[1..].iter().filter(|frame| frame.code != 206).collect();
            // A stream whose message no peer confirmed is closed.
            let is_closed = answers.last().is_some_and(|frame| frame.flags.has(Flags::END));
            prop_assert!(answers.len() == published[daemon] || is_closed, "one response per message");
            let accepted_answers = answers.iter().filter(|frame| frame.code == 200);
            accepted.extend(accepted_answers.map(|frame| MessageId(frame.payload[..].try_into().unwrap())));
        }
        for (daemon, subscriber) in subscribers.into_iter().enumerate() {
            let (ids, expected_chunks, chunks) = delivered_ids(&sim.client_frames(daemon, subscriber));
            let distinct: BTreeSet<MessageId> = ids.iter().copied().collect();
            prop_assert!(accepted.is_subset(&distinct), "daemon {} lost {} of {}", daemon, accepted.difference(&distinct).count(), accepted.len());
            prop_assert_eq!((distinct.len(), chunks), (ids.len(), expected_chunks), "each once, and complete");
        }

        prop_assert_eq!(sim.open_after_invalid_bytes(), 0, "sessions with invalid bytes are closed");
        sim.half_open = half_open;
        end(&mut sim, ending);
        for daemon in &sim.daemons {
            prop_assert!(!daemon.has_sessions() && daemon.cx.sessions.link_count() == 0 && daemon.streams.subscriptions.topics.is_empty());
            prop_assert_eq!(daemon.cx.sessions.requests_in_flight(), 0);
        }
    }
}
