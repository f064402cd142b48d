//! The rules of requests for values and objects that take several frames or a long time.

use overlay_protocol::control::Put;
use overlay_protocol::object::{ObjectName, ObjectRecord, PIECE_BYTES, WINDOW_PIECES};
use overlay_protocol::values;
use overlay_protocol::values::records::write_record::{Commit, Intent};
use overlay_protocol::values::{Batch, Entry, Kind};

use super::*;

const MIB: u64 = 1 << 20;
const REPORT: &str = ".overlay/reports/app/pod";

/// A client of the first daemon, with one stream.
#[derive(Clone, Copy)]
struct Client {
    session: SessionId,
    app: AppProto,
}

impl Client {
    fn open(sim: &mut Sim, app: AppProto, operation: Bytes) -> Self {
        let client = Self { session: sim.client(0), app };
        client.start(sim, 3, operation);
        client
    }

    fn start(self, sim: &mut Sim, corr_id: u64, operation: Bytes) {
        let grant = sim.grant_with(sim::SIGNED_BY, |claims| {
            claims.values = overlay_protocol::grant::ValueRights::all();
            claims.objects = overlay_protocol::grant::ObjectRights { get: true, put: true };
        });
        let start = Frame::new(Flags::REQ | Flags::START, self.app, TenantId(0), corr_id, operation);
        sim.client_starts(0, self.session, start, Some(grant));
    }

    fn send(self, sim: &mut Sim, payload: Bytes) {
        sim.client_sends(0, self.session, Frame::new(Flags::REQ, self.app, TenantId(0), 3, payload));
        sim.run(5);
    }

    /// Ends a write, with the present time as its clock.
    fn commit(self, sim: &mut Sim) {
        let clock = values::Version::clock_at(sim.clock().unix_ms);
        self.send(sim, Commit { intent: Intent::Insist, clock }.encode());
    }

    /// The code with which its stream has ended.
    fn result(self, sim: &Sim) -> Option<u16> {
        let frames = sim.client_frames(0, self.session);
        frames.iter().rfind(|frame| frame.app == self.app && frame.flags.has(Flags::END)).map(|frame| frame.code)
    }

    fn pieces(self, sim: &Sim) -> usize {
        sim.client_frames(0, self.session).iter().filter(|frame| frame.payload.len() as u64 > PIECE_BYTES).count()
    }
}

fn batch(kind: Kind, key: &str, content: &[u8]) -> Bytes {
    let mut batch = Batch::default();
    assert!(batch.push(&Entry::new(kind, key, "", content, None).unwrap()));
    batch.encode(&[])
}

fn begin_write(sim: &mut Sim, first_batch: Bytes) -> Client {
    let client = Client::open(
        sim,
        AppProto::VALUES,
        json(&values::Request::Commit { id: 1, scope: values::Scope::Keys, receipt: false }),
    );
    client.send(sim, first_batch);
    client
}

fn write(sim: &mut Sim, kind: Kind, key: &str) -> Client {
    let client = begin_write(sim, batch(kind, key, b""));
    client.commit(sim);
    client
}

fn read(key: &str) -> Bytes {
    json(&values::Request::Read { key: key.parse().unwrap() })
}

/// Stores an object that fills a reader's window.
fn put(sim: &mut Sim) -> ObjectName {
    let client = Client::open(sim, AppProto::OBJECTS, json(&Operation::Put(Put::default())));
    let content = vec![7; MIB as usize];
    for piece in content.chunks(PIECE_BYTES as usize) {
        client.send(sim, ObjectRecord::Data(Bytes::copy_from_slice(piece)).encode());
    }
    let name = ObjectName(*blake3::hash(&content).as_bytes());
    client.send(sim, ObjectRecord::Done(name).encode());
    name
}

fn begin_get(sim: &mut Sim, name: ObjectName) -> Client {
    let client = Client::open(sim, AppProto::OBJECTS, json(&Operation::Get { name }));
    sim.run(5);
    client
}

fn whole_window(name: ObjectName) -> Bytes {
    ObjectRecord::Read(name, std::iter::once(0..WINDOW_PIECES).collect()).encode()
}

fn in_flight(sim: &Sim) -> u32 {
    sim.daemons[0].requests_in_flight().iter().sum()
}

fn with_one_slot() -> Sim {
    let mut sim = Sim::with(2, |config| {
        config.overlay.inflight = 1;
        config.overlay.per_peer_inflight = 1;
    });
    sim.full_mesh();
    sim.run(3_000);
    sim
}

fn with_small_budget() -> Sim {
    let mut sim = Sim::with(1, |config| {
        config.overlay.memory_bytes = 8 * MIB;
        config.cache.memory_bytes = Some(2 * MIB);
    });
    sim.start_object_engine();
    sim.run(5);
    sim
}

