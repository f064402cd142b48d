use serde_json::{Value, json};

use super::*;

fn read(status: Value) -> OverlayNodeStatus {
    serde_json::from_value(status).unwrap()
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    let time = "2027-01-01T00:00:00Z";
    json!({ "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": time })
}

#[test]
fn the_applied_generation_is_inferred_only_for_version_0_1() {
    let versions = json!({ "operator": "0.5.0", "compatible": "0.1.0 to 0.5.x" });
    let stalled = [condition("Stalled", "True", "InvalidSpec", "")];
    for (stored, applied) in [
        (json!({ "observedGeneration": 2 }), Some(2)),
        (json!({ "observedGeneration": 2, "conditions": stalled }), None),
        (json!({ "observedGeneration": 2, "versions": versions }), None),
        (json!({ "observedGeneration": 2, "versions": versions, "appliedGeneration": 1 }), Some(1)),
        (json!({ "observedGeneration": 2, "versions": versions, "appliedGeneration": -1 }), None),
        (json!({ "observedGeneration": -1 }), None),
    ] {
        assert_eq!(read(stored.clone()).applied_generation, applied, "{stored}");
    }
}

#[test]
fn the_conditions_of_version_0_8_show_a_loss_and_the_established_daemons() {
    for (condition, has_loss, established) in [
        (condition("Ready", "True", "AllReady", ""), false, Some(3)),
        (condition("Ready", "False", "Progressing", ""), false, None),
        (condition("Degraded", "True", "DaemonsNotReady", ""), true, Some(3)),
        (condition("Degraded", "True", "Partitioned", ""), false, None),
    ] {
        let status = read(json!({ "replicas": 3, "conditions": [condition] }));
        assert_eq!((status.loss.is_some(), status.established_replicas), (has_loss, established), "{condition}");
    }
}

#[test]
fn every_finding_of_version_0_11_is_read_from_its_message() {
    use FindingKind::*;
    let messages = [
        (Partitioned, "the mesh is partitioned (mesh-0 cannot reach mesh-1; mesh-1 cannot reach mesh-0)"),
        (
            LinksMissing,
            "links are missing (mesh-0 cannot reach mesh-1): check DNS, network policies and spec.peers.static",
        ),
        (
            DaemonsLagging,
            "daemons lag (mesh-0), so their subscribers are not current: check their processors and links, or publish less",
        ),
        (GossipThrottled, "publishers are throttled, because the links between daemons are full: publish less"),
        (
            ZoneWeakness,
            "the mesh would not survive the loss of a zone, because daemons would be unready without a: lower spec.readiness.minPeers to 1",
        ),
        (
            ZoneProtectionEnded,
            "the mesh no longer survives the loss of a zone, because it has fewer than three daemons: raise spec.replicas",
        ),
        (
            ValuesFull,
            "the room for values is full, so writes are refused: raise spec.values.memory or spec.values.maxKeys, or delete values",
        ),
        (
            WrongClock,
            "a daemon refuses values, because its clock is far from its peers' clocks: set the clocks of the nodes",
        ),
        (
            SourceUnknown,
            "a prefix of spec.values.sources or configMaps is unknown, so its readers get 503: let its source fill it",
        ),
        (
            ContentLost,
            "the content of a large value is lost, so its readers get 503: set that value again, or delete it",
        ),
        (
            ValuesLost,
            "values that were written before 2027-01-01T00:00:00Z may be lost: set those again that have no source",
        ),
    ];
    let texts = messages.map(|(_, text)| text);
    let warnings = [&["spec.gossip.maxHops has no effect any more: remove it"], &texts[1..6]].concat();
    let conditions = [
        condition("Degraded", "True", "DaemonsNotReady", &format!("2 of 3 daemons are ready; {}", texts[0])),
        condition("ValuesReady", "False", "ValuesFull", &texts[6..].join("; ")),
    ];
    let status = read(json!({ "warnings": warnings, "conditions": conditions }));

    let found: Vec<_> = status.findings.iter().map(|finding| (finding.kind, finding.to_string())).collect();
    assert_eq!(found, messages.map(|(kind, text)| (kind, text.to_owned())));
    assert_eq!(status.finding(WrongClock).unwrap().remedy.as_deref(), Some("set the clocks of the nodes"));
}

#[test]
fn typed_findings_do_not_depend_on_their_words() {
    let findings = json!([{ "kind": "DaemonsLagging", "problem": "reworded" }, { "kind": "Later", "problem": "new" }]);
    let status = read(json!({ "warnings": ["links are missing"], "findings": findings }));
    let kinds: Vec<_> = status.findings.iter().map(|finding| finding.kind).collect();
    assert_eq!(kinds, [FindingKind::DaemonsLagging, FindingKind::Unknown]);
}

#[test]
fn only_the_messages_of_earlier_operators_are_read() {
    for (operator, count) in [("0.11.0", 1), ("0.12.0", 0)] {
        let versions = json!({ "operator": operator, "compatible": "" });
        let status = read(json!({ "warnings": ["links are missing"], "versions": versions }));
        assert_eq!(status.findings.len(), count, "{operator}");
    }
}

#[test]
fn the_kinds_of_version_0_12_are_read_from_its_messages() {
    let lookup = "step 1 of 2: b3:1 waits: the operator's DNS lookup of the mesh's Services fails";
    let low_limit = "mesh-1 has a memory limit of 96Mi, so the kernel kills it under load before it rejects publishing";
    let status = read(json!({
        "versions": { "operator": "0.12.0", "compatible": "" },
        "findings": [{ "kind": "DaemonsLagging", "problem": "daemons lag", "remedy": "publish less" }],
        "warnings": ["daemons lag: publish less", format!("{low_limit}: set at least 160Mi")],
        "configMaps": [{ "name": "a", "target": "a", "state": "Pending", "message": lookup }],
        "files": [{
            "key": "a", "state": "Pending", "pods": 0, "applied": 0, "refused": 0, "message": "no daemon answers",
            "warnings": ["app reads variables"],
        }],
    }));
    assert_eq!(status.warning_details, [Warning::new(WarningKind::LowMemoryLimit, low_limit, "set at least 160Mi")]);
    assert_eq!(status.config_maps[0].message_kind, Some(MessageKind::LookupFailed));
    assert_eq!(status.files[0].message_kind, None);
    assert_eq!(status.files[0].warning_details, [Warning::without_remedy(WarningKind::Unknown, "app reads variables")]);

    let mut for_old_crd = status;
    for_old_crd.remove_kinds();
    let written = json!(for_old_crd).to_string();
    assert!(!written.contains("warningDetails") && !written.contains("messageKind"), "{written}");
}
