//! What the status and the events say about unusual specs.

use std::fs;
use std::time::SystemTime;

use anyhow::{Result, ensure};
use overlay_tests::operator::helm;
use overlay_tests::programs::Kubernetes;
use overlay_tests::wait;
use serde_json::{Value, json};

use super::fake_daemon::FakeDaemon;
use super::sidecars::inject;
use super::world::World;

fn node(name: &str, spec: &Value) -> String {
    let version = "overlay.rustyonions.io/v1alpha1";
    json!({ "apiVersion": version, "kind": "OverlayNode", "metadata": { "name": name }, "spec": spec }).to_string()
}

pub(crate) fn no_character_stops_a_write(world: &World) -> Result<()> {
    let namespace = "unicode";
    world.namespace(namespace)?;
    world.admin().run_with(&["create", "-n", namespace, "-f", "-"], Some(&node("mesh", &json!({ "replicas": 0 }))))?;
    let write = |spec: Value| {
        let arguments = ["replace", "-n", namespace, "--validate=false", "-f", "-"];
        // It fails if the operator writes the status at the same time.
        wait::until_true("the new spec", || Ok(world.admin().try_run(&arguments, Some(&node("mesh", &spec)))?.ok))?;
        world.observed(namespace, "mesh")
    };

    // The status quotes too little for all of Unicode, but a StatefulSet is written in the same way.
    let characters: Vec<char> = ('\0'..=char::MAX).collect();
    for part in characters.chunks(1 << 16) {
        let text = String::from_iter(part);
        let container = json!({ "name": "other", "image": "other", "args": [text] });
        let written = write(json!({ "replicas": 0, "podOverrides": { "spec": { "containers": [container] } } }))?;
        let is_applied = written["status"]["appliedGeneration"] == written["metadata"]["generation"];
        ensure!(is_applied, "{:?}: {}", part[0], written["status"]["conditions"][0]);
        let set = world.admin().must_get(namespace, "statefulset", "mesh")?;
        let mut containers = set["spec"]["template"]["spec"]["containers"].as_array().into_iter().flatten();
        ensure!(containers.any(|stored| stored["args"][0] == text), "the plane of {:?} has changed", part[0]);
    }

    // Nobody follows this key, so a warning quotes it.
    let key = "a\u{ffff} \u{2028} b";
    let values = json!({ "configMaps": [{ "name": "app", "key": key, "rollout": { "newTemplates": "Stable" } }] });
    let status = &write(json!({ "replicas": 0, "values": values }))?["status"];
    assert_eq!(status["configMaps"][0]["target"], key);
    let event = world.admin().event(namespace, "OverlayNode", "mesh", "DoubtfulSpec")?;
    for message in [status["warnings"].to_string(), event] {
        ensure!(message.contains("a\u{fffd} \u{fffd} b"), "{message}");
    }
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"]).map(drop)
}

pub(crate) fn normal_events_crowd_out_no_warning(world: &World) -> Result<()> {
    let namespace = "eventful";
    // Each generation but the first causes a normal event.
    for round in 0..27 {
        world.apply_node(namespace, "mesh", &format!("{{replicas: 0, podMetadata: {{labels: {{a: a{round}}}}}}}"))?;
    }
    world.apply_node(namespace, "mesh", "{replicas: 0, stopRegardless: true}")?;
    world.admin().event(namespace, "OverlayNode", "mesh", "DoubtfulSpec")?;
    let normal = "--field-selector=type=Normal,involvedObject.kind=OverlayNode";
    assert_eq!(world.admin().run(&["get", "events", "-n", namespace, normal, "-o", "name"])?.lines().count(), 25);
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"]).map(drop)
}

pub(crate) fn helm_waits_for_the_first_one(world: &World) -> Result<()> {
    let namespace = "unobserved";
    world.namespace(namespace)?;
    let chart = tempfile::tempdir()?;
    fs::create_dir(chart.path().join("templates"))?;
    fs::write(chart.path().join("Chart.yaml"), "{apiVersion: v2, name: mesh, version: 1.0.0}")?;
    // A paused mesh is never applied.
    fs::write(chart.path().join("templates/mesh.yaml"), node("mesh", &json!({ "replicas": 0, "paused": true })))?;

    world.operator.borrow_mut().stop()?;
    let path = chart.path().to_string_lossy();
    let installed = helm(&world.plane, &["install", "mesh", &path, "-n", namespace, "--wait", "--timeout=3s"]);
    let unobserved = world.admin().must_get(namespace, "overlaynode", "mesh");
    world.operator.borrow_mut().start()?;

    // Helm 3 waits for no custom resource.
    ensure!(installed.is_err() || Kubernetes::is_oldest(), "helm has not waited");
    assert_eq!(unobserved?["status"]["observedGeneration"], -1);
    assert_eq!(world.observed(namespace, "mesh")?["status"]["appliedGeneration"], Value::Null);
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"]).map(drop)
}

pub(crate) fn a_switch_without_a_value_gets_a_warning(world: &World) -> Result<()> {
    let namespace = "switches";
    let values = json!({ "configMaps": [{ "name": "a", "key": "a", "rollout": null }] });
    let spec = json!({ "replicas": 0, "networkPolicy": null, "values": values });
    let warns = |text: &str| text.contains("spec.networkPolicy") && text.contains("spec.values.configMaps[0].rollout");
    let by_command = inject(world, namespace, &node("mesh", &spec))?;
    ensure!(by_command.status.success() && warns(&String::from_utf8_lossy(&by_command.stderr)), "{by_command:?}");

    // The API server drops both fields, so the generation stays.
    let plain = "{replicas: 0, values: {configMaps: [{name: a, key: a}]}}";
    let before = world.apply_node(namespace, "mesh", plain)?;
    world.admin().apply(namespace, &node("mesh", &spec))?;
    let after =
        world.node_where(namespace, "mesh", "warnings", |node| warns(&node["status"]["warnings"].to_string()))?;
    assert_eq!(after["spec"], before["spec"]);
    world.apply_node(namespace, "mesh", plain)?;
    world.node_where(namespace, "mesh", "no warning", |node| node["status"]["warnings"].is_null())?;

    let arguments = ["apply", "--server-side", "--dry-run=server", "-n", namespace, "-f", "-"];
    let server_side = world.admin().try_run(&arguments, Some(&node("other", &spec)))?;
    ensure!(Kubernetes::is_oldest() || warns(&server_side.stderr), "{server_side:?}");
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"]).map(drop)
}

/// On a control plane of its own, because the fake daemon's address is the same for all cases.
pub(crate) fn values_that_end_by_default_are_announced(_: &World) -> Result<()> {
    let world = &World::start()?;
    let namespace = "expiring";
    world.apply_node(namespace, "mesh", "{replicas: 1}")?;
    world.settled(namespace, "mesh")?;
    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    // Each edit makes the operator poll the daemon.
    for (days, level, expected) in [(8, "debug", ("True", "Available")), (6, "warn", ("False", "ValuesExpiring"))] {
        let metrics = &format!("overlay_values_default_expiry_seconds {}", now + days * 86_400);
        FakeDaemon { version: env!("CARGO_PKG_VERSION"), metrics }.run(world, namespace, "mesh-0", || {
            world.apply_node(namespace, "mesh", &format!("{{replicas: 1, logging: {{level: {level}}}}}"))?;
            world.condition(namespace, "mesh", "ValuesReady", expected).map(drop)
        })?;
    }
    let note = world.admin().event(namespace, "OverlayNode", "mesh", "ValuesExpiring")?;
    ensure!(note.contains("begin to expire at") && note.contains("give them a source"), "{note}");
    Ok(())
}
