//! Sessions and the history last while no request is under way, so they must stay below the shed threshold by themselves.

use overlay_protocol::values::Kind;

use super::requests::code_of_write;
use super::*;

const MIB: u64 = 1 << 20;
const SHED_AT_PERCENT: u8 = 80;

/// A daemon whose log may take half of its memory, as under the operator.
fn small_daemon() -> Sim {
    Sim::with(1, |config| {
        config.overlay.memory_bytes = 8 * MIB;
        config.gossip.store_bytes = 4 * MIB;
        config.overlay.per_peer_rps = 100_000;
        config.overlay.rps = 100_000;
    })
}

fn last_code(sim: &Sim, client: SessionId) -> u16 {
    sim.client_frames(0, client).last().unwrap().code
}

/// Opens idle sessions until one is refused. Returns how many were admitted, and the code of the refusal.
fn fill_with_sessions(sim: &mut Sim) -> (usize, u16) {
    let principal = Principal::Certificate("spiffe://example.org/ns/a/client/app".parse().unwrap());
    let mut admitted = 0;
    loop {
        let client = sim.client_as(0, principal.clone(), &Hello::default());
        sim.run(2);
        assert!(sim.daemons[0].memory_utilization() < SHED_AT_PERCENT, "with {admitted} sessions");
        match last_code(sim, client) {
            200 => admitted += 1,
            code => return (admitted, code),
        }
    }
}

/// Publishes small messages at 500 a second, all of which must be accepted.
fn publish_small_messages(sim: &mut Sim, publisher: SessionId, count: usize) {
    for number in 0..count {
        publish(sim, 0, publisher, 3, &message("small"));
        sim.run(2);
        let utilization = sim.daemons[0].memory_utilization();
        assert!(utilization < SHED_AT_PERCENT, "{utilization} % at message {number}");
    }
    sim.run(10);
    assert!(sim.client_frames(0, publisher).iter().all(|answer| answer.code == 200));
}

fn logged_messages(sim: &Sim) -> usize {
    sim.daemons[0].cx.gossip.logged_size().0
}

#[test]
fn idle_sessions_are_refused_before_they_cause_shedding() {
    let mut sim = small_daemon();
    let publisher = sim.publisher(0);
    let (admitted, code) = fill_with_sessions(&mut sim);
    assert!(admitted > 200 && code == 503, "{admitted} were admitted, and the next got {code}");
    publish_small_messages(&mut sim, publisher, 100);
    let administrator = sim.client(0);
    sim.run(2);
    assert_eq!(last_code(&sim, administrator), 200);
}

#[test]
fn the_history_gives_way_to_sessions_but_its_ids_stay() {
    let mut sim = small_daemon();
    let nonce = Some(PublisherNonce(7));
    let from_the_start = Operation::Publish { topic: TOPIC.parse().unwrap(), nonce, after: None };
    let publisher = sim.client_with_stream(0, &from_the_start);
    publish_small_messages(&mut sim, publisher, 5_000);
    let logged_before = logged_messages(&sim);
    sim.run(2_000);

    let (admitted, _) = fill_with_sessions(&mut sim);
    sim.run(1_000);
    assert!(admitted > 200, "{admitted}");
    assert!(logged_messages(&sim) < logged_before / 4, "{} of {logged_before}", logged_messages(&sim));

    // The first message has left the log. Its repetition is answered, and is not delivered again.
    let subscriber = sim.subscriber(0);
    let repeating = sim.client_with_stream(0, &from_the_start);
    publish(&mut sim, 0, repeating, 3, &message("small"));
    sim.run(10);
    assert_eq!(last_code(&sim, repeating), 200);
    assert_eq!(texts(&sim.client_frames(0, subscriber)), Vec::<String>::new());
}

