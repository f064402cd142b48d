use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::api::OverlayNodeStatus;
use crate::daemon_admin::daemon_metrics::DaemonMetrics;

const PARTITION: &str = r#"overlay_not_current{reason="partition",amnesia="on"} 1"#;

/// A mesh in which each of `names` is a peer of all others. The first ones answer: with their number in `connected`,
/// and with the metrics in `more`.
fn mesh(names: &str, connected: &[usize], more: &str) -> Snapshot {
    let mut snapshot = Snapshot { are_all_ready: true, ..Snapshot::default() };
    for (name, connected) in names.split(' ').zip(connected) {
        let mut text = format!("overlay_peers_connected {connected}\n{more}\n");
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
    let previous = OverlayNodeStatus { warnings: warnings.to_vec(), ..OverlayNodeStatus::default() };
    verdicts.troubles(Some(&previous)).into_values().map(str::to_owned).collect()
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
    let pending = |snapshot| Snapshot { absent: ["y".into(), "z".into()].into(), are_all_ready: false, ..snapshot };
    let joining = |connected: [usize; 3]| Snapshot { are_all_ready: false, ..mesh("a b c", &connected, "") };
    let cut = mesh("a b c", &[1, 1, 0], "");
    for (polls, case) in [
        ([&whole; 3], "a healthy mesh"),
        ([&mesh("a", &[0], ""); 3], "a single daemon"),
        ([&pending(mesh("a y z", &[0], "")); 3], "the first pod"),
        ([&pending(mesh("a b y z", &[1, 1], PARTITION)); 3], "two pending pods"),
        ([&joining([1, 1, 0]), &joining([1, 0, 1]), &joining([0, 1, 1])], "a rolling restart"),
        ([&cut, &whole, &cut], "two short cuts"),
    ] {
        assert!(after(&polls, &[]).is_empty(), "{case}");
    }
}

#[test]
fn throttling_is_reported_while_its_count_rises() {
    let polls = [1, 2, 3, 4].map(|count| mesh("a b", &[1], &format!("overlay_gossip_throttled_total {count}")));
    let reported = after(&polls.each_ref(), &[]);
    assert!(reported[0].contains("spec.gossip.burstFrames"));
    assert_eq!(after(&[&polls[3]], &reported), reported, "one poll can't tell");
    assert!(after(&[&polls[3]; 2], &reported).is_empty());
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