/// The code with which a write of one key ends.
pub(super) fn code_of_write(sim: &mut Sim, kind: Kind, key: &str) -> Option<u16> {
    write(sim, kind, key).result(sim)
}

#[test]
fn a_stalled_write_is_overload_and_keeps_out_only_other_writes() {
    let mut sim = with_one_slot();
    sim.blackhole(0, 1);
    let stalled = write(&mut sim, Kind::Bytes, "a");
    let clients = [
        write(&mut sim, Kind::Bytes, "b"),
        write(&mut sim, Kind::Deleted, "b"),
        write(&mut sim, Kind::Bytes, REPORT),
        Client::open(&mut sim, AppProto::VALUES, read("a")),
    ];
    sim.run(2_000);
    assert_eq!(clients.map(|client| client.result(&sim)), [Some(429), Some(429), None, Some(200)]);
    assert_eq!((in_flight(&sim), sim.daemons[0].queue_utilization()), (1, 100));

    sim.run(2_000);
    assert_eq!((stalled.result(&sim), in_flight(&sim)), (Some(503), 0));
    assert_eq!((sim.rejected(0, Reason::Quota), sim.rejected(0, Reason::Degraded)), (2, 2));
}

#[test]
fn values_behind_a_report_need_a_slot() {
    let mut sim = with_one_slot();
    begin_write(&mut sim, batch(Kind::Bytes, "a", b""));
    let client = begin_write(&mut sim, batch(Kind::Bytes, REPORT, b""));
    assert_eq!(client.result(&sim), None);
    client.send(&mut sim, batch(Kind::Bytes, "b", b""));
    assert_eq!(client.result(&sim), Some(429));
}

#[test]
fn a_slow_write_gives_its_slot_back_and_is_not_refused_later() {
    let mut sim = with_one_slot();
    let slow = begin_write(&mut sim, batch(Kind::Bytes, "a", b""));
    assert_eq!(in_flight(&sim), 1);
    for _ in 0..30 {
        sim.run(100);
        assert_eq!(sim.daemons[0].queue_utilization(), 0);
    }
    assert_eq!(in_flight(&sim), 0);

    begin_write(&mut sim, batch(Kind::Bytes, "takes the slot", b""));
    sim.daemons[0].handle_readiness(ReadinessReport::default(), Shedding::ForLoad);
    slow.send(&mut sim, batch(Kind::Bytes, "b", b""));
    slow.commit(&mut sim);
    assert_eq!(slow.result(&sim), Some(200));
}

#[test]
fn an_object_that_waits_for_its_second_copy_is_overload_only_without_progress() {
    let mut sim = with_one_slot();
    put(&mut sim);
    for sent_bytes in 1..10 {
        sim.daemons[0].handle_object_commands(
            Vec::new(),
            overlay_protocol::report::ObjectStats { sent_bytes, ..Default::default() },
        );
        sim.run(500);
        assert_eq!((in_flight(&sim), sim.daemons[0].queue_utilization()), (1, 0));
    }
    sim.run(3_000);
    assert_eq!(sim.daemons[0].queue_utilization(), 100);
}

#[test]
fn a_deletion_is_shed_unless_memory_is_the_reason() {
    for (shedding, deletion_code) in [(Shedding::ForMemory, 200), (Shedding::ForLoad, 503)] {
        let mut sim = with_one_slot();
        sim.daemons[0].handle_readiness(ReadinessReport::default(), shedding);
        assert_eq!(write(&mut sim, Kind::Bytes, "a").result(&sim), Some(503));
        assert_eq!(write(&mut sim, Kind::Deleted, "a").result(&sim), Some(deletion_code));
    }
}

#[test]
fn latency_includes_the_wait_for_a_peer() {
    let mut sim = with_one_slot();
    let publisher = sim.publisher(0);
    sim.blackhole(0, 1);
    publish(&mut sim, 0, publisher, 3, &message("unconfirmed"));
    write(&mut sim, Kind::Bytes, REPORT);
    sim.run(5_000);
    for (route, requests) in [(Route::Publish, 2), (Route::ValueReport, 1)] {
        let latencies = sim.latencies_ms(0, route);
        assert_eq!(latencies.len(), requests, "{route:?}");
        assert!(latencies[requests - 1] >= overlay_protocol::limits::CONFIRM_MS, "{route:?}: {latencies:?}");
    }
    assert_eq!(sim.rejected(0, Reason::Degraded), 2);
}

#[test]
fn the_requests_of_a_session_end_with_it() {
    let mut sim = with_one_slot();
    let client = begin_write(&mut sim, batch(Kind::Bytes, "a", b""));
    sim.disconnect(0, client.session);
    sim.run(1);
    assert_eq!((in_flight(&sim), sim.latencies_ms(0, Route::ValueWrite).len()), (0, 1));
}

