use super::*;

fn calm() -> Observations {
    Observations { listeners: true, ..Observations::default() }
}

fn at(ms: u64) -> Time {
    Time { now: Millis(ms), unix_ms: 1_000_000 + ms }
}

fn missing(report: &ReadinessReport) -> Vec<&str> {
    report.conditions.iter().filter(|c| !c.ok).map(|c| &*c.name).collect()
}

/// I-6: any condition that fails makes the daemon unready.
#[test]
fn each_condition_is_named() {
    let config = Readiness { min_peers: 1, ..Readiness::default() };
    let with_peer = Observations { ready_peers: 1, ..calm() };
    for (observed, want) in [
        (with_peer.clone(), vec![]),
        (Observations { listeners: false, ..with_peer.clone() }, vec!["listeners", "transport"]),
        (Observations { hub_silence_ms: 1_000, ..with_peer.clone() }, vec!["bus"]),
        (Observations { credentials_error: Some("expired"), ..with_peer.clone() }, vec!["transport", "kms"]),
        (Observations { queues_percent: 90, ..with_peer.clone() }, vec!["queues"]),
        (Observations { memory_percent: 90, ..with_peer.clone() }, vec!["queues"]),
        (Observations { config_error: Some("refused"), ..with_peer.clone() }, vec![]),
        (Observations { keys_error: Some("refused"), ..with_peer.clone() }, vec![]),
        (Observations { descriptors_percent: 95, ..with_peer.clone() }, vec!["descriptors"]),
        (Observations { proxy_error: Some("down".into()), ..with_peer.clone() }, vec![]),
        (Observations { is_starting: true, ..with_peer.clone() }, vec!["history"]),
        (Observations { draining: true, ..with_peer.clone() }, vec!["draining"]),
        (calm(), vec!["peers"]),
    ] {
        let report = ReadinessTracker::new(config.clone()).handle_observations(&observed, at(5));
        assert_eq!((missing(&report), report.ready), (want.clone(), want.is_empty()));
    }
}

#[test]
fn a_proxy_that_is_down_is_named() {
    let reason = |observed: Observations| {
        let report = ReadinessTracker::new(Readiness::default()).handle_observations(&observed, at(0));
        report.conditions.into_iter().find(|c| c.name == "transport").map(|c| (c.ok, c.reason)).unwrap()
    };
    let down = Observations { proxy_error: Some("cannot use the SOCKS proxy".into()), ..calm() };
    assert_eq!(reason(down.clone()), (true, "cannot use the SOCKS proxy".into()));
    assert_eq!(reason(calm()), (true, String::new()));
    let worse = Observations { listeners: false, ..down };
    assert_eq!(reason(worse), (false, "no session can be accepted or dialed".into()));
}

#[test]
fn key_files_that_are_not_used_are_named() {
    let reason = |credentials_error| {
        let observed = Observations { credentials_error, keys_error: Some("refused"), ..calm() };
        let report = ReadinessTracker::new(Readiness::default()).handle_observations(&observed, at(0));
        report.conditions.into_iter().find(|c| c.name == "kms").map(|c| (c.ok, c.reason)).unwrap()
    };
    assert_eq!(reason(None), (true, "refused".to_owned()));
    assert_eq!(reason(Some("expired")), (false, "expired".to_owned()));
}

/// G-3: writes are shed first, `/readyz` fails next, and both recover below `recover_at_percent`.
#[test]
fn pressure_sheds_first_and_recovers_last() {
    let mut tracker = ReadinessTracker::new(Readiness::default());
    let seen: Vec<_> = [79, 80, 89, 90, 80, 60, 59, 80]
        .map(|queues_percent| {
            let report = tracker.handle_observations(&Observations { queues_percent, ..calm() }, at(0));
            (tracker.shedding().is_on(), report.ready)
        })
        .into();
    let want = [
        (false, true),
        (true, true),
        (true, true),
        (true, false),
        (true, false),
        (true, false),
        (false, true),
        (true, true),
    ];
    assert_eq!(seen, want);
}

