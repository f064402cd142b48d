//! Applications: their names in messages and reports, and their shares of the quota.

use overlay_protocol::application::ApplicationName;
use overlay_protocol::config::Application;

use super::*;

fn identity(name: &str) -> SpiffeId {
    format!("spiffe://example.org/ns/a/client/{name}").parse().unwrap()
}

fn application(name: &str, rps: Option<u32>) -> Application {
    Application { name: name.parse().unwrap(), identity: identity(name), rps }
}

fn mesh(daemons: usize, rps_of_loud: Option<u32>) -> Sim {
    let applications = vec![application("loud", rps_of_loud), application("quiet", None)];
    let mut sim = Sim::with(daemons, |config| config.applications.clone_from(&applications));
    sim.full_mesh();
    sim
}

fn publisher(sim: &mut Sim, name: &str) -> SessionId {
    let id = sim.client_as(0, Principal::Certificate(identity(name)), &Hello::default());
    let open = json(&Operation::publish(TOPIC.parse().unwrap()));
    let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), 3, open);
    sim.client_starts(0, id, start, Some(sim.grant()));
    sim.run(5);
    id
}

/// Answers to messages with this code.
fn answers(sim: &Sim, clients: &[SessionId], code: u16) -> usize {
    clients.iter().flat_map(|id| sim.client_frames(0, *id).split_off(2)).filter(|frame| frame.code == code).count()
}

/// For five seconds, `name` sends 1,000 messages a second in ten sessions, and quiet 100. Returns how many of each
/// were accepted.
fn flood(sim: &mut Sim, name: &str) -> (usize, usize) {
    let loud: Vec<_> = (0..10).map(|_| publisher(sim, name)).collect();
    let quiet = publisher(sim, "quiet");
    for _ in 0..500 {
        loud.iter().chain([&quiet]).for_each(|id| publish(sim, 0, *id, 3, &message("x")));
        sim.run(10);
    }
    (answers(sim, &loud, 200), answers(sim, &[quiet], 200))
}

fn rejected_for_quota(sim: &Sim) -> Vec<u64> {
    sim.daemons[0].application_stats().map(|stats| stats.rejected[Reason::Quota as usize]).collect()
}

#[test]
fn a_flood_gets_only_what_other_applications_leave() {
    assert!(flood(&mut Sim::new(1), "loud").1 < 150, "without names, the flood takes nearly everything");
    for (name, share) in [("unnamed", 0), ("loud", 1)] {
        let mut sim = mesh(1, None);
        let (loud, quiet) = flood(&mut sim, name);
        assert!(quiet == 500 && (2_000..2_500).contains(&loud), "{name}: {loud}, {quiet}");
        let mut want = [0; 3];
        want[share] = 5_000 - loud as u64;
        assert_eq!(rejected_for_quota(&sim), want);
    }
}

#[test]
fn a_configured_rate_is_a_limit() {
    let (loud, quiet) = flood(&mut mesh(1, Some(50)), "loud");
    assert!(quiet == 500 && (280..=300).contains(&loud), "{loud}, {quiet}");
}

#[test]
fn each_chunk_counts_for_an_application_even_beyond_its_rate() {
    let mut sim = mesh(1, Some(1));
    let loud = publisher(&mut sim, "loud");
    let payload = Bytes::from(vec![7; 1 << 20]);
    let hash = overlay_protocol::message::digest(&payload);
    // The rejected attempts in between cost nothing.
    for (pause_ms, accepted) in [(1_000, 1), (8_000, 1), (7_000, 1), (1_000, 2), (8_000, 2), (7_000, 2), (1_000, 3)] {
        sim.run(pause_ms);
        publish(&mut sim, 0, loud, 3, &begin(payload.len(), hash));
        for chunk in overlay_protocol::record::split_chunks(&payload, hash) {
            publish(&mut sim, 0, loud, 3, &Publish::Chunk(chunk));
        }
        sim.run(50);
        assert_eq!(answers(&sim, &[loud], 200), accepted);
    }
}

