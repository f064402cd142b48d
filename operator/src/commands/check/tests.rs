use k8s_openapi::jiff::Timestamp;
use overlay_api::k8s::placement::Placement;
use overlay_api::resource::{OverlayNode, Versions, crd_schema};
use serde_json::{Value, from_value};

use super::facts::{Operator, PodFacts, RotationFacts, Workloads};
use super::report::Level::{self, Error, Skipped, Warning};
use super::request::Unknown;
use super::*;

/// The series that `check` requires. The first series of a metric counts, so a test puts its own lines before these.
const IDLE_DAEMON: &str = include_str!("../../../api/src/daemon_admin/idle-daemon.prom");

fn day(day: i64) -> Timestamp {
    Timestamp::from_second(day * 86_400).unwrap()
}

fn healthy() -> Facts {
    let node = json!({
        "metadata": { "namespace": "shop", "name": "mesh" }, "spec": { "sidecar": { "publish": ["*"] } },
        "status": {
            "readyReplicas": 1, "tls": { "source": "PodCertificate" }, "versions": Versions::current(),
            "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": day(1).to_string() }],
            "sidecar": {
                "pods": 1, "outdatedPods": 0, "missingPods": 0, "hash": "new", "container": {}, "volumes": [], "env": [],
                "volumeMounts": [],
            },
        },
    });
    let pod = |name: &str| PodFacts {
        namespace: "shop".into(),
        name: name.into(),
        mesh: "mesh".into(),
        ..PodFacts::default()
    };
    Facts {
        now: day(1),
        kubernetes: "v1.37.2-eks".into(),
        schema: Ok(crd_schema().unwrap()),
        namespace: "system".into(),
        operators: Ok(vec![Operator { replicas: 2, ready: 2, lease: Some("lease".into()), ..Operator::default() }]),
        lease: Ok(from_value(json!({ "holderIdentity": "one_1", "renewTime": day(1).to_string() })).unwrap()),
        missing_permissions: Some(Ok(Vec::new())),
        deleted_namespaces: Vec::new(),
        ignores_other_installations: false,
        may_lack_operators: false,
        unchecked_meshes: Ok(Vec::new()),
        has_injection_policy: Ok(true),
        ca: Ok(Ok(day(1_000))),
        token_root: Ok(Ok(())),
        rotation: Ok(RotationFacts::default()),
        workloads: Some(Workloads {
            namespace: None,
            autoscalers: Ok(Vec::new()),
            stuck_daemons: Vec::new(),
            templates: Ok(vec![pod("Deployment/app")]),
            secrets: Ok(["mesh-token", "mesh-sidecar"].map(|name| ("shop".into(), name.into())).into()),
            meshes: Ok(vec![Ok(from_value(node).unwrap())]),
            daemons: Ok(vec![PodFacts {
                is_running: true,
                is_ready: true,
                metrics: Some(String::new()),
                ..pod("mesh-0")
            }]),
            applications: Ok(vec![PodFacts { sidecar: Some("new".into()), ..pod("app") }]),
        }),
    }
}

fn node(facts: &mut Facts) -> &mut OverlayNode {
    facts.workloads.as_mut().unwrap().meshes.as_mut().unwrap()[0].as_mut().unwrap()
}

fn daemon(facts: &mut Facts) -> &mut PodFacts {
    &mut facts.workloads.as_mut().unwrap().daemons.as_mut().unwrap()[0]
}

fn application(facts: &mut Facts) -> &mut PodFacts {
    &mut facts.workloads.as_mut().unwrap().applications.as_mut().unwrap()[0]
}

fn template(facts: &mut Facts) -> &mut PodFacts {
    &mut facts.workloads.as_mut().unwrap().templates.as_mut().unwrap()[0]
}

/// The mesh has an entry only for the ServiceAccount `cart`.
fn with_one_entry(facts: &mut Facts) -> &mut Facts {
    let sidecar = json!({ "applications": [{ "serviceAccount": "cart", "publish": ["*"] }] });
    node(facts).spec.sidecar = from_value(sidecar).unwrap();
    facts.workloads.as_mut().unwrap().secrets.as_mut().unwrap().push(("shop".into(), "mesh-sidecar.cart".into()));
    facts
}

fn limit_memory(facts: &mut Facts, limit: &str) {
    let effective = overlay_api::build::effective(node(facts), None);
    node(facts).status.as_mut().unwrap().effective = Some(effective);
    daemon(facts).memory_limit = Some(limit.to_owned());
}

fn serve(facts: &mut Facts, metrics: &str) {
    daemon(facts).metrics = Some(metrics.to_owned());
}

/// The daemon has a value, and these metrics besides.
fn serve_values(facts: &mut Facts, metrics: &str) {
    let healthy =
        "overlay_values 1\noverlay_value_keys_limit 9\noverlay_value_bytes_limit 1048576\noverlay_values_current 1";
    serve(facts, &format!("{metrics}\n{healthy}\n{IDLE_DAEMON}"));
}

