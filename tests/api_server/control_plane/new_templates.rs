//! A new rollout must set `newTemplates`, and a stored one need not.

use anyhow::{Result, ensure};
use overlay_tests::operator::store_as_0_12;
use overlay_tests::programs::Kubernetes;
use serde_json::{Value, json};

use super::injection::yaml;
use super::world::World;

const STORED: &str = "{name: old, key: old, rollout: {}}";
const CHOSEN: &str = "{name: chosen, key: chosen, rollout: {newTemplates: Latest}}";

fn spec(config_maps: &str) -> String {
    format!("{{replicas: 0, values: {{configMaps: [{config_maps}]}}}}")
}

fn expect_refusal(world: &World, namespace: &str, config_maps: &str) -> Result<()> {
    let refusal = world.apply_spec(namespace, "mesh", &spec(config_maps)).err().map(|error| format!("{error:#}"));
    let parts = ["spec.values.configMaps", "rollout.newTemplates", "choose Latest", "or Stable"];
    let explains = refusal.as_ref().is_some_and(|text| parts.iter().all(|part| text.contains(part)));
    ensure!(explains, "{config_maps}: {refusal:?}");
    Ok(())
}

pub(crate) fn a_new_rollout_needs_it(world: &World) -> Result<()> {
    let namespace = "new-rollouts";
    if Kubernetes::is_oldest() {
        let created = world.apply_node(namespace, "created", &spec(STORED))?;
        ensure!(created["status"]["warnings"].to_string().contains("has no newTemplates"), "{}", created["status"]);
    } else {
        expect_refusal(world, namespace, STORED)?;
    }
    world.apply_node(namespace, "mesh", "{replicas: 0}")?;
    expect_refusal(world, namespace, STORED)?;
    world.apply_node(namespace, "mesh", &spec(&format!("{{name: old, key: old}}, {CHOSEN}")))?;
    expect_refusal(world, namespace, &format!("{STORED}, {CHOSEN}"))?;
    expect_refusal(world, namespace, "{name: chosen, key: chosen, rollout: {observe: 1m}}")
}

pub(crate) fn a_stored_rollout_does_not(world: &World) -> Result<()> {
    let namespace = "stored-rollouts";
    world.namespace(namespace)?;
    // The list is full, and the rollout is its last item.
    let others: String = (1..32).map(|n| format!("{{name: c{n}, key: c{n}}}, ")).collect();
    let node = json!({
        "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode", "metadata": { "name": "mesh" },
        "spec": yaml(&spec(&format!("{others}{STORED}")))?,
    });
    store_as_0_12(world.admin(), namespace, &node)?;
    let is_applied = |node: &Value| node["status"]["appliedGeneration"] == node["metadata"]["generation"];
    ensure!(is_applied(&world.observed(namespace, "mesh")?));

    for config_maps in [
        format!("{STORED}, {CHOSEN}"),
        format!("{CHOSEN}, {STORED}"),
        "{name: renamed, key: old, rollout: {steps: [1, 2]}}".to_owned(),
    ] {
        let node = world.apply_node(namespace, "mesh", &spec(&config_maps))?;
        let warns = node["status"]["warnings"].to_string().contains("has no newTemplates");
        ensure!(is_applied(&node) && warns, "{config_maps}: {}", node["status"]);
    }
    world.admin().run(&["scale", "-n", namespace, "overlaynode", "mesh", "--replicas=1"])?;
    expect_refusal(world, namespace, &format!("{STORED}, {{name: new, key: new, rollout: {{}}}}"))?;
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"]).map(drop)
}
