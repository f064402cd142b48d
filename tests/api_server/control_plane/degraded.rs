//! Which missing daemons make a mesh `Degraded`. The cases set the status of pods, as the kubelet would.

use anyhow::{Result, ensure};
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

use super::fake_daemon::{FakeDaemon, set_status};
use super::trust;
use super::world::{World, find_condition};

const NAMESPACE: &str = "degraded";

fn is(node: &Value, kind: &str) -> bool {
    find_condition(node, kind).is_some_and(|condition| condition["status"] == "True")
}

fn pod(world: &World, ordinal: usize) -> Result<Value> {
    Ok(world.admin().get(NAMESPACE, "pod", &format!("mesh-{ordinal}"))?.unwrap_or_default())
}

/// Confirms the configuration in place of the daemons, which don't run here.
fn confirm_config(world: &World) -> Result<()> {
    let pod = pod(world, 0)?;
    let annotation = pod["metadata"]["annotations"]["overlay.rustyonions.io/config-hash"].as_str();
    let Some((hash, _)) = annotation.and_then(|text| text.split_once('.')) else { return Ok(()) };
    set_status(world, NAMESPACE, "overlaynode/mesh", &json!({ "runningHash": hash }))
}

fn make_ready(world: &World) -> Result<()> {
    wait::until("a ready mesh", || {
        let node = world.observed(NAMESPACE, "mesh")?;
        if is(&node, "Ready") {
            return Ok(Poll::Ready(()));
        }
        world.mark_ready(NAMESPACE, "mesh")?;
        if node["status"]["runningHash"].is_null() {
            confirm_config(world)?;
        }
        Ok(Poll::Pending(node["status"].to_string()))
    })
}

/// The operator raises the partition to protect that copy, which is no restart.
pub(crate) fn after_a_crash_beside_an_only_copy(world: &World) -> Result<()> {
    world.apply_node(NAMESPACE, "mesh", "{replicas: 3, tls: {source: SelfManaged}}")?;
    make_ready(world)?;
    let metrics = "overlay_peers_configured 2\noverlay_peers_connected 2\noverlay_objects_unpaired 1";
    FakeDaemon { version: env!("CARGO_PKG_VERSION"), metrics }.run(world, NAMESPACE, "mesh-0", || {
        set_status(world, NAMESPACE, "pod/mesh-2", &json!({ "conditions": [{ "type": "Ready", "status": "False" }] }))?;
        wait::until_true("a raised partition", || {
            let set = world.admin().must_get(NAMESPACE, "statefulset", "mesh")?;
            Ok(set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] == 3)
        })?;
        let node = world.node_where(NAMESPACE, "mesh", "the crash", |node| node["status"]["readyReplicas"] == 2)?;
        ensure!(is(&node, "Degraded") && !is(&node, "Reconciling"), "no loss: {}", node["status"]["conditions"]);
        world.node_where(NAMESPACE, "mesh", "the lost pod", |node| {
            node["status"]["loss"]["pods"] == json!(["mesh-2"])
        })?;

        world.mark_ready(NAMESPACE, "mesh")?;
        world.condition(NAMESPACE, "mesh", "Degraded", ("False", "AllReady"))?;
        world.admin().run(&["delete", "-n", NAMESPACE, "overlaynode", "mesh"]).map(drop)
    })
}

/// On a control plane of its own, because the CA concerns all meshes.
pub(crate) fn never_in_a_restart_for_a_new_ca(_: &World) -> Result<()> {
    let world = &trust::start("0s")?;
    world.apply_node(NAMESPACE, "mesh", "{replicas: 3, tls: {source: PodCertificate}}")?;
    world.settled(NAMESPACE, "mesh")?;
    trust::trust(world, "rotate --only ca")?;
    world.node_where(NAMESPACE, "mesh", "a new CA", |node| node["status"]["trust"]["ca"]["phase"] == "Retiring")?;
    make_ready(world)?;
    let pods = || world.admin().list(NAMESPACE, "pod", "");
    let old: Vec<Value> = pods()?.iter().map(|pod| pod["metadata"]["uid"].clone()).collect();

    trust::trust(world, "drop-old")?;
    wait::until_true("all pods to be replaced", || {
        let replaced = pods()?.iter().filter(|pod| !old.contains(&pod["metadata"]["uid"])).count();
        let node = world.observed(NAMESPACE, "mesh")?;
        ensure!(!is(&node, "Degraded"), "a loss after {replaced} replacements: {}", node["status"]["conditions"]);
        // A replacement gets ready only after the operator has judged the absence of a daemon.
        if node["status"]["readyReplicas"] == 2 {
            confirm_config(world)?;
            world.mark_ready(NAMESPACE, "mesh")?;
        }
        Ok(replaced == 3 && node["status"]["readyReplicas"] == 3)
    })?;
    make_ready(world)
}
