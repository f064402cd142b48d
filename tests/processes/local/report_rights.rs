//! The rights to report of an account and of a namespace with the same name.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::{objects, profile, programs};
use serde_json::Value;

const SPEC: &str = "replicas: 1, values: {configMaps: [{name: conf, key: conf}]}, sidecar: {applications: [
    {serviceAccount: billing, files: [{key: conf, mountPath: /conf}]},
    {namespace: billing, serviceAccount: audit, files: [{key: conf, mountPath: /conf}]}]}";
const CONFIG_MAP: &str = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {a: b}}\n";

/// Writes a pending report with the rights of the application in `namespace`.
fn report(ready: &Value, namespace: &str, key: &str) -> Result<Output> {
    let mut sidecars = ready["sidecars"].as_array().into_iter().flatten();
    let sidecar = sidecars.find(|sidecar| sidecar["namespace"] == namespace).context("no sidecar")?;
    let mut command = programs::daemon()?;
    command.env("OVERLAY_URL", sidecar["url"].as_str().context("no URL")?);
    command.env("OVERLAY_TOKEN_FILE", sidecar["token_file"].as_str().context("no token")?);
    command.args(["value", "set", &format!(".overlay/reports/{key}"), r#"{"format": 1, "key": "conf"}"#]);
    Ok(command.output()?)
}

#[test]
fn an_account_cannot_report_for_the_namespace_of_its_name() -> Result<()> {
    let mesh = Mesh::start(&(one_mesh("mesh", profile::primary(), SPEC) + CONFIG_MAP))?;
    let ready = mesh.event("ready")?;
    for (namespace, key) in [("default", "billing/audit/pod/0"), ("billing", "billing//pod/0")] {
        let output = report(&ready, namespace, key)?;
        ensure!(String::from_utf8_lossy(&output.stderr).contains("403"), "{key}: {output:?}");
    }

    let socket = &mesh.ready()?[0].socket;
    let words = ["value", "status", "conf", "--wait", "--expect", "2", "-o", "json"];
    let status: Value = serde_json::from_str(&objects::output(&mut objects::command(socket, &words)?)?)?;
    let followers = status["followers"].as_array().into_iter().flatten();
    assert_eq!(Vec::from_iter(followers.map(|follower| &follower["application"])), ["billing", "billing/audit"]);
    ensure!(report(&ready, "billing", "billing/audit/pod/0")?.status.success());
    Ok(())
}
