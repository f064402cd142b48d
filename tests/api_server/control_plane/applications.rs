//! Applications with names: which pods get which credentials, also in other namespaces.

use anyhow::{Context, Result, ensure};
use overlay_tests::operator::helm_template;
use overlay_tests::wait;
use serde_json::Value;

use super::mesh::causes_no_writes;
use super::sidecars::{admitted, inject, injected, pod};
use super::world::World;

fn pod_of(account: &str, mesh: &str) -> Value {
    let mut pod = pod(account, mesh);
    pod["spec"]["serviceAccountName"] = account.into();
    pod
}

/// The Secret that a pod gets, from the cluster and from `inject` alike.
fn secret_of(world: &World, namespace: &str, pod: &Value) -> Result<Value> {
    let by_cluster = injected(world, namespace, pod)?;
    let by_command: Value = serde_saphyr::from_slice(&inject(world, namespace, &pod.to_string())?.stdout)?;
    assert_eq!(by_cluster["spec"]["volumes"], by_command["spec"]["volumes"]);
    assert_eq!(by_cluster["metadata"]["annotations"], by_command["metadata"]["annotations"]);
    Ok(by_cluster["spec"]["volumes"][0]["secret"]["secretName"].clone())
}

fn is_refused(world: &World, namespace: &str, pod: &Value) -> Result<()> {
    let refusal = admitted(world, namespace, pod).err().context("the pod is admitted")?.to_string();
    ensure!(refusal.contains("no spec.sidecar for ServiceAccount default"), "{refusal}");
    let refusal = String::from_utf8(inject(world, namespace, &pod.to_string())?.stderr)?;
    ensure!(refusal.contains("add it to spec.sidecar.applications"), "{refusal}");
    Ok(())
}

pub(crate) fn pods_get_the_credentials_of_their_service_account(world: &World) -> Result<()> {
    let namespace = "named";
    let entry = "applications: [{serviceAccount: cart, publish: [a]}]";
    world.apply_node(namespace, "open", &format!("{{replicas: 0, sidecar: {{subscribe: [a], {entry}}}}}"))?;
    world.apply_node(namespace, "closed", &format!("{{replicas: 0, sidecar: {{{entry}}}}}"))?;
    world.admin().run(&["create", "serviceaccount", "-n", namespace, "cart"])?;
    assert_eq!(secret_of(world, namespace, &pod("app", "open"))?, "open-sidecar");
    assert_eq!(secret_of(world, namespace, &pod_of("cart", "open"))?, "open-sidecar.cart");
    assert_eq!(secret_of(world, namespace, &pod_of("cart", "closed"))?, "closed-sidecar.cart");
    is_refused(world, namespace, &pod("app", "closed"))
}

pub(crate) fn pods_of_another_namespace_ask_for_their_secret(world: &World) -> Result<()> {
    let options = ["--set", "injection.meshNamespaces={hub}", "--show-only", "templates/injection.yaml"];
    world.admin().apply("default", &helm_template(&world.plane, &options)?)?;
    world.namespace("spoke")?;
    world.admin().run(&["create", "serviceaccount", "-n", "spoke", "cart"])?;
    let entry = "applications: [{serviceAccount: cart, namespace: spoke, publish: [a]}]";
    world.apply_node("hub", "mesh", &format!("{{replicas: 0, sidecar: {{publish: [a], {entry}}}}}"))?;
    let name = "mesh.hub-sidecar.cart";
    let app = pod_of("cart", "mesh.hub");
    let exists = || Ok(world.admin().get("spoke", "secret", name)?.is_some());
    assert_eq!(secret_of(world, "spoke", &app)?, name);
    is_refused(world, "spoke", &pod("app", "mesh.hub"))?;
    ensure!(!exists()?, "nobody there has asked for it");
    world.admin().apply("spoke", &app.to_string())?;
    world.node_where("hub", "mesh", "the Secret", |node| {
        node["status"]["exportedSecrets"][0] == format!("spoke/{name}")
    })?;
    ensure!(exists()?);
    causes_no_writes(world, "hub", "mesh")?;
    world.apply_node("hub", "mesh", "{replicas: 0}")?;
    wait::until_true("the Secret to be deleted", || exists().map(|exists| !exists))
}

pub(crate) fn entries_are_checked_and_removed(world: &World) -> Result<()> {
    let apply = |entries: &str| {
        let spec =
            format!("{{replicas: 0, sidecar: {{applications: [{{serviceAccount: a, publish: [a]}}{entries}]}}}}");
        Ok::<_, anyhow::Error>(world.apply_node("entries", "mesh", &spec)?["status"]["conditions"].to_string())
    };
    apply(", {serviceAccount: b, subscribe: [a], requestsPerSecond: 7}")?;
    let objects = world.children("entries", "mesh")?;
    ensure!(objects.contains_key("Secret/mesh-sidecar.b") && !objects.contains_key("Secret/mesh-sidecar"));
    let config = objects["ConfigMap/mesh-config"]["data"]["overlay.toml"].to_string();
    ensure!(config.contains(r"\nrps = 7\n") && config.contains("client/mesh.sidecar.entries.b"), "{config}");
    ensure!(apply(", {serviceAccount: a, namespace: entries, subscribe: [a]}")?.contains("a is listed twice"));
    ensure!(apply(", {serviceAccount: b, subscribe: [a], requestsPerSecond: 500}")?.contains("add up to 500"));
    apply("")?;
    ensure!(world.admin().get("entries", "secret", "mesh-sidecar.b")?.is_none());
    Ok(())
}
