//! Pods that are created together with an edit of their entry in `spec.sidecar`, before the operator has applied it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use overlay_tests::programs::{self, releases};
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

use super::sidecars::{admitted, inject, injected, pod};
use super::world::World;

const REFUSAL: &str = "has not applied the latest change of spec.sidecar for ServiceAccount app";
const SHARED: &str = "{replicas: 0, sidecar: {publish: [a]}}";
const LISTED: &str =
    "{replicas: 0, sidecar: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}}";

fn app(mesh: &str) -> Value {
    let mut pod = pod("app", mesh);
    pod["spec"]["serviceAccountName"] = "app".into();
    pod
}

fn create_namespace(world: &World, namespace: &str) -> Result<()> {
    world.namespace(namespace)?;
    world.admin().run(&["create", "serviceaccount", "-n", namespace, "app"]).map(drop)
}

fn without_operator<T>(world: &World, work: impl FnOnce() -> Result<T>) -> Result<T> {
    world.operator.borrow_mut().stop()?;
    let result = work();
    world.operator.borrow_mut().start()?;
    result
}

/// Waits until the policy has seen an edit, and refuses the pod because of it.
fn await_refusal(world: &World, namespace: &str, mesh: &str) -> Result<()> {
    wait::until(&format!("the refusal of a pod of {mesh}"), || {
        Ok(match admitted(world, namespace, &app(mesh)) {
            Err(error) if error.to_string().contains(REFUSAL) => Poll::Ready(()),
            Err(error) => Poll::Pending(error.to_string()),
            Ok(pod) => Poll::Pending(pod["metadata"].to_string()),
        })
    })
}

/// Waits until the policy has seen all earlier edits: one watch delivers them in order, and this adds a last one.
/// The mesh `marker` must have been applied with [`SHARED`], and no operator may run.
fn await_policy(world: &World, namespace: &str) -> Result<()> {
    world.apply_spec(namespace, "marker", LISTED)?;
    await_refusal(world, namespace, "marker")
}

fn delete_meshes(world: &World, namespace: &str) -> Result<()> {
    world.admin().run(&["delete", "-n", namespace, "overlaynodes", "--all", "--wait=false"]).map(drop)
}

pub(crate) fn pods_wait_only_for_their_own_entry(world: &World) -> Result<()> {
    let namespace = "entry-edits";
    let edits: Vec<Value> = serde_saphyr::from_str(include_str!("entry_edits.yaml"))?;
    let name = |edit: &Value| edit["name"].as_str().unwrap_or_default().to_owned();
    let apply_all = |version: &str| {
        let mesh = |edit: &Value| {
            let renamed = edit["newConfigMap"].as_str().filter(|_| version == "after");
            let values = json!({ "configMaps": [{ "name": renamed.unwrap_or("app"), "key": "conf" }] });
            json!({
                "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode", "metadata": { "name": edit["name"] },
                "spec": { "replicas": 0, "values": values, "sidecar": edit[version] },
            })
        };
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": Vec::from_iter(edits.iter().map(mesh)) });
        world.admin().apply(namespace, &list.to_string())
    };
    create_namespace(world, namespace)?;
    world.apply_node(namespace, "marker", SHARED)?;
    apply_all("before")?;
    for edit in &edits {
        injected(world, namespace, &app(&name(edit)))?;
    }

    without_operator(world, || {
        apply_all("after")?;
        await_policy(world, namespace)?;
        let mut wrong = Vec::new();
        for edit in &edits {
            let node = world.admin().must_get(namespace, "overlaynode", &name(edit))?;
            ensure!(node["status"]["appliedGeneration"] != node["metadata"]["generation"], "no edit: {edit}");
            match admitted(world, namespace, &app(&name(edit))) {
                Ok(_) if edit["waits"] == false => {}
                Err(error) if edit["waits"] == true && error.to_string().contains(REFUSAL) => {}
                other => wrong.push(format!("{}: {:?}", name(edit), other.map(|_| "admitted"))),
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    })?;

    let loses_sidecar = |edit: &&Value| ["shared-removed", "sidecar-removed"].contains(&name(edit).as_str());
    for edit in edits.iter().filter(|edit| !loses_sidecar(edit)) {
        injected(world, namespace, &app(&name(edit)))?;
    }
    delete_meshes(world, namespace)
}

/// One commit lists an application and deploys it.
pub(crate) fn a_workload_gets_its_new_entry(world: &World) -> Result<()> {
    let namespace = "one-commit";
    create_namespace(world, namespace)?;
    world.apply_node(namespace, "mesh", SHARED)?;
    // The policy gives a pod this if its own copy of the spec lags.
    let mut slipped = injected(world, namespace, &app("mesh"))?;
    let metadata = &slipped["metadata"];
    slipped["metadata"] =
        json!({ "name": "slipped", "labels": metadata["labels"], "annotations": metadata["annotations"] });

    without_operator(world, || {
        world.apply_spec(namespace, "mesh", LISTED)?;
        await_refusal(world, namespace, "mesh")?;
        let template = app("mesh");
        let set = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": { "name": "app" }, "spec": {
            "selector": { "matchLabels": { "app": "app" } },
            "template": { "metadata": { "labels": { "app": "app", "overlay.rustyonions.io/sidecar": "mesh" } }, "spec": template["spec"] },
        } });
        world.admin().apply(namespace, &set.to_string())?;
        let event = world.admin().event(namespace, "ReplicaSet", "app", "FailedCreate")?;
        ensure!(event.contains(REFUSAL), "{event}");
        world.admin().apply(namespace, &slipped.to_string())
    })?;

    let node = world.node_where(namespace, "mesh", "both pods", |node| node["status"]["sidecar"]["pods"] == 2)?;
    let pods = world.admin().list(namespace, "pod", "labelSelector=app=app")?;
    let spec = &pods.first().context("no pod")?["spec"];
    assert_eq!(spec["initContainers"][1]["name"], "overlay-files");
    assert_eq!(spec["volumes"][0]["secret"]["secretName"], "mesh-sidecar.app");
    let message = node["status"]["sidecar"]["message"].as_str().unwrap_or_default();
    let has_cause = message.contains("admitted before the operator had applied their entry");
    ensure!(has_cause && message.ends_with("(1): slipped"), "{message}");
    world.admin().run(&["delete", "-n", namespace, "replicaset", "app"])?;
    delete_meshes(world, namespace)
}