/// Begins an upload of 1 MiB in each session, calls `meanwhile`, and then completes them.
fn upload_together(sim: &mut Sim, sessions: &[SessionId], meanwhile: impl FnOnce(&mut Sim)) {
    let payload = Bytes::from(vec![7; 1 << 20]);
    let hash = overlay_protocol::message::digest(&payload);
    for id in sessions {
        publish(sim, 0, *id, 3, &begin(payload.len(), hash));
    }
    meanwhile(sim);
    for id in sessions {
        for chunk in overlay_protocol::record::split_chunks(&payload, hash) {
            publish(sim, 0, *id, 3, &Publish::Chunk(chunk));
        }
    }
    sim.run(50);
}

#[test]
fn uploads_at_the_same_moment_cause_the_debt_of_one() {
    let mut sim = mesh(1, Some(4));
    let pods = [(); 4].map(|()| publisher(&mut sim, "loud"));
    sim.run(1_000);
    upload_together(&mut sim, &pods, |_| {});
    assert_eq!([200, 429].map(|code| answers(&sim, &pods, code)), [1, 3]);
    sim.run(3_500);
    publish(&mut sim, 0, pods[0], 3, &message("x"));
    sim.run(50);
    assert_eq!(answers(&sim, &pods, 200), 2);
}

#[test]
fn small_messages_that_empty_the_bucket_do_not_starve_an_upload() {
    let mut sim = mesh(1, Some(1));
    let large = publisher(&mut sim, "loud");
    sim.run(1_000);
    let small = publisher(&mut sim, "loud");
    sim.run(1_000);
    upload_together(&mut sim, &[large], |sim| {
        sim.run(1_000);
        publish(sim, 0, small, 3, &message("x"));
    });
    assert_eq!(answers(&sim, &[large, small], 200), 2);
}

#[test]
fn requests_in_flight_are_reserved_also_after_a_reload() {
    let mut sim = mesh(1, None);
    sim.configure(|config| config.overlay.inflight = 40);
    let loud: Vec<_> = (0..25).map(|_| publisher(&mut sim, "loud")).collect();
    let upload = |sim: &mut Sim, id| {
        publish(sim, 0, id, 3, &begin(70_000, [0; 32]));
        sim.run(2);
    };
    loud[..20].iter().for_each(|id| upload(&mut sim, *id));
    sim.configure(|config| config.applications.reverse());
    loud[20..].iter().for_each(|id| upload(&mut sim, *id));
    let quiet = publisher(&mut sim, "quiet");
    upload(&mut sim, quiet);
    assert_eq!((rejected_for_quota(&sim), sim.daemons[0].requests_in_flight()), (vec![0, 0, 5], vec![21]));
}

#[test]
fn only_the_daemon_names_the_application_of_a_message() {
    let mut sim = mesh(2, None);
    let subscriber = sim.subscriber(1);
    let forged = r#"{"a":"b","overlay-application":"quiet"}"#;
    let long = format!(r#"{{"a":"{}"}}"#, "b".repeat(1_000));
    for (name, headers, code) in
        [("quiet", "", 200), ("loud", forged, 200), ("unnamed", forged, 200), ("loud", "[", 400), ("loud", &long, 413)]
    {
        let id = publisher(&mut sim, name);
        let record = Publish::Message { number: 0, headers: headers.to_owned().into(), payload: "x".into() };
        publish(&mut sim, 0, id, 3, &record);
        sim.run(500);
        assert_eq!(answers(&sim, &[id], code), 1, "{name}: {headers}");
    }
    let received = delivered(&sim.client_frames(1, subscriber)).into_iter().map(|record| match record {
        Record::Message { envelope, .. } => (ApplicationName::of(&envelope), envelope.headers.clone()),
        other => panic!("{other:?}"),
    });
    let want = [
        ("quiet".parse().ok(), r#"{"overlay-application":"quiet"}"#.into()),
        ("loud".parse().ok(), r#"{"a":"b","overlay-application":"loud"}"#.into()),
        (None, forged.into()),
    ];
    assert_eq!(received.collect::<Vec<_>>(), want);
    let report: serde_json::Value = serde_json::from_slice(&sim.daemons[0].report(sim.clock().now)).unwrap();
    assert_eq!(
        report["applications"][0],
        serde_json::json!({
            "name": "loud", "rps": 166, "requests": 3, "rejected": 2, "published": {"bytes": 1, "messages": 1},
        })
    );
}
