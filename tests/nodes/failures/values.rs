//! Nothing that is planned loses a value without a source, and the administrator hears of what is wrong with values.

use std::fs::File;

use anyhow::{Result, ensure};
use overlay_tests::cluster::world::{APPS, World};
use overlay_tests::objects::output;
use overlay_tests::{programs, wait};
use serde_json::{Map, json};

use super::gate::{patch, replaces_all};
use super::with_mesh;

const SPEC: &str = "replicas: 3, drain: {delay: 1s}";
const KEYS: usize = 80;

/// Sets values of 4 MB together.
fn fill(world: &World) -> Result<()> {
    let file = world.cluster.folder().join("values");
    let values: Map<_, _> = (0..KEYS).map(|key| (format!("flags/{key}"), json!("x".repeat(50_000)))).collect();
    std::fs::write(&file, serde_json::to_vec(&values)?)?;
    output(world.exec(APPS, "mesh-0", &["value", "fill", "--timeout", "60s"]).stdin(File::open(file)?)).map(drop)
}

fn has_all(world: &World) -> Result<()> {
    let count = output(&mut world.exec(APPS, "mesh-0", &["value", "list", "flags/*", "-o", "json"]))?.lines().count();
    ensure!(count == KEYS, "{count} of {KEYS} keys are left");
    Ok(())
}

fn wait_for_budget(world: &World, max_unavailable: u8) -> Result<()> {
    let condition = format!("--for=jsonpath={{.spec.maxUnavailable}}={max_unavailable}");
    world.kubectl(&format!("wait -n {APPS} {condition} --timeout=300s poddisruptionbudget/mesh")).map(drop)
}

fn check(world: &World) -> Result<String> {
    let mut operator = world.cluster.in_network(&programs::built("overlay-operator")?);
    let report = operator.args(["check", "-n", APPS]).env("KUBECONFIG", world.admin().kubeconfig()).output()?;
    Ok(String::from_utf8(report.stdout)?)
}