fn lose_values(facts: &mut Facts) {
    serve_values(facts, "");
    node(facts).status.as_mut().unwrap().values = from_value(json!({ "lostAt": day(1).to_string() })).unwrap();
}

fn report_full(facts: &mut Facts) {
    let findings = json!([{ "kind": "ValuesFull", "problem": "it is full", "remedy": "delete values" }]);
    node(facts).status.as_mut().unwrap().findings = from_value(findings).unwrap();
}

/// The status has the finding, and the warning that is rendered from it.
fn report_lag(facts: &mut Facts) {
    let findings = json!([{ "kind": "DaemonsLagging", "problem": "they lag", "remedy": "see this: and that" }]);
    let status = node(facts).status.as_mut().unwrap();
    status.findings = from_value(findings).unwrap();
    status.warnings = vec![status.findings[0].to_string()];
}

fn report_partition(facts: &mut Facts) {
    let findings = json!([{ "kind": "Partitioned", "problem": "it is cut" }]);
    node(facts).status.as_mut().unwrap().findings = from_value(findings).unwrap();
}

/// A pod has refused a version. `message` says why no other pod can tell more.
fn fail_files(facts: &mut Facts, pods: i32, message: Option<&str>) {
    let failure = json!({ "application": "app", "refused": true, "message": "old-0 keeps the previous version" });
    let change = json!({ "content": "a", "time": day(1).to_string(), "failures": [failure] });
    let file = json!({
        "key": "conf", "state": "Pending", "pods": pods, "applied": 0, "refused": pods, "message": message,
        "lastChange": change,
    });
    node(facts).status.as_mut().unwrap().files = vec![from_value(file).unwrap()];
}

fn progress_since(facts: &mut Facts, time: Timestamp) {
    let ready = &mut node(facts).status.as_mut().unwrap().conditions[0];
    ready.status = "False".into();
    ready.reason = "Progressing".into();
    ready.last_transition_time.0 = time;
}

fn await_collection_since(facts: &mut Facts, time: Timestamp) {
    progress_since(facts, time);
    node(facts).status.as_mut().unwrap().conditions[0].reason = "AwaitingCollection".into();
}

/// The mesh has a further daemon, on a node that is down.
fn lose_node(facts: &mut Facts, is_deleted: bool) {
    let placement = Placement { node: Some("node-1".into()), zone: Some("a".into()) };
    let name = "mesh-1".into();
    let pod = PodFacts {
        namespace: "shop".into(),
        name,
        mesh: "mesh".into(),
        is_running: true,
        placement,
        ..PodFacts::default()
    };
    let workloads = facts.workloads.as_mut().unwrap();
    if is_deleted { &mut workloads.stuck_daemons } else { workloads.daemons.as_mut().unwrap() }.push(pod);
}

fn share_sidecar_although_listed(facts: &mut Facts) {
    let own = json!({ "name": "cart", "pods": 0, "hash": "own", "volumes": [] });
    node(facts).status.as_mut().unwrap().sidecar.as_mut().unwrap().applications = vec![from_value(own).unwrap()];
    application(facts).account = "cart".into();
}

fn as_operator(facts: &mut Facts) -> &mut Facts {
    facts.unchecked_meshes = Ok(vec![node(facts).clone()]);
    facts.workloads = None;
    facts
}

/// The operator has noticed a low limit too.
fn warn_of_memory(facts: &mut Facts) {
    limit_memory(facts, "128Mi");
    let details = json!([{ "kind": "LowMemoryLimit", "problem": "it is small", "remedy": "see this: and that" }]);
    let status = node(facts).status.as_mut().unwrap();
    status.warning_details = from_value(details).unwrap();
    status.warnings = vec![status.warning_details[0].to_string()];
}

/// The key `conf` is pending, and has these `members` besides.
fn add_key(facts: &mut Facts, mut members: Value) {
    let file = json!({ "key": "conf", "state": "Pending", "pods": 0, "applied": 0, "refused": 0 });
    for (name, default) in file.as_object().unwrap() {
        members.as_object_mut().unwrap().entry(name).or_insert(default.clone());
    }
    node(facts).status.as_mut().unwrap().files = vec![from_value(members).unwrap()];
}

fn warn_of_key(facts: &mut Facts) {
    let details = json!([{ "kind": "MissedChanges", "problem": "app reads it: once" }]);
    add_key(facts, json!({ "state": "Applied", "warnings": ["app reads it: once"], "warningDetails": details }));
}

fn fail_lookup_of_key(facts: &mut Facts) {
    add_key(facts, json!({ "message": "no name", "messageKind": "LookupFailed" }));
}

