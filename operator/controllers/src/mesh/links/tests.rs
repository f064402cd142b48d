use std::time::Duration;

use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_api::resource::OverlayNodeStatus;
use tokio::time::Instant;

use super::*;
use crate::testing::IDLE_DAEMON;

const PARTITION: &str = r#"overlay_not_current{reason="partition",amnesia="on"} 1"#;

/// A mesh in which each of `names` is a peer of all others. The first ones answer: with their number in `connected`,
/// and with the metrics in `more`.
fn mesh(names: &str, connected: &[usize], more: &str) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for (name, connected) in names.split(' ').zip(connected) {
        let mut text = format!("overlay_peers_connected {connected}\n{more}\n{IDLE_DAEMON}");
        for peer in names.split(' ').filter(|peer| *peer != name).chain(["other"]) {
            text += &format!("overlay_inflight{{peer=\"{peer}\",amnesia=\"on\"}} 0\n");
        }
        snapshot.reports.insert(name.into(), LinkReport::parse(DaemonMetrics(&text)).unwrap());
    }
    snapshot
}

/// The messages after polls that are 30 s apart, if the status has these `warnings`.
fn after(polls: &[&Snapshot], warnings: &[String]) -> Vec<String> {
    let mut history = LinkHistory::default();
    let mut verdicts = Verdicts::default();
    let mut now = Instant::now();
    for snapshot in polls {
        verdicts = history.record(snapshot, now);
        now += Duration::from_secs(30);
    }
    // The status names no version, so its findings are read from the warnings.
    let previous: OverlayNodeStatus = serde_json::from_value(serde_json::json!({ "warnings": warnings })).unwrap();
    verdicts.troubles(Some(&previous)).into_values().map(ToString::to_string).collect()
}

#[test]
fn lasting_trouble_names_the_peers() {
    for (snapshot, expected) in [
        (mesh("a far", &[0], ""), "the mesh is partitioned (a cannot reach far, and so refuses every message)"),
        (mesh("a b c", &[1, 1, 0], ""), "the mesh is partitioned (c cannot reach a, b, and so refuses"),
        (mesh("a b c d", &[1; 4], PARTITION), "the mesh is partitioned (a cannot reach 2 of b, c, d; b "),
        (mesh("a b", &[1, 1], PARTITION), "the mesh is partitioned (reported by a, b)"),
        (mesh("a b c", &[1, 2, 1], ""), "links are missing (a cannot reach c; c cannot reach a): "),
        (mesh("a b c far", &[2; 3], ""), "links are missing (a cannot reach 1 of its peers, probably far; "),
        (mesh("a b", &[1], &PARTITION.replace("partition", "behind")), "daemons lag (a)"),
    ] {
        assert!(after(&[&snapshot; 2], &[]).is_empty(), "{expected}");
        let found = after(&[&snapshot; 3], &[]);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
    }
}

#[test]
fn starts_and_restarts_are_quiet() {
    let whole = mesh("a b c", &[2; 3], "");
    let pending = |snapshot| Snapshot { absent: ["y".into(), "z".into()].into(), ..snapshot };
    let joining =
        |name: &str, connected: [usize; 3]| Snapshot { unready: [name.into()].into(), ..mesh("a b c", &connected, "") };
    let cut = mesh("a b c", &[1, 1, 0], "");
    for (polls, case) in [
        ([&whole; 3], "a healthy mesh"),
        ([&mesh("a", &[0], ""); 3], "a single daemon"),
        ([&pending(mesh("a y z", &[0], "")); 3], "the first pod"),
        ([&pending(mesh("a b y z", &[1, 1], PARTITION)); 3], "two pending pods"),
        ([&joining("c", [1, 1, 0]), &joining("b", [1, 0, 1]), &joining("a", [0, 1, 1])], "a rolling restart"),
        ([&cut, &whole, &cut], "two short cuts"),
    ] {
        assert!(after(&polls, &[]).is_empty(), "{case}");
    }
}

#[test]
fn throttling_is_reported_while_it_takes_most_of_the_time() {
    let [bursts, lasting] =
        [0.3, 0.6].map(|ratio| mesh("a b", &[1], &format!("overlay_gossip_throttled_time_ratio {ratio}")));
    assert!(after(&[&bursts; 4], &[]).is_empty());
    let reported = after(&[&lasting; 3], &[]);
    assert!(reported[0].contains("spec.gossip.burstFrames"));
    assert_eq!(after(&[&bursts; 2], &reported), reported, "another burst may follow");
    assert!(after(&[&bursts; 3], &reported).is_empty());
}

#[test]
fn a_message_outlasts_a_new_operator_and_a_short_silence() {
    let broken = mesh("a b c", &[1, 2, 1], "");
    let silent = Snapshot { has_silent_daemon: true, ..Snapshot::default() };
    let reported = after(&[&broken; 3], &[]);
    assert_eq!(reported.len(), 1);
    assert_eq!(after(&[&broken], &reported), reported);
    assert_eq!(after(&[&silent; 2], &reported), reported);
    assert!(after(&[&silent; 3], &reported).is_empty());
    assert!(after(&[&mesh("a b c", &[2; 3], "")], &reported).is_empty());
}

