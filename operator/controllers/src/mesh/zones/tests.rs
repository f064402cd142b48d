use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::ZoneProtection::{Protected, Unknown, Unprotected};
use overlay_api::resource::{OverlayNode, OverlayNodeStatus};
use overlay_protocol::topology;
use serde_json::json;

use super::survey::Daemon;
use super::warning::warning;
use super::*;

const WEAK: &str = "the mesh would not survive the loss of a zone";
const ENDED: &str = "the mesh no longer survives the loss of a zone";

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

struct Mesh {
    node: OverlayNode,
    survey: ZoneSurvey,
    runs_spec: bool,
}

type Change = fn(&mut Mesh);

impl Mesh {
    /// A healthy mesh with a daemon for each letter, which is its zone. Each has a node of its own.
    fn new(zones: &str, change: Change) -> Self {
        let node = OverlayNode::new("mesh", serde_json::from_value(json!({ "replicas": zones.len() })).unwrap());
        let mut survey = ZoneSurvey::default();
        for (ordinal, zone) in zones.chars().enumerate() {
            let daemon = Daemon {
                node: format!("node-{ordinal}"),
                zone: Some(zone.to_string()),
                has_zone_label: true,
                created: Some(at(0)),
                is_reachable: true,
                report: Some(ZoneReport::Known),
            };
            survey.daemons.insert(format!("mesh-{ordinal}"), daemon);
        }
        let mut mesh = Self { node, survey, runs_spec: true };
        change(&mut mesh);
        mesh
    }

    fn first(&mut self) -> &mut Daemon {
        self.survey.daemons.get_mut("mesh-0").unwrap()
    }

    /// The status after `previous`, with the rule on.
    fn status(&self, previous: Option<&OverlayNodeStatus>, second: i64) -> OverlayNodeStatus {
        let mut status = OverlayNodeStatus::default();
        let mut facts = ZoneFacts::new(&self.node, &self.survey, true);
        if !self.runs_spec {
            facts = facts.in_transition(self.survey.daemons.len().try_into().unwrap());
        }
        let finding = update_status(&mut status, previous, &facts, at(second));
        status.warnings.extend(finding.iter().map(ToString::to_string));
        status.findings.extend(finding);
        status
    }

    fn is_on(&self, was_on: bool) -> bool {
        // Operators up to 0.12 store an image in the annotation.
        let annotations = was_on.then(|| json!({ "overlay.rustyonions.io/exclude-own-zone": "overlay-daemon:0.12.0" }));
        let set: StatefulSet = serde_json::from_value(json!({ "metadata": { "annotations": annotations } })).unwrap();
        rule::next(&self.node, Some(&set), &self.survey)
    }
}

fn before_1_35(mesh: &mut Mesh) {
    for daemon in mesh.survey.daemons.values_mut() {
        daemon.has_zone_label = false;
        daemon.report = Some(ZoneReport::Unknown);
    }
}

fn one_node_in_each_zone(mesh: &mut Mesh) {
    before_1_35(mesh);
    for daemon in mesh.survey.daemons.values_mut() {
        daemon.node = daemon.zone.clone().unwrap();
    }
}

fn shrinking_in_outage(mesh: &mut Mesh) {
    mesh.node.spec.replicas = 4;
    mesh.survey.daemons.get_mut("mesh-4").unwrap().is_reachable = false;
}

/// A ring of six, whose zones are a, b, c, a, b, c.
fn alternating_ring(mesh: &mut Mesh) {
    mesh.node.spec.gossip.fanout = 2;
    let plan = topology::plan(6, 2);
    let mut ring = vec![0];
    while let Some(next) = plan[ring[ring.len() - 1] as usize].iter().find(|peer| !ring.contains(peer)) {
        ring.push(*next);
    }
    for (ordinal, zone) in ring.into_iter().zip("abcabc".chars()) {
        mesh.survey.daemons.get_mut(&format!("mesh-{ordinal}")).unwrap().zone = Some(zone.to_string());
    }
}

#[test]
fn the_rule_is_on_where_all_daemons_can_follow_it_and_stays_as_it_is_in_an_outage() {
    const ON: [bool; 2] = [true, true];
    const OFF: [bool; 2] = [false, false];
    const UNCHANGED: [bool; 2] = [false, true];
    let cases: [(&str, &str, Change, [bool; 2]); 14] = [
        ("three zones", "abcab", |_| {}, ON),
        ("unequal zones", "aaabc", |_| {}, ON),
        ("one was not asked", "abcab", |mesh| mesh.first().report = None, ON),
        ("one in each zone", "abc", |_| {}, OFF),
        ("two zones", "ababa", |_| {}, OFF),
        ("too few peers", "aaabc", |mesh| mesh.node.spec.gossip.fanout = 2, OFF),
        ("it shrinks to two zones", "ababc", |mesh| mesh.node.spec.replicas = 4, OFF),
        ("no labels", "abcab", before_1_35, OFF),
        ("a label came late", "abcab", |mesh| mesh.first().report = Some(ZoneReport::Unknown), OFF),
        ("a partition", "ababa", |mesh| mesh.survey.is_partitioned = true, UNCHANGED),
        ("one is unreachable", "ababa", |mesh| mesh.first().is_reachable = false, UNCHANGED),
        ("the others share a zone", "aaaaa", |mesh| mesh.node.spec.replicas = 6, OFF),
        ("it shrinks by a lost pod", "ababc", shrinking_in_outage, UNCHANGED),
        ("one is pending", "ababa", |mesh| mesh.node.spec.replicas = 6, UNCHANGED),
    ];
    for (case, zones, change, expected) in cases {
        let mesh = Mesh::new(zones, change);
        assert_eq!([mesh.is_on(false), mesh.is_on(true)], expected, "{case}");
    }
}

