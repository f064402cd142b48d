//! What a daemon counts and reports as pressure. Ordinary use must not look like trouble.

use super::*;

fn codes(sim: &Sim, client: SessionId) -> Vec<u16> {
    sim.client_frames(0, client).iter().map(|frame| frame.code).collect()
}

fn numbered(number: u64) -> Publish {
    Publish::Message { number, headers: Bytes::new(), payload: Bytes::from_static(b"m") }
}

#[test]
fn messages_behind_one_that_met_the_quota_do_not_count_as_degraded() {
    let mut sim = Sim::with(1, |config| config.overlay.per_peer_rps = 1);
    let publisher = sim.publisher(0);
    for number in 1..=2 {
        publish(&mut sim, 0, publisher, 3, &numbered(number));
    }
    sim.run(1_000);
    publish(&mut sim, 0, publisher, 3, &numbered(3));
    sim.run(10);
    assert_eq!(codes(&sim, publisher), [200, 200, 429, 503]);
    assert_eq!((sim.rejected(0, Reason::Quota), sim.rejected(0, Reason::Degraded)), (1, 0));
}

#[test]
fn shedding_counts_as_degraded_and_a_drain_does_not() {
    let mut sim = Sim::new(1);
    let publisher = sim.publisher(0);
    sim.daemons[0].handle_readiness(ReadinessReport::default(), Shedding::ForLoad);
    publish(&mut sim, 0, publisher, 3, &message("shed"));
    assert_eq!(sim.rejected_after(0, Reason::Degraded), 1);

    sim.daemons[0].handle_drain();
    publish(&mut sim, 0, publisher, 3, &message("late"));
    assert_eq!(sim.rejected_after(0, Reason::Degraded), 1);
    assert_eq!(codes(&sim, publisher), [200, 503, 503]);
}

#[test]
fn a_daemon_without_a_peer_is_degraded_only_after_its_start() {
    let mut sim = Sim::new(2);
    let early = sim.publisher(0);
    publish(&mut sim, 0, early, 3, &message("early"));
    assert_eq!(sim.rejected_after(0, Reason::Degraded), 0);
    assert_eq!(codes(&sim, early), [200, 503]);

    sim.run(60_000);
    let late = sim.publisher(0);
    publish(&mut sim, 0, late, 3, &message("late"));
    assert_eq!(sim.rejected_after(0, Reason::Degraded), 1);
}

#[test]
fn an_idle_client_that_waits_for_nothing_is_closed_without_a_timeout() {
    let mut sim = Sim::new(1);
    sim.client(0);
    sim.publisher(0);
    sim.run(20_000);
    assert_eq!((sim.daemons[0].cx.sessions.len(), sim.rejected(0, Reason::Timeout)), (0, 0));

    sim.subscriber(0);
    sim.run(20_000);
    assert_eq!((sim.daemons[0].cx.sessions.len(), sim.rejected(0, Reason::Timeout)), (0, 1));
}

/// Two daemons that allow four requests in flight, and a publisher at the first.
fn with_four_in_flight() -> (Sim, SessionId) {
    let mut sim = Sim::with(2, |config| {
        config.overlay.inflight = 4;
        config.overlay.per_peer_inflight = 4;
    });
    sim.full_mesh();
    let publisher = sim.publisher(0);
    (sim, publisher)
}

#[test]
fn requests_in_flight_are_pressure_only_if_they_get_no_answers() {
    let (mut sim, publisher) = with_four_in_flight();
    for _ in 0..100 {
        for _ in 0..4 {
            publish(&mut sim, 0, publisher, 3, &message("answered"));
        }
        assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 4);
        assert!(sim.daemons[0].queue_utilization() < 25, "a request counts as pressure");
        sim.run(50);
    }

    sim.blackhole(0, 1);
    publish(&mut sim, 0, publisher, 3, &message("stuck"));
    sim.run(2_000);
    // From now on each request counts at once, so that no threshold is skipped.
    for percent in [50, 75, 100] {
        publish(&mut sim, 0, publisher, 3, &message("stuck"));
        assert_eq!(sim.daemons[0].queue_utilization(), percent);
    }
}

/// A rejected renewal drops what was sent meanwhile, and the peers must sync again.
#[test]
fn clients_that_use_up_the_quota_do_not_keep_a_peer_from_renewing() {
    let (mut sim, publisher) = with_four_in_flight();
    sim.stall(0, publisher, true);
    for _ in 0..2 {
        for _ in 0..4 {
            publish(&mut sim, 0, publisher, 3, &message("unread"));
        }
        sim.run(100);
    }
    assert_eq!(sim.daemons[0].cx.sessions.requests_in_flight(), 4);
    sim.take_log(1);
    sim.daemons[1].handle_token(PeerToken("renewed".into()));
    sim.run(100);
    assert_eq!(sim.take_log(1), Vec::<String>::new());
}

#[test]
fn a_daemon_that_drains_lets_a_peer_renew() {
    let mut sim = Sim::new(2);
    sim.full_mesh();
    sim.run(100);
    sim.take_log(1);
    sim.daemons[0].handle_drain();
    sim.daemons[1].handle_token(PeerToken("renewed".into()));
    sim.run(100);
    assert_eq!(sim.take_log(1), Vec::<String>::new());
}