#[test]
fn a_lag_is_over_after_a_minute_without_it() {
    let behind = mesh("a b", &[1], &PARTITION.replace("partition", "behind"));
    let current = mesh("a b", &[1], "");
    let reported = after(&[&behind; 3], &[]);
    assert_eq!(after(&[&current, &current, &behind, &current, &current], &reported).len(), 1);
    assert!(after(&[&behind, &current, &current, &current], &reported).is_empty());
}

#[test]
fn a_partition_outlasts_a_restart_but_not_a_long_absence() {
    let findings = serde_json::json!([{ "kind": "Partitioned", "problem": "any words" }]);
    let degraded: OverlayNodeStatus = serde_json::from_value(serde_json::json!({ "findings": findings })).unwrap();
    let cut = mesh("a b c", &[1, 1, 0], "");
    let whole = mesh("a b c", &[2; 3], "");
    let restarting = Snapshot { absent: ["c".into()].into(), ..mesh("a b c", &[1, 1], "") };
    let no_pods = Snapshot::default();
    for gone in [&restarting, &no_pods] {
        for (last, stays) in [(&cut, true), (&whole, false), (gone, false)] {
            let mut history = LinkHistory::default();
            let mut now = Instant::now();
            for (snapshot, is_degraded, is_awaited) in
                [(&cut, true, false), (gone, true, true), (gone, true, true), (last, stays, false)]
            {
                let verdicts = history.record(snapshot, now);
                assert_eq!(verdicts.troubles(Some(&degraded)).contains_key(&LinkTrouble::Partitioned), is_degraded);
                assert_eq!(history.awaits_daemon(), is_awaited);
                now += Duration::from_secs(30);
            }
        }
    }
}

#[test]
fn removed_replicas_are_not_missed() {
    for (names, troubles) in [("m-0 m-1 m-2", 0), ("m-0 m-1 m-7", 1), ("m-0 m-far", 1), ("m-0 n-1", 1)] {
        let mut snapshot = mesh(names, &[0], PARTITION);
        snapshot.add_removed_replicas("m", |name| ["m-0", "m-7"].contains(&name));
        assert_eq!(after(&[&snapshot; 3], &[]).len(), troubles, "{names}");
    }
}

#[test]
fn a_failing_pod_hides_no_cut_between_others() {
    let unready = |connected: &[usize]| Snapshot { unready: ["z".into()].into(), ..mesh("a b c z", connected, "") };
    let pending = Snapshot { absent: ["z".into()].into(), ..mesh("a b c z", &[1, 2, 1], "") };
    let crashing = unready(&[1, 2, 1]);
    let overloaded = unready(&[2, 3, 2, 3]);
    // A running pod that does not answer may or may not be connected, so the counts leave several candidates.
    for (snapshot, peers) in [(&pending, "c"), (&crashing, "2 of b, c, z"), (&overloaded, "c")] {
        let reported = after(&[snapshot; 3], &[]);
        assert!(reported[0].starts_with(&format!("links are missing (a cannot reach {peers};")), "{reported:?}");
        assert!(after(&[&unready(&[2; 3])], &reported).is_empty(), "the cut has healed");
    }
}

#[test]
fn two_distant_polls_are_not_enough() {
    let cut = mesh("a far", &[0], "");
    let mut history = LinkHistory::default();
    let start = Instant::now();
    for (seconds, troubles) in [(0, 0), (300, 0), (600, 1)] {
        let verdicts = history.record(&cut, start + Duration::from_secs(seconds));
        assert_eq!(verdicts.troubles(None).len(), troubles, "{seconds}");
    }
}

#[test]
fn a_missing_static_peer_is_reported_with_its_effect_and_remedy() {
    let message = |snapshot| {
        let snapshot = Snapshot { static_peers: ["far".into(), "new".into()].into(), ..snapshot };
        after(&[&snapshot; 3], &[]).concat()
    };
    for (snapshot, expected) in [
        (mesh("a b c far", &[2; 3], ""), "readers are not current whenever a replica restarts"),
        (mesh("a b c far new", &[3; 3], ""), "member is missing: start each static peer or remove it"),
        (mesh("a b c far new", &[2; 3], PARTITION), "probably far, new): start each static peer or remove it"),
        (mesh("a b c far", &[3; 3], PARTITION), "static peers list only daemons that run"),
    ] {
        let found = message(snapshot);
        assert!(found.contains(expected), "{found}");
    }
    // The static peer runs in each of these.
    for connected in [[3, 3, 3], [2, 3, 2], [2, 2, 0]] {
        let found = message(mesh("a b c far", &connected, ""));
        assert!(!found.contains("static peer"), "{found}");
    }
}
