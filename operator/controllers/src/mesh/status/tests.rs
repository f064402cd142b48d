use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use overlay_api::build;
use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_api::daemon_admin::values::Trouble;
use overlay_api::reason::Reason;
use overlay_api::resource::{OverlayNode, OverlayNodeSpec, TlsSource, TlsStatus, ValuesStatus};

use super::*;
use crate::dereference::PodCounts;
use crate::files::FilesStatus;
use crate::mesh::conditions::{MAX_MESSAGE, find, new_troubles, transition};
use crate::mesh::facts::{Applied, FileFacts, Warnings};
use crate::mesh::links::{LinkHistory, LinkReport, Snapshot, Verdicts};
use crate::mesh::rolling::config_check::{ConfigProgress, TargetConfig};
use crate::mesh::values::ValueState;
use crate::problem::Problem;
use crate::testing::IDLE_DAEMON;

mod findings;
mod losses;

const T0: i64 = 1_800_000_000;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(T0 + seconds).unwrap()
}

fn built(hash: &str) -> Built {
    let node = OverlayNode::new("mesh", OverlayNodeSpec::default());
    Built {
        selector: "a=b".into(),
        config_hash: hash.into(),
        running_hash: format!("{hash}-and-peers"),
        effective: build::effective(&node, Some("overlay-daemon:1".into())),
        tls: TlsStatus {
            source: TlsSource::SelfManaged,
            not_after: Some(Time(at(86_400))),
            secret_name: Some("mesh-tls".into()),
        },
    }
}

fn pods(existing: i32, ready: i32, updated: i32, settled: bool) -> PodCounts {
    PodCounts { existing, ready, updated, settled, is_at_rest: settled, ..PodCounts::default() }
}

fn facts(previous: Option<&OverlayNodeStatus>, pods: PodCounts, seconds: i64) -> Facts<'_> {
    Facts {
        previous,
        generation: Some(1),
        spec: applied("h1"),
        warnings: Warnings::default(),
        upgrade: None,
        daemons: DaemonFacts { replicas: 3, pods, ..DaemonFacts::default() },
        trust: TrustFacts::default(),
        values: None,
        links: Verdicts::default(),
        zones: zones::ZoneFacts::default(),
        files: FileFacts::default(),
        now: at(seconds),
    }
}

fn applied(hash: &str) -> SpecState {
    let applied = Applied { built: built(hash), target: TargetConfig::empty(), sidecar: None, next_check: None };
    SpecState::Applied(Box::new(applied))
}

fn failed(reason: Reason) -> SpecState {
    SpecState::Failed { problem: problem(reason), built: Some(Box::new(built("h1"))) }
}

