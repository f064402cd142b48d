use overlay_api::build::names;
use serde_json::{Value, json};

use super::Health::{Crashing, Healthy, NeverReady, OtherwiseUnready, Starting, StillCrashing, TurnedUnready};
use super::*;
use crate::files::observed::vitals::follower_was_oom_killed;

/// So many seconds after the change.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

fn runs(since: i64) -> Value {
    json!({ "running": { "startedAt": at(since).to_string() } })
}

fn ran(from: i64, to: i64, code: i32) -> Value {
    json!({ "terminated": { "startedAt": at(from).to_string(), "finishedAt": at(to).to_string(), "exitCode": code } })
}

fn vitals(policy: &str, list: &str, container: &Value, transition: i64) -> Vitals {
    let condition = json!({ "type": "ContainersReady", "lastTransitionTime": at(transition).to_string() });
    let pod =
        json!({ "spec": { "restartPolicy": policy }, "status": { "conditions": [condition], list: [container] } });
    Vitals::of(&serde_json::from_value(pod).unwrap())
}

#[test]
fn trouble_is_attributed_to_a_change_by_its_time() {
    let waits = || json!({ "waiting": { "reason": "CrashLoopBackOff" } });
    let none = || json!({});
    for (case, state, last_state, unready_since, now, expected) in [
        ("runs on", runs(-99), none(), None, 1, Healthy),
        ("has just ended", ran(-9_999, 3, 1), none(), Some(3), 4, Crashing("app")),
        ("ends without an error", ran(-99, 3, 0), none(), Some(3), 4, Crashing("app")),
        ("backs off", waits(), ran(5, 8, 1), Some(8), 200, Crashing("app")),
        ("is ready between two crashes", runs(300), ran(5, 8, 1), None, 329, Crashing("app")),
        ("has recovered", runs(300), ran(5, 8, 1), None, 330, Healthy),
        ("is in a slow loop", runs(300), ran(100, 200, 1), None, 450, Crashing("app")),
        ("is in the loop for hours", waits(), ran(9_000, 9_003, 1), Some(9_003), 9_100, Crashing("app")),
        ("was in the loop before", waits(), ran(5, 8, 1), Some(-99), 9, StillCrashing("app")),
        ("has not tried the correction", waits(), ran(-8, -5, 1), Some(-5), 1, OtherwiseUnready),
        ("runs with the correction", runs(5), ran(-8, -5, 1), None, 6, Healthy),
        ("crashes after hours", waits(), ran(-99, 9_000, 1), Some(9_000), 9_001, OtherwiseUnready),
        ("runs again after that", runs(9_001), ran(-99, 9_000, 1), None, 9_002, Healthy),
        ("fails its probe at once", runs(-9_999), none(), Some(0), 1, TurnedUnready),
        ("stays unready for hours", runs(-99), none(), Some(30), 9_000, TurnedUnready),
        ("was unready before", runs(-99), none(), Some(-1), 1, OtherwiseUnready),
        ("fails its probe after hours", runs(-99), none(), Some(9_000), 9_001, OtherwiseUnready),
        ("is new", runs(12), none(), Some(10), 20, Starting),
        ("is new and never ready", runs(12), none(), Some(10), 700, NeverReady),
        ("is new and briefly ready", runs(9_000), none(), Some(9_020), 9_021, TurnedUnready),
    ] {
        let container =
            json!({ "name": "app", "state": state, "lastState": last_state, "ready": unready_since.is_none() });
        let vitals = vitals("Always", "containerStatuses", &container, unready_since.unwrap_or(now));
        assert_eq!(vitals.health(at(0), at(now)), expected, "{case}");
    }
}

#[test]
fn only_the_applications_unfinished_containers_count() {
    for (policy, list, name, code, expected) in [
        ("Always", "initContainerStatuses", "prepare", 1, Crashing("prepare")),
        ("Always", "initContainerStatuses", "prepare", 0, Healthy),
        ("Always", "initContainerStatuses", names::SIDECAR_CONTAINER, 1, Healthy),
        ("Always", "initContainerStatuses", names::FILES_CONTAINER, 1, Healthy),
        ("OnFailure", "containerStatuses", "app", 1, Crashing("app")),
        ("OnFailure", "containerStatuses", "app", 0, Healthy),
    ] {
        let container = json!({ "name": name, "state": ran(1, 2, code), "ready": false });
        assert_eq!(vitals(policy, list, &container, 2).health(at(0), at(3)), expected, "{policy} {name} {code}");
    }
}

#[test]
fn a_container_has_recovered_only_once_it_has_outlived_its_liveness_probe() {
    let container = json!({ "name": "app", "livenessProbe": { "initialDelaySeconds": 30 } });
    let status = json!({ "name": "app", "state": runs(10), "lastState": ran(-99, 1, 1), "ready": true });
    let pod = json!({ "spec": { "containers": [container] }, "status": { "containerStatuses": [status] } });
    let vitals = Vitals::of(&serde_json::from_value(pod).unwrap());
    assert_eq!(vitals.health(at(0), at(100)), Crashing("app"));
    assert!(vitals.has_just_started(at(100)));
    assert_eq!(vitals.health(at(0), at(101)), Healthy);
}

#[test]
fn the_time_of_a_probe_includes_its_initial_delay_and_its_timeouts() {
    for (probe, seconds) in [
        (Value::Null, 0),
        (json!({}), 31),
        (json!({ "initialDelaySeconds": 60 }), 91),
        (json!({ "periodSeconds": 60, "timeoutSeconds": 50 }), 230),
        (json!({ "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 2 }), 11),
    ] {
        for kind in ["readinessProbe", "livenessProbe"] {
            let pod = json!({ "spec": { "containers": [{ "name": "app", kind: probe }] } });
            assert_eq!(Vitals::of(&serde_json::from_value(pod).unwrap()).probe_time.as_secs(), seconds, "{probe}");
        }
    }
}

#[test]
fn only_the_followers_own_lack_of_memory_counts() {
    for (name, reason, expected) in [
        (names::FILES_CONTAINER, "OOMKilled", true),
        (names::FILES_CONTAINER, "Error", false),
        ("prepare", "OOMKilled", false),
    ] {
        let last_state = json!({ "terminated": { "reason": reason, "exitCode": 137 } });
        let status = json!({ "name": name, "state": runs(5), "lastState": last_state });
        let pod = serde_json::from_value(json!({ "status": { "initContainerStatuses": [status] } })).unwrap();
        assert_eq!(follower_was_oom_killed(&pod), expected, "{name} {reason}");
    }
}
