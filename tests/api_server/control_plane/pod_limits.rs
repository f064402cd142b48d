//! A sidecar leaves a pod the pod-level limits that Kubernetes derives for it, and adds none where Kubernetes derives none.

use anyhow::Result;
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::wait;
use serde_json::{Value, json};

use super::injection::{agreed, both, by_command, pod_with, unlabelled, yaml};
use super::world::World;

const SPEC: &str = "{replicas: 0, sidecar: {publish: [a]}}";
const HALF: &str = "{cpu: 500m, memory: 512Mi}";
const WHOLE: &str = "{cpu: '1', memory: 1Gi}";

/// A pod with two containers and an init container, which all have the resources `of_containers`.
fn pod(mesh: &str, of_pod: &str, of_containers: &str) -> Result<Value> {
    let mut pod = pod_with(mesh, of_containers)?;
    pod["spec"]["resources"] = yaml(of_pod)?;
    Ok(pod)
}

fn guaranteed_by_its_requests() -> Result<Value> {
    pod("mesh", &format!("{{requests: {WHOLE}}}"), &both(HALF))
}

/// Checks that `pod` has these pod-level limits, and the same requests and class with a sidecar as without.
fn keeps(world: &World, namespace: &str, pod: &Value, limits: &str) -> Result<()> {
    let without = unlabelled(world, namespace, pod)?;
    assert_eq!(without["spec"]["resources"]["limits"], yaml(limits)?, "{pod}");
    let with = agreed(world, namespace, pod)?;
    assert_eq!(with["spec"]["resources"], without["spec"]["resources"], "{pod}");
    assert_eq!(with["status"]["qosClass"], without["status"]["qosClass"], "{pod}");
    Ok(())
}

pub(crate) fn they_are_kept(world: &World) -> Result<()> {
    let namespace = "derived";
    world.apply_node(namespace, "mesh", SPEC)?;
    let files = "{serviceAccount: default, files: [{key: conf, mountPath: /conf}]}";
    world.apply_node(namespace, "files", &format!("{{replicas: 0, sidecar: {{applications: [{files}]}}}}"))?;
    let halves = both(HALF);
    for (mesh, of_pod, of_containers, limits) in [
        ("mesh", "{requests: {cpu: 1, memory: 1Gi}}", halves.as_str(), WHOLE),
        ("files", "{requests: {cpu: 1, memory: 1Gi}}", &halves, WHOLE),
        ("mesh", "{requests: {cpu: 3}}", &halves, "{cpu: '3', memory: 1Gi}"),
        ("mesh", "{limits: {cpu: 2}}", &halves, "{cpu: '2', memory: 1Gi}"),
        ("mesh", "{requests: {cpu: 1}}", "{limits: {memory: 1G}}", "{memory: 2G}"),
        ("mesh", "{requests: {cpu: 1m}}", "{requests: {cpu: 0}, limits: {cpu: 0.35}}", "{cpu: 700m}"),
        ("mesh", "{requests: {memory: 0.2Gi}}", "{limits: {memory: 0.1Gi}}", "{memory: 214748364800m}"),
        ("mesh", "{requests: {cpu: 1}}", "{limits: {cpu: 0, memory: 1Gi}}", "{memory: 2Gi}"),
        ("mesh", "{requests: {cpu: 1}}", "{requests: {cpu: 500m}}", "null"),
        ("mesh", "{}", &halves, "null"),
    ] {
        keeps(world, namespace, &pod(mesh, of_pod, of_containers)?, limits)?;
    }

    // An init container runs beside the native sidecars before it, and the containers beside all of them.
    let init = |name: &str, limits: Value, restart_policy: Option<&str>| -> Result<Value> {
        let mut container = guaranteed_by_its_requests()?["spec"]["initContainers"][0].take();
        container["name"] = name.into();
        container["resources"] = json!({ "limits": limits });
        container["restartPolicy"] = json!(restart_policy);
        Ok(container)
    };
    let mut mixed = pod("mesh", "{requests: {cpu: 2}}", &halves)?;
    mixed["spec"]["initContainers"] = json!([
        init("before", json!({ "cpu": "600m", "memory": "100Mi" }), Some("Always"))?,
        init("large", json!({ "cpu": "100m", "memory": "2000Mi" }), None)?,
        init("after", json!({ "cpu": "400m", "memory": "200Mi" }), Some("Always"))?,
    ]);
    keeps(world, namespace, &mixed, "{cpu: '2', memory: 2100Mi}")?;
    mixed["spec"]["initContainers"][1] = init("unlimited", json!({ "cpu": "100m" }), None)?;
    keeps(world, namespace, &mixed, "{cpu: '2'}")
}