#[test]
fn peers_count_the_same_frames_of_values() {
    let mut sim = with_one_slot();
    let before = sim.daemons[0].gossip_frames();
    for number in 0..10 {
        write(&mut sim, Kind::Bytes, &number.to_string());
    }
    sim.run(3_000);
    let after = sim.daemons[0].gossip_frames();
    assert!(after.sent >= before.sent + 10 && after.received >= before.received + 10, "{before:?} {after:?}");
    assert_eq!(sim.daemons[1].gossip_frames(), GossipFrames { sent: after.received, received: after.sent });
}

#[test]
fn slow_readers_of_an_object_wait_and_cause_no_shedding() {
    let mut sim = with_small_budget();
    let name = put(&mut sim);
    let readers: Vec<Client> = (0..40).map(|_| begin_get(&mut sim, name)).collect();
    for reader in &readers {
        sim.stall(0, reader.session, true);
        reader.send(&mut sim, whole_window(name));
        assert!(sim.daemons[0].memory_utilization() < 80);
    }
    assert_eq!(write(&mut sim, Kind::Bytes, "a").result(&sim), Some(200));

    for reader in &readers {
        sim.stall(0, reader.session, false);
    }
    sim.run(200);
    for reader in readers {
        assert_eq!((reader.pieces(&sim), reader.result(&sim)), (16, None));
    }
}

#[test]
fn an_object_can_be_read_beside_a_slow_reader_while_memory_is_too_short_for_writes() {
    let mut sim = with_small_budget();
    let name = put(&mut sim);
    let slow = begin_get(&mut sim, name);
    sim.stall(0, slow.session, true);
    slow.send(&mut sim, whole_window(name));
    sim.daemons[0].handle_reader_memory(5 * MIB + MIB / 4);
    assert_eq!(write(&mut sim, Kind::Bytes, "a").result(&sim), Some(503));
    let reader = begin_get(&mut sim, name);
    reader.send(&mut sim, whole_window(name));
    sim.run(100);
    assert_eq!((reader.pieces(&sim), reader.result(&sim)), (16, None));
}

#[test]
fn an_upload_goes_on_while_writes_are_shed_and_fails_before_reads_do() {
    let mut sim = with_small_budget();
    let client = Client::open(&mut sim, AppProto::OBJECTS, json(&Operation::Put(Put::default())));
    for (percent, result) in [(85, None), (92, Some(503))] {
        sim.daemons[0].handle_reader_memory(8 * MIB / 100 * percent);
        client.send(&mut sim, ObjectRecord::Data(vec![7; PIECE_BYTES as usize].into()).encode());
        assert_eq!(client.result(&sim), result);
    }
}

#[test]
fn writes_of_values_count_for_the_limit_of_their_session() {
    let mut sim = Sim::with(1, |config| config.overlay.per_peer_inflight = 1);
    sim.run(5);
    let client = begin_write(&mut sim, batch(Kind::Bytes, "a", b""));
    client.start(&mut sim, 5, json(&values::Request::Begin { prefix: "a/*".parse().unwrap(), at_least: 0 }));
    let other = write(&mut sim, Kind::Bytes, "b");
    assert_eq!((client.result(&sim), other.result(&sim)), (Some(429), Some(200)));
}

#[test]
fn first_reads_of_keys_count_in_the_metrics_and_not_against_the_rate() {
    let mut sim = Sim::with(1, |config| config.overlay.rps = 1);
    sim.run(5);
    let client = Client::open(&mut sim, AppProto::VALUES, json(&values::Request::Copy));
    for number in 0..10 {
        client.send(&mut sim, format!("\0\0\0\0\0\0\0\0+key{number}\n").into());
    }
    assert_eq!((client.result(&sim), sim.latencies_ms(0, Route::ValueRead).len()), (None, 10));
    assert_eq!(sim.daemons[0].application_stats().map(|stats| stats.requests).sum::<u64>(), 11);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn the_history_of_many_small_publishers_causes_no_shedding() {
    let mut sim = with_small_budget();
    sim.configure(|config| config.readiness.shed_at_percent = 6);
    for _ in 0..3_000 {
        let publisher = sim.publisher(0);
        publish(&mut sim, 0, publisher, 3, &message("small"));
        sim.run(15);
        assert_eq!(sim.client_frames(0, publisher).last().unwrap().code, 200);
        sim.disconnect(0, publisher);
    }
}

#[test]
fn unread_values_cause_no_shedding() {
    let mut sim = with_small_budget();
    let client = begin_write(&mut sim, batch(Kind::Bytes, "large", &[7; 60_000]));
    client.commit(&mut sim);
    sim.stall(0, client.session, true);
    for number in 0..150 {
        client.start(&mut sim, 5 + 2 * number, read("large"));
    }
    assert!(sim.daemons[0].memory_utilization() < 80);
    assert!(sim.rejected_after(0, Reason::Quota) > 0);
}
