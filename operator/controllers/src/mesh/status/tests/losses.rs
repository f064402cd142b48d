//! When missing daemons make a mesh `Degraded`.

use super::*;
use crate::mesh::diagnose::Absence::{self, Ordinary, Overdue, Prolonged};
use crate::mesh::diagnose::MissingDaemon;

/// The status of a mesh of `replicas` whose pods have been diagnosed.
fn after(
    previous: Option<&OverlayNodeStatus>,
    generation: i64,
    replicas: i32,
    missing: &[(u32, Absence)],
) -> OverlayNodeStatus {
    status(&diagnosed(previous, generation, replicas, missing))
}

fn diagnosed<'a>(
    previous: Option<&'a OverlayNodeStatus>,
    generation: i64,
    replicas: i32,
    missing: &[(u32, Absence)],
) -> Facts<'a> {
    let pods = pods(replicas, replicas - i32::try_from(missing.len()).unwrap(), replicas, true);
    let daemon = |&(ordinal, absence)| MissingDaemon {
        name: format!("mesh-{ordinal}"),
        ordinal,
        absence,
        without_pod_since: None,
    };
    let daemons =
        DaemonFacts { replicas, pods, missing: Some(missing.iter().map(daemon).collect()), ..DaemonFacts::default() };
    Facts { generation: Some(generation), daemons, ..facts(previous, pods, 0) }
}

/// Each row starts with the status of the row before.
#[test]
fn a_loss_lasts_until_those_daemons_are_back() {
    let zone: &[_] = &[(0, Ordinary), (3, Ordinary)];
    let rows: [(&str, i64, i32, &[_], &str); 14] = [
        ("the first start waits for nodes", 1, 5, &[(4, Prolonged)], "FTFFT"),
        ("it waits for ten minutes", 1, 5, &[(4, Overdue)], "FTFTT"),
        ("all are ready", 1, 5, &[], "TFFFT"),
        ("a zone is down", 1, 5, zone, "FFFTT"),
        ("an edit", 2, 5, zone, "FTFTT"),
        ("a scale-up, whose daemons are ready", 3, 7, zone, "FTFTT"),
        ("one is back", 3, 7, &[(3, Ordinary)], "FTFTT"),
        ("both are back, and another restarts", 3, 7, &[(6, Ordinary)], "FTFFT"),
        ("all are ready again", 3, 7, &[], "TFFFT"),
        ("a scale-up waits for nodes", 4, 8, &[(7, Prolonged)], "FTFFT"),
        ("so does a replacement", 4, 8, &[(1, Prolonged), (7, Prolonged)], "FTFTT"),
        ("that is scheduled", 4, 8, &[(1, Ordinary), (7, Prolonged)], "FTFTT"),
        ("a pod does not terminate", 4, 8, &[(6, Overdue), (7, Prolonged)], "FTFTT"),
        ("it is scaled away", 5, 6, &[], "TFFFT"),
    ];
    let mut previous = None;
    for (case, generation, replicas, missing, expected) in rows {
        let status = after(previous.as_ref(), generation, replicas, missing);
        assert_eq!(letters(&status), expected, "{case}");
        assert_eq!(after(Some(&status), generation, replicas, missing), status, "{case}: it causes another write");
        previous = Some(status);
    }
}

#[test]
fn a_loss_outlasts_an_edit_before_its_diagnosis_and_an_upgrade_of_the_operator() {
    let ready = after(None, 1, 3, &[]);
    let lost = status(&facts(Some(&ready), pods(3, 2, 3, true), 0));
    let of_version_0_8 = OverlayNodeStatus { loss: None, established_replicas: None, ..lost.clone() };
    for previous in [lost, stored(&of_version_0_8)] {
        assert_eq!(letters(&status(&facts(Some(&previous), pods(3, 2, 3, true), 1))), "FFFTT");
        let edited = status(&Facts { generation: Some(2), ..facts(Some(&previous), pods(3, 2, 3, true), 1) });
        assert_eq!(letters(&edited), "FTFTT");
        let scaled = after(Some(&edited), 3, 4, &[(1, Ordinary), (3, Ordinary)]);
        assert_eq!(scaled.loss.unwrap().pods, ["mesh-1"]);
    }
}

#[test]
fn a_rolling_restart_is_no_loss_until_a_replacement_takes_too_long() {
    let ready = after(None, 1, 3, &[]);
    let restarting = |absence| {
        // A new default image changes no generation.
        let mut facts = diagnosed(Some(&ready), 1, 3, &[(2, absence)]);
        facts.daemons.pods = pods(3, 2, 1, false);
        status(&facts)
    };
    assert_eq!(letters(&restarting(Ordinary)), "FTFFT");
    assert_eq!(letters(&restarting(Prolonged)), "FTFTT");
}

#[test]
fn a_lost_daemon_that_is_scaled_away_counts_until_its_pod_is_gone() {
    let ready = after(None, 1, 4, &[]);
    let lost = after(Some(&ready), 1, 4, &[(3, Ordinary)]);
    let mut scaled = diagnosed(Some(&lost), 2, 3, &[(3, Ordinary)]);
    scaled.daemons.pods = pods(4, 3, 4, true);
    assert_eq!(status(&scaled).loss.unwrap().pods, ["mesh-3"]);
    scaled.daemons.missing = None;
    assert!(status(&scaled).is("Degraded"), "before a new leader's first diagnosis");
}

#[test]
fn only_a_restart_excuses_a_missing_daemon() {
    let ready = after(None, 1, 3, &[]);
    let new_partition = |ready| PodCounts { settled: false, ..pods(3, ready, 3, true) };
    let new_ca = |ready| PodCounts { is_at_rest: false, ..pods(3, ready, 3, true) };
    for (pods, expected) in
        [(new_partition(3), "TFFFT"), (new_partition(2), "FFFTT"), (new_ca(3), "FTFFT"), (new_ca(2), "FTFFT")]
    {
        assert_eq!(letters(&status(&facts(Some(&ready), pods, 0))), expected, "{pods:?}");
    }
}