pub(crate) fn a_restart_waits_until_new_daemons_have_room(world: &World) -> Result<()> {
    with_mesh(world, &format!("{{{SPEC}}}"), || {
        world.wait_ready(APPS, "mesh")?;
        fill(world)?;
        replaces_all(world, || {
            let before = world.pods(APPS, "mesh")?;
            patch(world, r#"{"values":{"memory":"1Mi"},"podMetadata":{"annotations":{"restart":"1"}}}"#)?;
            world.wait_for_message(APPS, "mesh", "Ready", "raise spec.values.memory")?;
            wait_for_budget(world, 0)?;
            ensure!(world.pods(APPS, "mesh")? == before, "a pod was replaced");
            patch(world, r#"{"values":null}"#)
        })?;
        has_all(world)?;
        replaces_all(world, || {
            patch(world, r#"{"values":{"maxKeys":10}}"#)?;
            wait_for_budget(world, 0)?;
            world.kubectl(&format!("rollout restart -n {APPS} statefulset/mesh"))?;
            world.wait_for_message(APPS, "mesh", "Ready", "raise spec.values.maxKeys")?;
            patch(world, r#"{"values":null}"#)
        })?;
        has_all(world)?;
        let [status, _, message] = world.condition(APPS, "mesh", "ValuesReady")?;
        ensure!(status == "True", "{message}");
        Ok(())
    })
}

pub(crate) fn overloaded_daemons_are_neither_evicted_nor_restarted_together(world: &World) -> Result<()> {
    // Stored values don't count towards overload, so the load comes from sessions. The values take 4 MiB of the budget,
    // and leave 12 MiB. Each daemon has two sessions over QUIC with its peers, and each session reserves 193 KiB. The
    // two sessions take 3 % of those 12 MiB, which is above the threshold of 2 % that this case sets.
    let quic = "transports: {quic: {enabled: true}}, peers: {transport: QUIC}";
    with_mesh(world, &format!("{{{SPEC}, {quic}, limits: {{memory: 16Mi}}, values: {{memory: 4Mi}}}}"), || {
        world.wait_ready(APPS, "mesh")?;
        fill(world)?;
        patch(world, r#"{"readiness":{"shedAtPercent":1,"unreadyAtPercent":2,"recoverAtPercent":0}}"#)?;
        world
            .kubectl(&format!("wait -n {APPS} --for=condition=Ready=false --timeout=300s pod mesh-0 mesh-1 mesh-2"))?;
        wait_for_budget(world, 0)?;
        for pod in ["mesh-0", "mesh-1", "mesh-2"] {
            let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod } });
            let path = format!("/api/v1/namespaces/{APPS}/pods/{pod}/eviction");
            let answer = world.admin().run_with(&["create", "--raw", &path, "-f", "-"], Some(&eviction.to_string()));
            ensure!(answer.is_err_and(|error| error.to_string().contains("disruption budget")), "{pod} was evicted");
        }
        replaces_all(world, || {
            let before = world.pods(APPS, "mesh")?;
            world.kubectl(&format!("rollout restart -n {APPS} statefulset/mesh"))?;
            wait::until_true("a new pod", || {
                Ok(world.pods(APPS, "mesh")?.iter().any(|pod| before.iter().all(|old| old.uid != pod.uid)))
            })?;
            patch(world, r#"{"readiness":null}"#)
        })?;
        has_all(world)
    })
}

pub(crate) fn a_tenant_with_values_is_not_removed(world: &World) -> Result<()> {
    const OTHER: &str = "00000000000000000000000000000001";
    with_mesh(world, &format!(r#"{{replicas: 2, drain: {{delay: 1s}}, auth: {{tenants: ["0", "{OTHER}"]}}}}"#), || {
        world.wait_ready(APPS, "mesh")?;
        fill(world)?;
        output(&mut world.exec(APPS, "mesh-0", &["value", "set", "kept", "yes", "--tenant", OTHER]))?;
        patch(world, &format!(r#"{{"auth":{{"tenants":["{OTHER}"]}}}}"#))?;
        world.wait_for_message(APPS, "mesh", "Ready", "mesh-0 is not stopped yet")?;
        world.kubectl(&format!("wait -n {APPS} --for=condition=Ready --timeout=300s pod/mesh-1"))?;
        world.wait_for_message(APPS, "mesh", "Ready", "keep spec.auth.tenants")?;
        ensure!(world.metric(APPS, "mesh-0", "overlay_values")? > KEYS as f64);
        Ok(())
    })
}

pub(crate) fn troubles_are_reported_once_and_while_they_last(world: &World) -> Result<()> {
    with_mesh(world, &format!(r#"{{{SPEC}, values: {{sources: ["revoked/*"]}}}}"#), || {
        world.wait_ready(APPS, "mesh")?;
        fill(world)?;
        patch(world, r#"{"values":{"memory":"3Mi"}}"#)?;
        world.wait_for_message(APPS, "mesh", "ValuesReady", "the room for values is full")?;
        let report = check(world)?;
        for reason in ["ValuesFull", "SourceUnknown"] {
            world.admin().event(APPS, "OverlayNode", "mesh", reason)?;
            ensure!(report.contains(reason), "{report}");
        }

        patch(world, r#"{"values":{"memory":null}}"#)?;
        // `Ready` says that every daemon has the raised limit. Until then, the write would get 429.
        world.wait_ready(APPS, "mesh")?;
        let file = world.cluster.folder().join("no-keys");
        std::fs::write(&file, "{}")?;
        let mut complete = world.exec(APPS, "mesh-0", &["value", "fill", "--complete", "revoked/*"]);
        output(complete.stdin(File::open(file)?))?;
        world.kubectl(&format!("wait -n {APPS} --for=condition=ValuesReady --timeout=300s overlaynode/mesh"))?;
        let events = world.kubectl(&format!("get events -n {APPS} --field-selector=reason=SourceUnknown -o name"))?;
        ensure!(events.lines().count() == 1, "{events}");

        world.kubectl(&format!("delete -n {APPS} pod mesh-0 mesh-1 mesh-2"))?;
        world.wait_for_message(APPS, "mesh", "ValuesReady", "may be lost")?;
        world.admin().event(APPS, "OverlayNode", "mesh", "ValuesLost")?;
        let report = check(world)?;
        ensure!(report.contains("ValuesLost"), "{report}");
        Ok(())
    })
}