fn over_quota(mut facts: Facts<'_>) -> Facts<'_> {
    facts.daemons.cause = Some(Problem { reason: Reason::QuotaExceeded, message: "no room".into() });
    facts
}

/// The status as an operator reads it from the API server.
fn stored(status: &OverlayNodeStatus) -> OverlayNodeStatus {
    serde_json::from_value(serde_json::to_value(status).unwrap()).unwrap()
}

fn with_troubles(troubles: &[Trouble]) -> Option<ValueState> {
    let lost_at =
        troubles.iter().find_map(|trouble| if let Trouble::Lost(at) = trouble { Some(Time(*at)) } else { None });
    Some(ValueState { status: ValuesStatus { lost_at, ..ValuesStatus::default() }, troubles: troubles.to_vec() })
}

fn problem(reason: Reason) -> Problem {
    Problem { reason, message: "why".into() }
}

/// `Ready/Reconciling/Stalled/Degraded/TrustReady` as one letter each, `-` where there is none.
fn letters(status: &OverlayNodeStatus) -> String {
    ["Ready", "Reconciling", "Stalled", "Degraded", "TrustReady"]
        .map(|kind| find(Some(status), kind).map_or('-', |c| c.status.chars().next().unwrap()))
        .iter()
        .collect()
}

fn reason(status: &OverlayNodeStatus, kind: &str) -> String {
    find(Some(status), kind).unwrap().reason.clone()
}

/// Each row starts with the status of the row before.
#[test]
fn conditions_follow_the_state_of_the_mesh() {
    let with = |reason| Some(failed(reason));
    let rows = [
        ("no pods yet", pods(0, 0, 0, false), 3, 1, None, "FTFFT", "Progressing"),
        ("pods created", pods(3, 0, 3, true), 3, 1, None, "FTFFT", "Progressing"),
        ("some ready", pods(3, 2, 3, true), 3, 1, None, "FTFFT", "Progressing"),
        ("all ready", pods(3, 3, 3, true), 3, 1, None, "TFFFT", "AllReady"),
        ("one no longer ready", pods(3, 2, 3, true), 3, 1, None, "FFFTT", "DaemonsNotReady"),
        ("its pod is deleted", pods(2, 2, 2, true), 3, 1, None, "FFFTT", "DaemonsNotReady"),
        ("ready again", pods(3, 3, 3, true), 3, 1, None, "TFFFT", "AllReady"),
        ("a rolling update", pods(3, 2, 1, false), 3, 1, None, "FTFFT", "Progressing"),
        ("updated", pods(3, 3, 3, true), 3, 1, None, "TFFFT", "AllReady"),
        ("scaled up", pods(3, 3, 3, true), 5, 2, None, "FTFFT", "Progressing"),
        ("scaled down, one still running", pods(4, 4, 4, true), 3, 3, None, "FTFFT", "Progressing"),
        ("scaled down", pods(3, 3, 3, true), 3, 3, None, "TFFFT", "AllReady"),
        ("stalled", pods(3, 3, 3, true), 3, 4, with(Reason::NameConflict), "FFTFT", "NameConflict"),
        (
            "the API server does not respond",
            pods(3, 3, 3, true),
            3,
            4,
            with(Reason::ApplyFailed),
            "FTFFT",
            "ApplyFailed",
        ),
        ("the CA is missing", pods(3, 3, 3, true), 3, 4, with(Reason::CaMissing), "FFTFF", "CAMissing"),
        (
            "renewal works again, beside another problem",
            pods(3, 3, 3, true),
            3,
            4,
            with(Reason::ConfigTooLarge),
            "FFTFT",
            "ConfigTooLarge",
        ),
        ("solved", pods(3, 3, 3, true), 3, 4, None, "TFFFT", "AllReady"),
        ("scaled to zero", pods(0, 0, 0, true), 0, 5, None, "TFFFT", "ScaledToZero"),
    ];
    let mut previous: Option<OverlayNodeStatus> = None;
    for (seconds, (case, pods, replicas, generation, failure, conditions, ready)) in (0..).zip(rows) {
        let status = status(&Facts {
            daemons: DaemonFacts { replicas, pods, ..DaemonFacts::default() },
            generation: Some(generation),
            spec: failure.unwrap_or_else(|| applied("h1")),
            ..facts(previous.as_ref(), pods, seconds)
        });
        assert_eq!(letters(&status), conditions, "{case}");
        assert_eq!(reason(&status, "Ready"), ready, "{case}");
        assert!(status.conditions.iter().all(|c| c.observed_generation == Some(generation)), "{case}");
        assert_eq!(status.observed_generation, Some(generation), "{case}");
        for condition in &status.conditions {
            let before = find(previous.as_ref(), &condition.type_).map(|c| (&c.status, &c.last_transition_time));
            let kept = before.filter(|(status, _)| **status == condition.status).map(|(_, time)| time.clone());
            assert_eq!(
                condition.last_transition_time,
                kept.unwrap_or(Time(at(seconds))),
                "{case}: {}",
                condition.type_
            );
        }
        previous = Some(status);
    }
}

/// A mesh that stays as it is causes no events, whatever its message counts.
#[test]
fn a_new_reason_or_generation_is_a_transition() {
    let reason_of = |facts: &Facts<'_>| transition(facts).map(|(reason, _)| reason.as_str());
    let missing = pods(3, 1, 3, true);
    let all = pods(3, 3, 3, true);
    assert_eq!(reason_of(&facts(None, missing, 0)), None, "a new OverlayNode");
    let invalid = Facts { spec: failed(Reason::InvalidSpec), ..facts(None, missing, 0) };
    assert_eq!(reason_of(&invalid), Some("InvalidSpec"));

    let first = status(&facts(None, missing, 0));
    assert_eq!(reason_of(&facts(Some(&first), pods(3, 2, 3, true), 1)), None);
    assert_eq!(reason_of(&facts(Some(&first), all, 1)), Some("AllReady"));
    let ready = status(&facts(Some(&first), all, 1));
    assert_eq!(reason_of(&facts(Some(&ready), all, 2)), None);
    assert_eq!(reason_of(&facts(Some(&ready), missing, 2)), Some("DaemonsNotReady"));
    assert_eq!(reason_of(&Facts { generation: Some(2), ..facts(Some(&ready), all, 2) }), Some("AllReady"));
}

/// A cause changes reasons and messages, but no condition's status.
#[test]
fn a_cause_is_reported_while_daemons_are_not_ready() {
    let first = status(&over_quota(facts(None, pods(1, 1, 1, true), 0)));
    assert_eq!(letters(&first), "FTFFT");
    for kind in ["Ready", "Reconciling"] {
        let condition = find(Some(&first), kind).unwrap();
        let reported = (condition.reason.as_str(), condition.message.as_str());
        assert_eq!(reported, ("QuotaExceeded", "1 of 3 daemons are ready, 1 of 3 are updated; no room"), "{kind}");
    }
    let solved = status(&over_quota(facts(Some(&first), pods(3, 3, 3, true), 1)));
    assert_eq!((letters(&solved), reason(&solved, "Ready")), ("TFFFT".into(), "AllReady".into()));
    let inactive = ["Reconciling", "Stalled", "Degraded"].map(|kind| reason(&solved, kind));
    assert_eq!(inactive, ["UpToDate", "NotStalled", "AllReady"]);
    let lost = status(&over_quota(facts(Some(&solved), pods(3, 2, 3, true), 2)));
    assert_eq!((letters(&lost), reason(&lost, "Degraded")), ("FFFTT".into(), "QuotaExceeded".into()));
    let stalled =
        status(&Facts { spec: failed(Reason::NameConflict), ..over_quota(facts(Some(&lost), pods(3, 2, 3, true), 3)) });
    assert_eq!(reason(&stalled, "Ready"), "NameConflict", "a problem with the spec is more important");
}

#[test]
fn the_same_facts_later_give_the_same_status() {
    let first = status(&facts(None, pods(3, 3, 3, true), 0));
    let json = serde_json::to_string(&first).unwrap();
    let stored: OverlayNodeStatus = serde_json::from_str(&json).unwrap();
    let mut later = facts(Some(&stored), pods(3, 3, 3, true), 100);
    later.now = later.now.checked_add(k8s_openapi::jiff::SignedDuration::from_millis(123)).unwrap();
    assert_eq!(status(&later), stored);
}

/// They describe what runs.
#[test]
fn hash_and_certificate_stay_while_the_spec_is_not_applied() {
    let first = status(&facts(None, pods(3, 3, 3, true), 0));
    let mut stalled = facts(Some(&first), pods(3, 3, 3, true), 1);
    stalled.spec = SpecState::Failed { problem: problem(Reason::NameConflict), built: Some(Box::new(built("h2"))) };
    let second = status(&stalled);
    assert_eq!((second.config_hash.as_deref(), second.tls), (Some("h1"), first.tls));
    let never = status(&Facts {
        spec: SpecState::Failed { problem: problem(Reason::CaMissing), built: None },
        ..facts(None, PodCounts::default(), 0)
    });
    assert_eq!((never.tls, never.config_hash, never.effective), (None, None, None));
}

#[test]
fn long_messages_are_truncated_between_characters() {
    let mut long = facts(None, PodCounts::default(), 0);
    let problem = Problem { reason: Reason::ApplyFailed, message: format!("x{}", "ä".repeat(MAX_MESSAGE)) };
    long.spec = SpecState::Failed { problem, built: None };
    let message = find(Some(&status(&long)), "Ready").unwrap().message.clone();
    assert!(message.len() <= MAX_MESSAGE + '…'.len_utf8() && message.ends_with("ä…"));
}

#[test]
fn a_change_is_pending_until_every_daemon_runs_it() {
    let before = status(&facts(None, pods(3, 3, 3, true), 0));
    assert_eq!((letters(&before).as_str(), before.running_hash.as_deref()), ("TFFFT", Some("h1-and-peers")));
    let progress = |current, unreachable: &[&str]| {
        Some(ConfigProgress {
            current,
            total: 3,
            unreachable: unreachable.iter().map(|s| (*s).to_owned()).collect(),
            ..ConfigProgress::default()
        })
    };
    for (progress, want) in [
        (progress(2, &[]), "ConfigPending"),
        (progress(2, &["mesh-1"]), "DaemonUnreachable"),
        (progress(3, &[]), "AllReady"),
    ] {
        let mut facts =
            Facts { generation: Some(2), spec: applied("h2"), ..facts(Some(&before), pods(3, 3, 3, true), 5) };
        facts.daemons.config_progress = progress;
        let now = status(&facts);
        let pending = want != "AllReady";
        assert_eq!(
            (letters(&now).as_str(), reason(&now, "Ready").as_str()),
            (if pending { "FTFFT" } else { "TFFFT" }, want)
        );
        assert_eq!(now.config_hash.as_deref(), Some("h2"));
        assert_eq!(now.running_hash.as_deref(), (!pending).then_some("h2-and-peers"));
        let message = find(Some(&now), "Ready").unwrap().message.clone();
        assert_eq!(message.contains("mesh-1"), want == "DaemonUnreachable", "{message}");
    }
}

#[test]
fn a_failure_keeps_the_applied_generation() {
    let fail = |previous: &OverlayNodeStatus, generation| {
        let spec = failed(Reason::ApplyFailed);
        status(&Facts { spec, generation: Some(generation), ..facts(Some(previous), pods(3, 3, 3, true), 1) })
    };
    let applied = status(&facts(None, pods(3, 3, 3, true), 0));
    let of_first_version = OverlayNodeStatus { applied_generation: None, versions: None, ..fail(&applied, 1) };
    for previous in [applied, stored(&of_first_version)] {
        assert_eq!(fail(&previous, 1).applied_generation, Some(1));
        assert_eq!(fail(&fail(&previous, 2), 2).applied_generation, Some(1));
    }
}

#[test]
fn a_trouble_of_values_is_announced_once_and_stays_while_no_daemon_can_tell() {
    let with = |previous, troubles: &[Trouble], seconds| Facts {
        values: with_troubles(troubles),
        ..facts(previous, pods(3, 3, 3, true), seconds)
    };
    let unknown = status(&with(None, &[Trouble::SourceUnknown], 0));
    assert!(unknown.is("Ready") && !unknown.is("ValuesReady"));
    assert!(unknown.condition("Ready").unwrap().message.ends_with("ValuesReady is false (SourceUnknown)"));
    assert_eq!(status(&with(Some(&unknown), &[Trouble::SourceUnknown], 9)), unknown);
    assert_eq!(status(&facts(Some(&unknown), pods(3, 3, 3, true), 9)), unknown);
    assert_eq!(new_troubles(&with(Some(&unknown), &[Trouble::Full, Trouble::SourceUnknown], 9)), [Trouble::Full]);
    assert!(status(&with(Some(&unknown), &[], 9)).is("ValuesReady"));

    let all = [Trouble::Full, Trouble::WrongClock, Trouble::SourceUnknown, Trouble::ContentLost, Trouble::Lost(at(0))];
    let worst = status(&with(None, &all, 0));
    assert_eq!(new_troubles(&with(Some(&worst), &all, 9)), []);
    let later_loss = [Trouble::Lost(at(5))];
    assert_eq!(new_troubles(&with(Some(&worst), &later_loss, 9)), later_loss);
}

#[test]
fn files_have_their_own_condition_and_leave_the_others_alone() {
    let plain = || facts(None, pods(3, 3, 3, true), 0);
    assert_eq!(status(&plain()).condition("FilesApplied"), None);
    for (written, state, unhealthy, expected) in [
        ("Written", "Applied", 0, "Applied"),
        ("Written", "Pending", 0, "Pending"),
        ("Pending", "Applied", 0, "Pending"),
        ("Failed", "Applied", 0, "NotWritten"),
        ("Written", "Pending", 1, "Unhealthy"),
        ("Failed", "Refused", 1, "Refused"),
    ] {
        let stored = serde_json::json!({
            "configMaps": [{ "name": "a", "target": "a", "state": written }],
            "files": [{ "key": "a", "state": state, "pods": 2, "applied": 0, "refused": 0, "unhealthy": unhealthy }],
        });
        let stored: OverlayNodeStatus = serde_json::from_value(stored).unwrap();
        let files = || FileFacts { status: FilesStatus::of(Some(&stored)), lease: Some("system/lease".into()) };
        let found = status(&Facts { files: files(), ..plain() });
        assert_eq!(reason(&found, "FilesApplied"), expected);
        assert_eq!(found.is("FilesApplied"), expected == "Applied");
        assert_eq!(letters(&found), "TFFFT");

        let stalled = status(&Facts { files: files(), spec: failed(Reason::InvalidSpec), ..plain() });
        assert!(!stalled.is("FilesApplied"));
    }
}

fn partitioned() -> Verdicts {
    lasting("overlay_inflight{peer=\"far\"} 0")
}

/// The verdicts after a daemon has served these `metrics` for a minute.
fn lasting(metrics: &str) -> Verdicts {
    let report = LinkReport::parse(DaemonMetrics(&format!("{metrics}\n{IDLE_DAEMON}")));
    let snapshot = Snapshot { reports: [("mesh-0".into(), report.unwrap())].into(), ..Snapshot::default() };
    let mut history = LinkHistory::default();
    let start = tokio::time::Instant::now();
    history.record(&snapshot, start);
    history.record(&snapshot, start + std::time::Duration::from_secs(30));
    history.record(&snapshot, start + std::time::Duration::from_secs(60))
}

#[test]
fn a_partition_sets_degraded_and_leaves_the_other_conditions() {
    let mut previous = None;
    for (ready, expected, why) in
        [(2, "FTFTT", "Partitioned"), (3, "TFFTT", "Partitioned"), (2, "FFFTT", "DaemonsNotReady")]
    {
        let pods = pods(3, ready, 3, true);
        let cut = status(&Facts { links: partitioned(), ..facts(previous.as_ref(), pods, 0) });
        assert_eq!((letters(&cut), reason(&cut, "Degraded")), (expected.into(), why.into()));
        assert_eq!(cut.summary, Some(if ready == 3 { why.into() } else { reason(&cut, "Ready") }));
        for kind in ["Ready", "Degraded"] {
            assert!(cut.condition(kind).unwrap().message.contains("mesh-0 cannot reach far"), "{cut:?}");
        }
        for links in [partitioned(), Verdicts::default()] {
            assert_eq!(status(&Facts { links, ..facts(Some(&cut), pods, 30) }), cut, "it causes another write");
        }
        previous = Some(cut);
    }
    let whole = Facts { links: Verdicts::all_absent(), ..facts(previous.as_ref(), pods(3, 3, 3, true), 60) };
    assert_eq!(letters(&status(&whole)), "TFFFT");
    assert_eq!(status(&whole).summary.as_deref(), Some("AllReady"));
}
