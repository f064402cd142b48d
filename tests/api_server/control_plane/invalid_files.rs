//! An entry of `files` without a folder concerns only its application.

use anyhow::{Result, ensure};
use overlay_tests::programs;
use serde_json::{Value, json};

use super::world::World;

const NAMESPACE: &str = "mistyped";

/// Applies a mesh with the ConfigMap and the application `blog`, and a new application. Returns its status.
fn apply(world: &World, written_key: &str, followed_key: &str, newcomer: &Value) -> Result<Value> {
    let rollout = json!({ "newTemplates": "Latest" });
    let config_maps =
        json!([{ "name": "blog", "key": written_key, "rollout": rollout }, { "name": "shop", "key": "shop" }]);
    let blog = json!({ "serviceAccount": "blog", "files": [{ "key": followed_key, "notify": { "port": 80 } }] });
    let sidecar = json!({ "applications": [blog, newcomer] });
    let spec = json!({ "replicas": 0, "values": { "configMaps": config_maps }, "sidecar": sidecar });
    let node = world.apply_node(NAMESPACE, "mesh", &spec.to_string())?;
    let status = &node["status"];
    ensure!(status["appliedGeneration"] == node["metadata"]["generation"], "{}", status["conditions"][0]);
    Ok(status.clone())
}

fn application(name: &str, keys: &[&str]) -> Value {
    json!({ "serviceAccount": name, "files": Vec::from_iter(keys.iter().map(|key| json!({ "key": key }))) })
}

pub(crate) fn an_application_keeps_its_previous_ones(world: &World) -> Result<()> {
    let admin = world.admin();
    world.namespace(NAMESPACE)?;
    admin.run(&["create", "configmap", "-n", NAMESPACE, "blog", "--from-literal=a=1"])?;
    let token = || anyhow::Ok(admin.must_get(NAMESPACE, "secret", "mesh-sidecar.blog")?["data"]["token"].clone());
    let before = apply(world, "blog", "blog", &application("first", &["shop"]))?;
    let token_before = token()?;

    for (written, followed, newcomer) in [("blog", "blgo", "a"), ("blgo", "blog", "b"), ("renamed", "other", "c")] {
        let status = apply(world, written, followed, &application(newcomer, &["shop"]))?;
        assert_eq!(status["sidecar"]["applications"][0], before["sidecar"]["applications"][0]);
        assert_eq!(status["sidecar"]["applications"][1]["name"], newcomer);
        ensure!(token()? == token_before, "the permissions have changed");
        ensure!(status["warnings"].to_string().contains(&format!("blog has no mountPath for {followed}")), "{status}");
    }
    world.condition(NAMESPACE, "mesh", "Ready", ("True", "ScaledToZero"))?;
    world.condition(NAMESPACE, "mesh", "FilesApplied", ("False", "InvalidSpec"))?;
    let mut wait = programs::operator()?;
    let waited = wait.args(["wait", "-n", NAMESPACE, "cm/blog"]).env("KUBECONFIG", admin.kubeconfig()).output()?;
    let is_named = String::from_utf8_lossy(&waited.stderr).contains("error: blog has no mountPath for other");
    ensure!(waited.status.code() == Some(1) && is_named, "{waited:?}");

    // An application without previous files gets its valid entries.
    let status = apply(world, "renamed", "renamed", &application("new", &["typo"]))?;
    assert_eq!(status["sidecar"]["applications"][1]["files"], Value::Null);
    let status = apply(world, "renamed", "renamed", &application("new", &["typo", "shop"]))?;
    assert_eq!(status["sidecar"]["applications"][1]["files"]["spec"], json!([{ "key": "shop" }]));

    let status = apply(world, "renamed", "renamed", &application("new", &["shop"]))?;
    ensure!(status["warnings"].is_null() && status["configMaps"][2].is_null(), "{status}");
    admin.run(&["delete", "-n", NAMESPACE, "overlaynode", "mesh"]).map(drop)
}