#[test]
fn small_messages_give_up_what_they_take_beyond_their_nominal_size() {
    let mut sim = small_daemon();
    let publisher = sim.publisher(0);
    publish_small_messages(&mut sim, publisher, 7_000);
    let (_, nominal_bytes) = sim.daemons[0].cx.gossip.logged_size();
    assert!(sim.daemons[0].memory_used() > nominal_bytes * 3 / 2, "they take far more than their nominal size");

    // The log's half, the ids and this load stay below the threshold together.
    sim.daemons[0].handle_reader_memory(3 * MIB / 2);
    sim.run(1_000);
    publish_small_messages(&mut sim, publisher, 100);
}

#[test]
fn sessions_evict_no_message_that_peers_have_had_no_time_to_ask_for() {
    let mut sim = small_daemon();
    let publisher = sim.publisher(0);
    for _ in 0..30 {
        publish(&mut sim, 0, publisher, 3, &message(vec![0; 50_000]));
        sim.run(2);
    }
    for _ in 0..220 {
        sim.client(0);
    }
    assert_eq!(logged_messages(&sim), 30);
    sim.run(3_000);
    assert!(logged_messages(&sim) < 20, "{}", logged_messages(&sim));
}

#[test]
fn a_broadcast_is_pressure_only_if_its_subscribers_do_not_take_it() {
    let mut sim = small_daemon();
    let publisher = sim.publisher(0);
    let subscribers: Vec<_> = (0..100).map(|_| sim.subscriber(0)).collect();
    sim.run(10);
    for subscriber in subscribers {
        sim.stall(0, subscriber, true);
    }
    publish(&mut sim, 0, publisher, 3, &message("x".repeat(64_000)));
    sim.run(10);
    assert!(sim.daemons[0].memory_used() > 8 * MIB);
    let newcomer = sim.publisher(0);
    publish_small_messages(&mut sim, newcomer, 10);
    for kind in [Kind::Bytes, Kind::Deleted] {
        assert_eq!(code_of_write(&mut sim, kind, "flag"), Some(200), "{kind:?}");
    }

    sim.run(4_000);
    assert_eq!(sim.daemons[0].memory_utilization(), 100);
}

#[test]
fn uploads_leave_less_memory_for_unread_data_and_that_data_itself_does_not() {
    let mut sim = small_daemon();
    let publisher = sim.publisher(0);
    sim.run(10);
    let at_rest = sim.daemons[0].max_unread_bytes();
    sim.daemons[0].handle_reader_memory(MIB);
    assert_eq!(sim.daemons[0].max_unread_bytes(), at_rest);
    publish(&mut sim, 0, publisher, 3, &begin(900 << 10, [7; 32]));
    assert_eq!((at_rest - sim.daemons[0].max_unread_bytes()) / (100 << 10), 3);
}

#[test]
fn only_sessions_that_lack_memory_count_as_refused_for_it() {
    let mut sim = small_daemon();
    fill_with_sessions(&mut sim);
    assert_eq!(sim.daemons[0].sessions_without_memory(), 1);
    sim.configure(|config| config.overlay.max_sessions = 10);
    let administrator = sim.client(0);
    sim.run(2);
    assert_eq!((last_code(&sim, administrator), sim.daemons[0].sessions_without_memory()), (429, 1));
}

#[test]
fn only_the_missing_bytes_of_an_admitted_upload_are_awaited() {
    const SIZE: usize = 1 << 20;
    let mut sim = small_daemon();
    let publishers = [(); 8].map(|()| sim.publisher(0));
    for publisher in publishers {
        publish(&mut sim, 0, publisher, 3, &begin(SIZE, [7; 32]));
    }
    let chunk = overlay_protocol::record::Chunk { hash: [7; 32], index: 0, bytes: vec![0; 64 << 10].into() };
    publish(&mut sim, 0, publishers[0], 3, &Publish::Chunk(chunk));
    let awaited_kib = publishers.map(|publisher| sim.daemons[0].awaited_bytes(publisher) >> 10);
    assert_eq!(awaited_kib, [960, 1_024, 1_024, 1_024, 1_024, 1_024, 0, 0]);
}