pub(crate) fn they_fit_limit_ranges(world: &World) -> Result<()> {
    let create = |namespace: &str, rules: &str| {
        world.namespace(namespace)?;
        let spec = format!("{{limits: [{{type: Container, {rules}}}]}}");
        let range = format!("{{apiVersion: v1, kind: LimitRange, metadata: {{name: a}}, spec: {spec}}}");
        world.admin().apply(namespace, &range)?;
        world.apply_node(namespace, "mesh", SPEC)?;
        wait::until_true("the LimitRange to be in force", || {
            let admitted = unlabelled(world, namespace, &pod_with("mesh", "{}")?)?;
            Ok(admitted["spec"]["containers"][0]["resources"]["limits"].is_object())
        })
    };
    create("derived-defaults", &format!("default: {HALF}"))?;
    keeps(world, "derived-defaults", &pod("mesh", "{requests: {cpu: 1}}", "{}")?, WHOLE)?;

    // The sidecar needs amounts here, and the default limit is above the pod's.
    let namespace = "derived-minimum";
    create(namespace, "min: {memory: 10Mi}, default: {memory: 4Gi}")?;
    let with_slack = "{requests: {cpu: 500m, memory: 100Mi}, limits: {cpu: 500m, memory: 512Mi}}";
    keeps(world, namespace, &pod("mesh", &format!("{{requests: {WHOLE}}}"), with_slack)?, WHOLE)?;
    keeps(world, namespace, &pod("mesh", &both(WHOLE), with_slack)?, WHOLE)?;

    // The sidecar's request adds to the pod's, so the limit has to follow.
    let tight = agreed(world, namespace, &pod("mesh", "{requests: {cpu: 1}}", &both(HALF))?)?;
    assert_eq!(tight["spec"]["resources"], yaml(&both("{cpu: '1', memory: 1034Mi}"))?);
    assert_eq!(tight["status"]["qosClass"], "Guaranteed");
    Ok(())
}

pub(crate) fn inject_derives_them_again(world: &World) -> Result<()> {
    let namespace = "derived-again";
    world.apply_node(namespace, "mesh", SPEC)?;
    let original = guaranteed_by_its_requests()?;
    let (injected, _) = by_command(world, namespace, &original)?;
    assert_eq!(by_command(world, namespace, &injected)?.0, injected);

    // The API server has rewritten one limit, and the user has chosen the other.
    let mut edited = injected.clone();
    edited["spec"]["resources"]["limits"] = yaml("{cpu: '4', memory: 1Gi}")?;
    edited["spec"]["containers"][0]["resources"]["limits"]["memory"] = "600Mi".into();
    let (again, _) = by_command(world, namespace, &edited)?;
    assert_eq!(again["spec"]["resources"]["limits"], yaml("{cpu: '4', memory: 1112Mi}")?);

    let mut without_label = injected;
    without_label["metadata"]["labels"] = json!({});
    let (restored, _) = by_command(world, namespace, &without_label)?;
    assert_eq!(restored["spec"]["resources"], original["spec"]["resources"]);
    Ok(())
}

/// Each version has a control plane of its own.
pub(crate) fn they_begin_with_1_37(_: &World) -> Result<()> {
    for (version, limits) in [("1.36", "null"), ("1.37", WHOLE)] {
        let world = &World::on(ControlPlane::start_emulating(version)?)?;
        world.apply_node("versions", "mesh", SPEC)?;
        let pod = guaranteed_by_its_requests()?;
        keeps(world, "versions", &pod, limits)?;
        let (manifest, _) = by_command(world, "versions", &pod)?;
        assert_eq!(manifest["spec"]["resources"]["limits"].is_null(), limits == "null", "{version}");
    }
    Ok(())
}
