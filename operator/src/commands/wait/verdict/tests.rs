use serde_json::{Value, json};

use super::*;

const GOAL: Goal<'_> = Goal { name: "settings", resource_version: "7", entries: &["a"], pods: 1 };

/// A mesh whose two pods have applied version 7, with some fields replaced.
fn mesh_with(changes: &[(&str, Value)]) -> OverlayNode {
    let entries = json!([{ "key": "conf/a", "hash": "" }, { "key": "conf/b", "hash": "", "optional": true }]);
    let spec = json!([{ "key": "conf/a", "mountPath": "/a" }]);
    let files =
        json!({ "hash": "", "spec": spec, "entries": entries, "container": {}, "volumes": [], "volumeMounts": [] });
    let sidecar = json!({
        "pods": 2, "outdatedPods": 0, "missingPods": 0, "hash": "", "container": {}, "volumes": [], "env": [],
        "volumeMounts": [], "applications": [{ "name": "app", "pods": 2, "hash": "", "volumes": [], "files": files }],
    });
    let mut node = json!({
        "metadata": { "name": "mesh", "generation": 2 },
        "spec": {
            "paused": false,
            "values": { "configMaps": [{ "name": "settings", "keys": "conf/*" }] },
            "sidecar": { "applications": [{ "serviceAccount": "app", "files": spec }] },
        },
        "status": {
            "observedGeneration": 2, "appliedGeneration": 2, "sidecar": sidecar,
            "configMaps": [{ "name": "settings", "target": "conf/*", "state": "Written", "resourceVersion": "7", "rollout": null }],
            "files": [{ "key": "conf/a", "state": "Applied", "pods": 2, "applied": 2, "refused": 0, "unasked": 0 }],
        },
    });
    for (pointer, value) in changes {
        *node.pointer_mut(pointer).unwrap() = value.clone();
    }
    serde_json::from_value(node).unwrap()
}

fn judge_with(changes: &[(&str, Value)]) -> Option<Verdict> {
    GOAL.judge(&[mesh_with(changes)])
}

fn applied() -> Option<Verdict> {
    Some(Verdict::Applied("2 of 2 pods have applied conf/a".to_owned()))
}

#[test]
fn it_succeeds_only_for_this_version_and_with_pods() {
    assert_eq!(judge_with(&[]), applied());
    for change in [
        ("/status/configMaps/0/resourceVersion", json!("6")),
        ("/status/configMaps/0/state", json!("Failed")),
        ("/status/configMaps", json!([])),
        ("/status/observedGeneration", json!(1)),
        ("/status/appliedGeneration", json!(1)),
        ("/status/sidecar", Value::Null),
        ("/status/files/0/state", json!("Pending")),
        ("/status/files/0/pods", json!(0)),
        ("/status/files", json!([])),
    ] {
        assert!(matches!(judge_with(std::slice::from_ref(&change)), Some(Verdict::Pending(_))), "{change:?}");
    }
}

#[test]
fn it_fails_for_a_refusal_and_for_a_missing_entry() {
    let optional = "/status/sidecar/applications/0/files/entries/1/optional";
    for change in [("/status/files/0/state", json!("Refused")), (optional, json!(false))] {
        assert!(matches!(judge_with(&[change]), Some(Verdict::Refused(_))));
    }
}

#[test]
fn an_invalid_entry_fails_its_own_config_map_and_is_a_warning_for_others() {
    let good = json!({ "key": "conf/a", "mountPath": "/a" });
    let moved = json!({ "key": "conf/a", "mountPath": "/b" });
    let typo = json!({ "key": "cnf/a" });
    for (own, other, fails) in [
        (json!([good]), json!([typo]), false),
        (json!([good, typo]), json!([]), false),
        (json!([moved, typo]), json!([]), true),
        (json!([{ "key": "unlike" }]), json!([]), true),
        (json!([good]), json!([{ "key": "conf/a" }]), true),
        (json!([]), json!([typo]), true),
        (json!([]), json!([{ "key": "settings" }]), true),
        (json!([]), json!([{ "key": "unlike" }]), false),
    ] {
        let applications =
            json!([{ "serviceAccount": "app", "files": own }, { "serviceAccount": "b", "files": other }]);
        let nodes = [mesh_with(&[("/spec/sidecar/applications", applications)])];
        let verdict = GOAL.judge(&nodes);
        let is_right = if fails { matches!(verdict, Some(Verdict::Refused(_))) } else { verdict == applied() };
        assert!(is_right, "{own} {other}: {verdict:?}");
        assert_eq!(GOAL.warnings(&nodes).len(), usize::from(!fails), "{own} {other}");
    }
}

#[test]
fn a_paused_mesh_is_judged_by_what_was_applied_last() {
    let spec = ("/spec", json!({ "paused": true }));
    assert_eq!(judge_with(&[spec.clone(), ("/status/appliedGeneration", json!(1))]), applied());
    assert_eq!(judge_with(&[spec, ("/status/configMaps", json!([]))]), None);
}

#[test]
fn pods_without_notify_get_a_note_for_their_own_config_map() {
    let unasked = ("/status/files/0/unasked", json!(1));
    let notes = |changes: &[(&str, Value)]| GOAL.notes(&[mesh_with(changes)]).concat();
    assert_eq!(notes(&[]), "");
    assert!(notes(std::slice::from_ref(&unasked)).starts_with("1 of 2 pods have not confirmed conf/a"));
    assert_eq!(notes(&[unasked, ("/status/files/0/key", json!("other"))]), "");
}
