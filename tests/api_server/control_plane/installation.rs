//! The installation as a whole: its metrics, its CA, its permissions, and a second one beside it.

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::operator::{NAMESPACE, helm_template};
use overlay_tests::process::Process;
use overlay_tests::programs;
use overlay_tests::wait::{self, Poll};
use serde_json::json;

use super::world::{World, find_condition};

pub(crate) fn metrics_name_a_mesh_that_is_not_ready(world: &World) -> Result<()> {
    let shows = |expected: Option<&str>| {
        wait::until_true(&format!("the metric to be {expected:?}"), || {
            let series = r#"overlay_operator_overlaynode_ready{name="mesh",namespace="metric"} "#;
            let text = world.operator.borrow().get("/metrics")?.body;
            Ok(text.lines().find_map(|line| line.strip_prefix(series)) == expected)
        })
    };
    world.apply_node("metric", "mesh", "{replicas: 0}")?;
    shows(Some("1"))?;
    world.apply_node("metric", "mesh", "{replicas: 1}")?;
    shows(Some("0"))?;
    world.admin().run(&["delete", "-n", "metric", "overlaynode", "mesh"])?;
    shows(None)
}

/// This deletes the meshes of all earlier cases too. Later cases often restart the operator, which would reconcile them all.
pub(crate) fn deleted_meshes_leave_no_metrics(world: &World) -> Result<()> {
    let metrics = || Ok(world.operator.borrow().get("/metrics")?.body);
    world.apply_node("forgotten", "mesh", "{replicas: 0}")?;
    wait::until_text(r#"namespace="forgotten""#, metrics)?;
    world.admin().run(&["delete", "overlaynodes", "--all", "--all-namespaces", "--wait=false"])?;
    wait::until("no series to name a mesh", || {
        let text = metrics()?;
        let remaining = text.lines().find(|line| line.contains("namespace=\""));
        Ok(remaining.map_or(Poll::Ready(()), |series| Poll::Pending(series.to_owned())))
    })
}

pub(crate) fn a_second_one_does_not_run(world: &World) -> Result<()> {
    let program = programs::built("overlay-operator")?;
    let log = world.plane.folder().join("second.log");
    let mut second = Process::start("a second operator", &program, &log, |command| {
        command
            .args(["run", "--admin-addr=127.0.0.1:0", "--daemon-image=d:1"])
            .envs([("POD_NAMESPACE", "second"), ("POD_NAME", "p")]);
        command.env("KUBECONFIG", world.operator.borrow().identity().kubeconfig());
    })?;
    let status = second.wait()?;
    ensure!(!status.success() && second.log().contains("runs in namespace overlay-system"), "{}", second.log());
    Ok(())
}

pub(crate) fn a_ca_that_daemons_refuse_is_reported(world: &World) -> Result<()> {
    world.apply_node("own-ca", "mesh", "{replicas: 0}")?;
    let original = world.admin().must_get(NAMESPACE, "secret", "overlay-ca")?["data"].clone();
    let reports = |part: &str| {
        wait::until_true(part, || {
            // Any change of an owned object triggers a reconciliation.
            let touch = json!({ "metadata": { "annotations": { "example.com/at": format!("{:?}", wait::now()) } } });
            world.patch("own-ca", "service/mesh", &touch)?;
            let node = world.admin().must_get("own-ca", "overlaynode", "mesh")?;
            Ok(find_condition(&node, "TrustReady").context("no condition")?.to_string().contains(part))
        })
    };
    for (options, advice) in [
        ("-subj /DC=com/DC=example/CN=ca", "no attribute twice"),
        ("-subj /CN=ca -addext nameConstraints=critical,permitted;URI:overlay.local", "without name constraints"),
    ] {
        let arguments = format!("req -x509 -newkey ed25519 -nodes -keyout own.key -out own.crt {options}");
        let output =
            programs::command("openssl").args(arguments.split(' ')).current_dir(world.plane.folder()).output()?;
        ensure!(output.status.success(), "{output:?}");
        let read = |file: &str| std::fs::read(world.plane.folder().join(file)).map(|bytes| STANDARD.encode(bytes));
        let data = json!({ "tls.crt": read("own.crt")?, "tls.key": read("own.key")? });
        world.patch(NAMESPACE, "secret/overlay-ca", &json!({ "data": data }))?;
        reports(advice)?;
    }
    world.patch(NAMESPACE, "secret/overlay-ca", &json!({ "data": original }))?;
    reports("Issued")
}

/// With a control plane of its own.
pub(crate) fn openshift_lets_the_operator_adopt_objects(_: &World) -> Result<()> {
    let world = World::on(ControlPlane::start_like_openshift()?)?;
    world.apply_node("restored", "mesh", "{replicas: 0}")?;
    for object in world.children("restored", "mesh")?.keys() {
        world.patch("restored", object, &json!({ "metadata": { "ownerReferences": null } }))?;
    }
    world.condition("restored", "mesh", "Ready", ("False", "ApplyFailed"))?;
    let options = ["--api-versions", "security.openshift.io/v1", "--show-only", "templates/rbac.yaml"];
    world.admin().apply(NAMESPACE, &helm_template(&world.plane, &options)?)?;
    world.apply_node("restored", "mesh", "{replicas: 1}")?;
    wait::until_true("every object to be adopted", || {
        Ok(world.children("restored", "mesh")?.values().all(|object| object["metadata"]["ownerReferences"].is_array()))
    })
}
