//! `overlay-operator check`, as an administrator, as a developer and as the operator.

use std::path::Path;

use anyhow::{Result, ensure};
use overlay_tests::operator::NAMESPACE;
use overlay_tests::programs;
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

use super::world::World;

/// Waits until a check has a finding that begins with `expected`, and returns whether it passes.
pub(crate) fn finds(kubeconfig: &Path, arguments: &[&str], expected: &str) -> Result<bool> {
    wait::until(expected, || {
        let mut command = programs::operator()?;
        let output = command.args(["check", "-o", "json"]).args(arguments).env("KUBECONFIG", kubeconfig).output()?;
        let report: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(report["ok"] == output.status.success(), "{}: {report}", output.status);
        let line = |finding: &Value| {
            ["level", "message", "remedy"].map(|key| finding[key].as_str().unwrap_or_default()).join(" ")
        };
        // Only a report with an error has every member.
        if !output.status.success() {
            programs::ensure_same_members(&programs::of_previous_release("check.json"), &report)?;
        }
        let is_found = report["findings"].as_array().into_iter().flatten().any(|one| line(one).starts_with(expected));
        Ok(if is_found { Poll::Ready(output.status.success()) } else { Poll::Pending(report.to_string()) })
    })
}

pub(crate) fn needs_only_the_role_view(world: &World) -> Result<()> {
    world.apply_node("checked", "mesh", "{replicas: 0}")?;
    world.admin().run(&["create", "rolebinding", "view", "-n", "checked", "--clusterrole=view", "--user=developer"])?;
    let developer = world.plane.identity().client("developer", "developers")?;
    let finds = |expected| finds(&developer, &["-n", "checked"], expected);
    ensure!(finds("ok 1 of 1 meshes in namespace checked")? && finds("ok the CRD has every field")?);
    ensure!(finds("skipped you may not read Secret")?);
    world.apply_node("checked", "mesh", "{peers: {static: [{name: far, address: '[::1::2]:1'}]}}")?;
    ensure!(!finds("error checked/mesh: InvalidSpec")?);
    world.admin().run(&["delete", "-n", "checked", "overlaynode", "mesh"]).map(drop)
}

/// The Deployment has no pods here, so the running operator stands for an installation that the user cannot see.
pub(crate) fn calls_a_mesh_unmanaged_only_if_it_sees_all_operators(world: &World) -> Result<()> {
    world.apply_node("tenant", "mesh", "{replicas: 0}")?;
    for namespace in ["tenant", NAMESPACE] {
        world.admin().run(&[
            "create",
            "rolebinding",
            "tenant",
            "-n",
            namespace,
            "--clusterrole=view",
            "--user=tenant",
        ])?;
    }
    let tenant = world.plane.identity().client("tenant", "tenants")?;
    let deployment = world.admin().must_get(NAMESPACE, "deployment", "overlay-operator")?;
    let template = &deployment["spec"]["template"];
    let set_template = |template: &Value| {
        world.patch(NAMESPACE, "deployment/overlay-operator", &json!({ "spec": { "template": template } }))
    };
    let mut limited = template.clone();
    limited["spec"]["containers"][0]["args"] = json!(["run", "--watch-namespaces=default"]);
    set_template(&limited)?;

    let arguments = ["-n", "tenant"];
    let unmanaged = "error tenant/mesh is in a namespace that the operator does not manage";
    let by_admin = finds(world.admin().kubeconfig(), &arguments, unmanaged);
    let sees_deployment = finds(&tenant, &arguments, "error 0 of 2 pods of Deployment");
    let by_tenant = finds(&tenant, &arguments, "ok 1 of 1 meshes in namespace tenant");
    set_template(template)?;
    world.admin().run(&["delete", "-n", "tenant", "overlaynode", "mesh"])?;
    by_admin.and(sees_deployment).and(by_tenant).map(drop)
}

pub(crate) fn finds_a_stopped_operator_and_missing_permissions(world: &World) -> Result<()> {
    world.apply_node("checked", "unattended", "{replicas: 0}")?;
    let mut operator = world.operator.borrow_mut();
    let own = operator.identity().kubeconfig().to_owned();
    let both_find = |expected| {
        finds(world.admin().kubeconfig(), &["-n", "default"], expected)?;
        finds(&own, &["--as-operator"], expected)
    };
    ensure!(both_find("ok the operator has the permissions")?);
    operator.stop()?;
    ensure!(!both_find("error no operator is the leader")?);
    world.admin().run(&["delete", "-n", "checked", "secret", "unattended-token"])?;
    let expected = "warning Secrets that new pods of checked/unattended need are missing: unattended-token";
    finds(world.admin().kubeconfig(), &["-n", "checked"], expected)?;
    let binding = world.admin().must_get(NAMESPACE, "rolebinding", "overlay-operator")?;
    world.patch(NAMESPACE, "rolebinding/overlay-operator", &json!({ "subjects": [] }))?;
    let found = both_find("error the operator may not get ");
    world.patch(NAMESPACE, "rolebinding/overlay-operator", &json!({ "subjects": binding["subjects"] }))?;
    operator.start().and(found.map(drop))
}