/// During an upgrade, the chart's policy is newer than the status.
pub(crate) fn the_status_of_every_release_admits_pods(world: &World) -> Result<()> {
    let namespace = "released-status";
    create_namespace(world, namespace)?;
    world.apply_node(namespace, "marker", SHARED)?;
    without_operator(world, || {
        let mut meshes = Vec::new();
        for release in releases()? {
            let mut stored: Value = serde_json::from_str(&fs::read_to_string(release.join("overlaynode.json"))?)?;
            if stored["status"]["sidecar"].is_null() {
                continue;
            }
            let name = format!("of-{}", release.file_name().unwrap_or_default().display()).replace(['.', '+'], "-");
            world.apply_spec(namespace, &name, &stored["spec"].to_string())?;
            // An edit of something else waits for the operator.
            if let Some(applied) = stored["status"].get_mut("appliedGeneration") {
                *applied = 1.into();
            }
            let status = json!([{ "op": "replace", "path": "/status", "value": stored["status"] }]).to_string();
            let mesh = format!("overlaynode/{name}");
            world.admin().run(&[
                "patch",
                "-n",
                namespace,
                &mesh,
                "--subresource=status",
                "--type=json",
                "-p",
                &status,
            ])?;
            world.admin().run(&["scale", "-n", namespace, &mesh, "--replicas=7"])?;
            meshes.push(name);
        }
        ensure!(meshes.len() >= 10, "{meshes:?}");
        await_policy(world, namespace)?;
        for mesh in meshes {
            admitted(world, namespace, &app(&mesh)).context(mesh.clone())?;
            let output = inject(world, namespace, &app(&mesh).to_string())?;
            ensure!(output.status.success(), "{mesh}: {output:?}");
        }
        delete_meshes(world, namespace)
    })
}

pub(crate) fn inject_waits_for_an_entry_or_warns(world: &World) -> Result<()> {
    let namespace = "inject-early";
    let refusal = |manifests: &str| {
        let output = inject(world, namespace, manifests)?;
        ensure!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    };
    let with_mesh = |spec: &str| {
        let kind = "apiVersion: overlay.rustyonions.io/v1alpha1, kind: OverlayNode";
        format!("{{{kind}, metadata: {{name: mesh}}, spec: {spec}}}\n---\n{}", app("mesh"))
    };
    let warns = |spec: &str| {
        let output = inject(world, namespace, &with_mesh(spec))?;
        let has_sidecar = String::from_utf8_lossy(&output.stdout).contains("overlay-sidecar");
        ensure!(output.status.success() && has_sidecar, "{spec}: {output:?}");
        Ok(String::from_utf8(output.stderr)?.contains("apply them, then run inject and apply again"))
    };
    create_namespace(world, namespace)?;
    world.apply_node(namespace, "mesh", LISTED)?;
    // kubectl keeps the fields that a manifest has never had.
    for spec in [LISTED, "{replicas: 0}", SHARED] {
        ensure!(!warns(spec)?, "{spec}");
    }
    ensure!(warns("{replicas: 0, sidecar: {publish: [a], applications: []}}")?);
    world.apply_node(namespace, "mesh", SHARED)?;
    ensure!(!warns(SHARED)?);
    ensure!(warns(LISTED)?);

    world.apply_node(namespace, "mesh", &LISTED.replace("replicas: 0", "replicas: 0, paused: true"))?;
    let said = refusal(&app("mesh").to_string())?;
    ensure!(said.contains(REFUSAL), "{said}");

    // The command says that it waits, and only then does the operator start.
    let command = without_operator(world, || {
        world.apply_spec(namespace, "mesh", LISTED)?;
        let manifest = world.plane.folder().join("inject-early.yaml");
        fs::write(&manifest, with_mesh(LISTED))?;
        let mut command = programs::operator()?;
        command.args(["inject", "-n", namespace]).arg(manifest).env("KUBECONFIG", world.admin().kubeconfig());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(child.stderr.as_mut().context("a pipe")?).read_line(&mut line)?;
        ensure!(line.contains("waiting for the operator"), "{line}");
        Ok(child)
    })?;
    let output = command.wait_with_output()?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("mesh-sidecar.app"), "{output:?}");
    delete_meshes(world, namespace)
}