/// I-6: file descriptors and memory shed writes like queues do, and recover with the same hysteresis.
#[test]
fn s3_descriptors_and_memory_recover_with_hysteresis() {
    type Fill = fn(u8) -> Observations;
    let descriptors: Fill = |percent| Observations { descriptors_percent: percent, ..calm() };
    let memory: Fill = |percent| Observations { memory_percent: percent, ..calm() };
    for fill in [descriptors, memory] {
        let mut tracker = ReadinessTracker::new(Readiness::default());
        let seen = [85, 95, 61, 59].map(|percent| {
            let report = tracker.handle_observations(&fill(percent), at(0));
            (tracker.shedding().is_on(), report.ready)
        });
        assert_eq!(seen, [(true, true), (true, false), (true, false), (false, true)]);
    }
}

#[test]
fn overload_ends_even_if_the_load_stays_above_the_recovery_threshold() {
    for recover_at_percent in [0, 60] {
        let mut tracker = ReadinessTracker::new(Readiness { recover_at_percent, ..Readiness::default() });
        for (ms, memory_percent, is_overloaded) in
            [(0, 95, true), (29_999, 70, true), (60_000, 80, true), (89_999, 79, true), (90_000, 79, false)]
        {
            let report = tracker.handle_observations(&Observations { memory_percent, ..calm() }, at(ms));
            assert_eq!((tracker.shedding().is_on(), !report.ready), (is_overloaded, is_overloaded), "at {ms}");
        }
    }
}

#[test]
fn only_a_resource_that_reached_the_threshold_is_a_reason_to_shed() {
    let mut tracker = ReadinessTracker::new(Readiness::default());
    for (queues_percent, memory_percent, expected) in [
        (80, 70, Shedding::ForLoad),
        (0, 70, Shedding::Off),
        (70, 80, Shedding::ForMemory),
        (80, 80, Shedding::ForLoad),
    ] {
        tracker.handle_observations(&Observations { queues_percent, memory_percent, ..calm() }, at(0));
        assert_eq!(tracker.shedding(), expected, "queues {queues_percent} %, memory {memory_percent} %");
    }
}

/// Only a change of the condition itself counts, not one of its reason or of another condition.
#[test]
fn a_condition_says_when_it_changed() {
    let mut tracker = ReadinessTracker::new(Readiness::default());
    let mut since = |queues_percent, draining, ms| {
        let observed = Observations { queues_percent, draining, ..calm() };
        let report = tracker.handle_observations(&observed, at(ms));
        ["queues", "draining"]
            .map(|name| report.conditions.iter().find(|c| c.name == name).map_or(0, |c| c.since_ms - 1_000_000))
    };
    assert_eq!(since(10, false, 5), [5, 5]);
    assert_eq!(since(95, false, 7), [7, 5]);
    assert_eq!(since(93, true, 9), [7, 9]);
    assert_eq!(since(50, true, 11), [11, 9]);
}

#[test]
fn the_grace_for_lost_peers_does_not_apply_at_the_start() {
    let mut tracker = ReadinessTracker::new(Readiness { min_peers: 1, ..Readiness::default() });
    let mut at =
        |peers, now| tracker.handle_observations(&Observations { ready_peers: peers, ..calm() }, at(now)).ready;
    assert_eq!(
        [at(0, 0), at(1, 10), at(0, 20), at(0, 10_019), at(0, 10_020), at(1, 10_021)],
        [false, true, true, true, false, true]
    );
}

#[test]
fn a_daemon_has_joined_once_it_was_ready_with_all_sessions_or_has_waited_long_enough() {
    let observed = |ready_peers, lacks_session| Observations {
        listeners: true,
        has_configured_peers: true,
        ready_peers,
        lacks_session,
        ..Observations::default()
    };
    for steps in [
        [(0, 0, false, false), (10, 9, true, false), (20, 9, false, true), (30, 9, true, true)],
        [(5, 9, true, false), (90_004, 9, true, false), (90_005, 9, true, true), (99_000, 0, true, true)],
    ] {
        let mut tracker = ReadinessTracker::new(Readiness::default());
        for (ms, peers, lacks_session, has_joined) in steps {
            let time = Time { now: Millis(ms), unix_ms: ms };
            assert_eq!(
                tracker.handle_observations(&observed(peers, lacks_session), time).has_joined,
                has_joined,
                "{ms}"
            );
        }
    }
}