fn fail_lookup_of_config_map(facts: &mut Facts) {
    let item = json!({ "name": "app", "target": "conf", "state": "Pending", "message": "no name", "messageKind": "LookupFailed" });
    node(facts).status.as_mut().unwrap().config_maps = vec![from_value(item).unwrap()];
}

/// A fault, and the level and a part of the message of its finding.
type Case = (fn(&mut Facts), Level, &'static str);

const FAULTS: &[Case] = &[
    (|f| f.kubernetes = "v1.9.0".into(), Error, "too old"),
    (|f| f.schema = Err(Unknown::NotFound), Error, "does not know OverlayNodes"),
    (
        |f| f.schema.as_mut().unwrap()["properties"]["spec"]["properties"]["service"] = json!({}),
        Error,
        "spec.service.type",
    ),
    (|f| f.operators = Ok(Vec::new()), Error, "no operator is installed"),
    (|f| (f.operators, f.ignores_other_installations) = (Ok(Vec::new()), true), Error, "in namespace system"),
    (|f| f.operators.as_mut().unwrap()[0].ready = 1, Warning, "1 of 2 pods"),
    (|f| f.operators.as_mut().unwrap()[0].managed = vec!["other".into()], Error, "does not manage"),
    (
        |f| (f.operators.as_mut().unwrap()[0].managed, f.ignores_other_installations) = (vec!["b".into()], true),
        Skipped,
        "does not manage",
    ),
    (|f| progress_since(f, day(1)), Warning, "Progressing"),
    (|f| progress_since(f, day(0)), Error, "over an hour"),
    (|f| await_collection_since(f, day(1)), Warning, "AwaitingCollection"),
    (|f| await_collection_since(f, day(0)), Error, "over an hour"),
    (|f| as_operator(f).ca = Err(Unknown::NotFound), Error, "overlay-ca is missing"),
    (|f| f.now = day(2), Error, "no operator is the leader"),
    (|f| f.lease = Err(Unknown::Forbidden), Skipped, "you may not"),
    (|f| f.lease = Err(Unknown::Failed("a\x1bb".into())), Error, "a b"),
    (|f| f.has_injection_policy = Ok(false), Warning, "adds no sidecars"),
    (|f| f.ca = Ok(Ok(day(0))), Error, "the CA expired"),
    (|f| f.ca = Ok(Ok(day(9))), Warning, "the CA expires"),
    (|f| f.token_root = Err(Unknown::NotFound), Error, "system/overlay-token-root is missing"),
    (|f| serve(f, "overlay_certificate_expiry_timestamp_seconds{a=\"b\"} 5"), Error, "has expired"),
    (|f| serve(f, "overlay_token_expiry_timestamp_seconds 90000"), Error, "expires in 60 minutes"),
    (|f| serve(f, "overlay_build_info{version=\"99.0.0\"} 1"), Warning, "newer than the operator"),
    (|f| serve(f, "overlay_build_info{version=\"0.10.0\"} 1"), Error, "0.10.0, which is too old"),
    (|f| serve(f, "overlay_peers_configured 2\noverlay_peers_connected 1"), Warning, "in parts"),
    (|f| f.workloads.as_mut().unwrap().secrets = Ok(Vec::new()), Warning, "mesh-sidecar, mesh-token"),
    (|f| serve_values(f, "overlay_value_bytes 1048000"), Warning, "shop/mesh: ValuesFull"),
    (|f| serve_values(f, "overlay_value_unknown_sources 1"), Warning, "spec.values.sources or configMaps is unknown"),
    (|f| serve_values(f, "overlay_values_lost_contents 1"), Warning, "large value is lost"),
    (lose_values, Warning, "before 1970-01-02T00:00:00Z may be lost"),
    (report_full, Warning, "shop/mesh: ValuesFull"),
    (report_lag, Warning, "shop/mesh: they lag"),
    (report_partition, Warning, "shop/mesh: it is cut"),
    (|f| daemon(f).metrics = None, Skipped, "pods/proxy"),
    (|f| lose_node(f, false), Skipped, "may be down: shop/mesh-1 on node node-1 in zone a"),
    (|f| lose_node(f, true), Error, "Terminating: shop/mesh-1 on node node-1 in zone a"),
    (share_sidecar_although_listed, Warning, "older sidecar: shop/app"),
    (|f| daemon(f).is_ready = false, Error, "although its status says 1"),
    (|f| node(f).metadata.generation = Some(2), Error, "latest spec of shop/mesh"),
    (|f| application(f).sidecar = None, Error, "that they ask for: shop/app"),
    (|f| application(f).sidecar = Some("old".into()), Warning, "older sidecar: shop/app"),
    (|f| application(f).mesh = "typo".into(), Error, "mesh is missing"),
    (|f| template(f).mesh = "typo".into(), Error, "new pods of shop/Deployment/app are refused"),
    (|f| application(with_one_entry(f)).account = "cart".into(), Error, "Deployment/app are refused"),
    (|f| template(with_one_entry(f)).account = "cart".into(), Error, "no entry for them: shop/app"),
    (|f| limit_memory(f, "128Mi"), Warning, "shop/mesh-0 has a memory limit of 128Mi"),
    (|f| daemon(f).was_out_of_memory = true, Warning, "daemons of shop/mesh-0 were killed"),
    (|f| application(f).was_out_of_memory = true, Warning, "sidecars of shop/app were killed"),
    (|f| f.workloads.as_mut().unwrap().autoscalers = Err(Unknown::Forbidden), Skipped, "HorizontalPodAutoscalers"),
    (|f| fail_files(f, 1, None), Warning, "0 of 1 pods have applied conf"),
    (|f| fail_files(f, 0, Some("no pod runs any more")), Error, "no pod runs any more"),
    (|f| f.deleted_namespaces = vec!["left".into()], Warning, "are deleted: left"),
    (warn_of_memory, Warning, "shop/mesh: it is small"),
    (warn_of_key, Warning, "conf: app reads it: once"),
    (fail_lookup_of_key, Warning, "conf: no name"),
    (fail_lookup_of_config_map, Warning, "conf: no name"),
];

#[test]
fn each_fault_is_one_finding() {
    for (fault, level, text) in FAULTS {
        let mut facts = healthy();
        let mut report = Report::default();
        fault(&mut facts);
        judge(&facts, &mut report);
        let found: Vec<_> = report.findings().iter().filter(|finding| finding.level != Level::Ok).collect();
        assert!(matches!(found[..], [one] if one.level == *level && one.message.contains(text)), "{text}:\n{report}");
        assert_eq!(report.is_ok(), *level != Error);
    }
}

/// Replaces each text for people in a status. Returns how many there are.
fn reword(value: &mut Value, member: &str) -> usize {
    match value {
        Value::String(text) if ["message", "problem", "remedy", "warnings"].contains(&member) => {
            // A warning that is rendered from a finding changes with its parts.
            *text = if member == "warnings" { "a: b: a: b" } else { "a: b" }.to_owned();
            1
        }
        Value::Array(items) => items.iter_mut().map(|item| reword(item, member)).sum(),
        Value::Object(members) => members.iter_mut().map(|(name, value)| reword(value, name)).sum(),
        _ => 0,
    }
}

#[test]
fn check_decides_the_same_with_every_message_reworded() {
    // The levels, and the remedies that `check` has chosen itself.
    let decisions = |facts: &Facts, status: &Value| {
        let mut report = Report::default();
        judge(facts, &mut report);
        let is_own = |remedy: &String| !status.to_string().contains(&format!("\"remedy\":\"{remedy}\""));
        let findings = report.findings().iter();
        findings.map(|finding| (finding.level, finding.remedy.clone().filter(is_own))).collect::<Vec<_>>()
    };
    let mut reworded_texts = 0;
    for (fault, _, text) in FAULTS {
        let mut facts = healthy();
        fault(&mut facts);
        if facts.workloads.is_none() {
            continue;
        }
        let mut status = json!(node(&mut facts).status);
        let before = decisions(&facts, &status);

        reworded_texts += reword(&mut status, "");
        node(&mut facts).status = from_value(status.clone()).unwrap();
        assert_eq!(decisions(&facts, &status), before, "{text}");
    }
    assert!(reworded_texts > FAULTS.len(), "only {reworded_texts} texts were reworded");
}

#[test]
fn the_remedy_for_a_failed_lookup_is_about_dns() {
    for fault in [fail_lookup_of_key, fail_lookup_of_config_map] {
        let mut facts = healthy();
        let mut report = Report::default();
        fault(&mut facts);
        judge(&facts, &mut report);
        assert!(report.to_string().contains("the cluster's DNS"), "{report}");
    }
}

#[test]
fn enough_memory_is_no_fault() {
    let mut facts = healthy();
    let mut report = Report::default();
    limit_memory(&mut facts, "160Mi");
    judge(&facts, &mut report);
    assert!(report.findings().iter().all(|finding| finding.level == Level::Ok), "{report}");
}

#[test]
fn a_rotation_is_shown_and_is_no_fault() {
    let mut facts = healthy();
    let mut report = Report::default();
    node(&mut facts).status.as_mut().unwrap().trust.get_or_insert_default().ca.phase =
        overlay_api::resource::RotationPhase::Retiring;
    judge(&facts, &mut report);
    let found: Vec<_> = report.findings().iter().filter(|finding| finding.message.contains("rotation")).collect();
    assert!(matches!(found[..], [one] if one.level == Level::Ok && one.message.contains("CA is in phase Retiring")));
}
