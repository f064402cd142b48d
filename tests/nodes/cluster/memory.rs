//! Memory limits as the kubelet applies them: resized in place, or for a whole pod. The cases share a mesh of their own.

use anyhow::{Result, ensure};
use overlay_tests::cluster::applications;
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

use super::world::World;

const NAMESPACE: &str = "memory";
const IMAGE: &str = "localhost/memory:1";
const SIDECAR: &str = "overlay-sidecar";

/// Starts the mesh, and a pod with the program of `memory.go`.
fn start_pod(world: &World, name: &str, of_container: Value, of_pod: Value) -> Result<()> {
    world.cluster.load(IMAGE, &[applications::compile(world, "memory", "tests/nodes/cluster/memory.go")?])?;
    start_mesh(world)?;
    let mut pod = applications::pod("memory", name, "", "");
    pod["spec"]["containers"][0]["image"] = IMAGE.into();
    pod["spec"]["containers"][0]["resources"] = of_container;
    pod["spec"]["resources"] = of_pod;
    world.create_pod(NAMESPACE, &pod)?;
    world.kubectl(&format!("wait pod/{name} -n {NAMESPACE} --for=condition=Ready --timeout=300s")).map(drop)
}

fn start_mesh(world: &World) -> Result<()> {
    if world.admin().get("", "namespace", NAMESPACE)?.is_none() {
        world.restricted_namespace(NAMESPACE)?;
    }
    let resources = "{requests: {memory: 32Mi}, limits: {memory: 160Mi}}";
    world.apply_node(
        NAMESPACE,
        "mesh",
        &format!("{{replicas: 1, resources: {resources}, sidecar: {{subscribe: [news]}}}}"),
    )?;
    world.wait_ready(NAMESPACE, "mesh")
}

/// Changes the memory limit of a running container, and waits until the kubelet has applied it. `kind` is `container` or
/// `initContainer`.
fn resize(world: &World, pod: &str, kind: &str, container: &str, limit: &str) -> Result<()> {
    let resources = json!({ "limits": { "memory": limit }, "requests": { "memory": "16Mi" } });
    let patch = json!({ "spec": { format!("{kind}s"): [{ "name": container, "resources": resources }] } });
    world.kubectl(&format!("patch pod {pod} -n {NAMESPACE} --subresource=resize -p {patch}"))?;
    wait::until("the kubelet to resize the container", || {
        let status = world.admin().must_get(NAMESPACE, "pod", pod)?["status"].take();
        let is_applied = status[format!("{kind}Statuses")][0]["resources"]["limits"]["memory"] == limit;
        Ok(if is_applied { Poll::Ready(()) } else { Poll::Pending(status.to_string()) })
    })
}

/// How many subscriptions the sidecar accepts while the application holds `own_mib`. No container may be killed for that.
fn count_subscriptions(world: &World, pod: &str, own_mib: u32) -> Result<u32> {
    let accepted = world.kubectl(&format!("exec {pod} -n {NAMESPACE} -c app -- memory {own_mib}"))?;
    let status = world.admin().must_get(NAMESPACE, "pod", pod)?["status"].to_string();
    ensure!(!status.contains("OOMKilled"), "{status}");
    Ok(accepted.trim().parse()?)
}

pub(crate) fn a_sidecar_follows_a_resize_in_both_directions(world: &World) -> Result<()> {
    let limited = json!({ "requests": { "memory": "20Mi" }, "limits": { "memory": "200Mi" } });
    start_pod(world, "resized", limited, Value::Null)?;
    for (limit, budget, expected) in [("24Mi", "17 MiB", 300..900), ("64Mi", "53 MiB", 1_500..2_800)] {
        resize(world, "resized", "initContainer", SIDECAR, limit)?;
        let accepted = count_subscriptions(world, "resized", 0)?;
        ensure!(expected.contains(&accepted), "with {limit}, the sidecar has accepted {accepted} subscriptions");
        let log = world.admin().logs(NAMESPACE, "resized", SIDECAR)?;
        ensure!(log.contains(&format!("the memory budget is {budget}")), "{log}");
    }
    Ok(())
}

pub(crate) fn a_sidecar_leaves_the_application_its_part_of_a_pod_limit(world: &World) -> Result<()> {
    let of_application = json!({ "requests": { "memory": "96Mi" }, "limits": { "memory": "96Mi" } });
    start_pod(world, "shared", of_application, json!({ "limits": { "memory": "128Mi" } }))?;
    let accepted = count_subscriptions(world, "shared", 64)?;
    ensure!((500..1_300).contains(&accepted), "the sidecar has accepted {accepted} subscriptions");
    Ok(())
}

pub(crate) fn the_status_names_a_daemon_that_was_shrunk(world: &World) -> Result<()> {
    start_mesh(world)?;
    for (limit, is_named) in [("96Mi", true), ("160Mi", false)] {
        resize(world, "mesh-0", "container", "overlay-daemon", limit)?;
        wait::until("the warnings to follow the limit", || {
            let warnings = world.admin().must_get(NAMESPACE, "overlaynode", "mesh")?["status"]["warnings"].to_string();
            let follows = warnings.contains("mesh-0 has a memory limit of 96Mi") == is_named;
            Ok(if follows { Poll::Ready(()) } else { Poll::Pending(warnings) })
        })?;
    }
    world.kubectl(&format!("delete namespace {NAMESPACE}")).map(drop)
}