#[test]
fn a_mesh_in_three_zones_is_told_what_to_change_unless_it_survives() {
    let cases: [(&str, Change, Option<&str>); 9] = [
        ("abcab", |_| {}, None),
        ("ababa", before_1_35, None),
        ("abc", before_1_35, None),
        ("abcd", before_1_35, None),
        ("abcab", one_node_in_each_zone, None),
        ("abcab", before_1_35, Some("Kubernetes 1.35")),
        ("aaabc", |mesh| mesh.node.spec.gossip.fanout = 2, Some("two other zones: raise spec.gossip.fanout")),
        ("abcabc", alternating_ring, Some("only through a: raise spec.gossip.fanout")),
        ("aaabc", |mesh| mesh.node.spec.readiness.min_peers = 2, Some("without a: lower spec.readiness.minPeers to 1")),
    ];
    for (zones, change, expected) in cases {
        let mesh = Mesh::new(zones, change);
        match (warning(&mesh.node, &mesh.survey).map(|finding| finding.to_string()), expected) {
            (Some(warning), Some(part)) => {
                assert!(warning.starts_with(WEAK) && warning.contains(part), "{zones}: {warning}")
            }
            (warning, expected) => assert_eq!(warning.as_deref(), expected, "{zones}"),
        }
    }
}

#[test]
fn a_warning_outlasts_the_restart_of_a_pod() {
    let mut mesh = Mesh::new("abcab", before_1_35);
    let before = warning(&mesh.node, &mesh.survey).unwrap();
    mesh.node.status = Some(OverlayNodeStatus { findings: vec![before.clone()], ..OverlayNodeStatus::default() });
    mesh.survey.daemons.remove("mesh-2");
    assert_eq!(warning(&mesh.node, &mesh.survey), Some(before));
}

#[test]
fn the_status_says_whether_the_mesh_would_survive() {
    let cases: [(&str, Change, _); 10] = [
        ("abcab", |_| {}, Protected),
        ("abc", |_| {}, Protected),
        ("abcab", one_node_in_each_zone, Protected),
        ("ab", |_| {}, Unprotected),
        ("ababa", |_| {}, Unprotected),
        ("abcab", before_1_35, Unprotected),
        ("abc", |mesh| mesh.first().zone = None, Unknown),
        ("abcd", |mesh| mesh.first().zone = None, Unknown),
        ("abcab", |mesh| mesh.first().is_reachable = false, Unknown),
        ("abcab", |mesh| mesh.node.spec.replicas = 6, Unknown),
    ];
    for (zones, change, expected) in cases {
        let status = Mesh::new(zones, change).status(None, 0);
        assert_eq!(status.zones.unwrap().protection, expected, "{zones}");
        assert!(!status.warnings.concat().contains(ENDED), "{zones}");
    }
    let mesh = Mesh::new("abcab", |_| {});
    let mut without_rule = OverlayNodeStatus::default();
    update_status(&mut without_rule, None, &ZoneFacts::new(&mesh.node, &mesh.survey, false), at(0));
    assert_eq!(without_rule.zones.unwrap().protection, Unknown);
}

fn hold_scale_down(mesh: &mut Mesh, replicas: i32) {
    mesh.node.spec.replicas = replicas;
    mesh.runs_spec = false;
}

/// Each row starts with the status of the row before, a second later.
#[test]
fn the_end_of_the_protection_is_a_warning_until_its_remedy() {
    let outage: Change = |mesh| mesh.runs_spec = false;
    let silent: Change = |mesh| mesh.first().is_reachable = false;
    let restarted: Change = |mesh| mesh.survey.daemons.values_mut().for_each(|daemon| daemon.created = Some(at(12)));
    let rows: [(&str, &str, Change, _, bool); 18] = [
        ("it has never had three zones", "ababa", |_| {}, Unprotected, false),
        ("it gets them", "abcab", |_| {}, Protected, false),
        ("a daemon misses a poll", "abcab", silent, Protected, false),
        ("a zone is down", "abcab", outage, Unknown, false),
        ("its pods are replaced", "bbccb", |_| {}, Unprotected, true),
        ("a poll is missed again", "bbccb", silent, Unprotected, true),
        ("a pause holds a scale-down back", "bbccb", |mesh| hold_scale_down(mesh, 2), Unknown, true),
        ("and one to zero", "bbccb", |mesh| hold_scale_down(mesh, 0), Unknown, true),
        ("one pod restarts", "bbccb", outage, Unknown, true),
        ("only that one is new", "bbccb", |mesh| mesh.first().created = Some(at(8)), Unprotected, true),
        ("all are spread again", "abcab", |_| {}, Protected, false),
        ("it ends again", "bbccb", |_| {}, Unprotected, true),
        ("a restart finds only two zones", "bbccb", restarted, Unprotected, false),
        ("it stays so", "bbccb", restarted, Unprotected, false),
        ("one daemon in each zone", "abc", |_| {}, Protected, false),
        ("one of these is replaced", "bbc", |_| {}, Unprotected, true),
        ("it is scaled down", "bc", |_| {}, Unprotected, false),
        ("it is scaled up", "bcb", |_| {}, Unprotected, false),
    ];
    let mut previous = None;
    for (second, (case, zones, change, protection, is_warned)) in (0..).zip(rows) {
        let mesh = Mesh::new(zones, change);
        let status = mesh.status(previous.as_ref(), second);
        assert_eq!(status.zones.as_ref().unwrap().protection, protection, "{case}");
        assert_eq!(status.warnings.concat().starts_with(ENDED), is_warned, "{case}");
        assert_eq!(mesh.status(Some(&status), 100), status, "{case}: it causes another write");
        previous = Some(status);
    }
}
