//! `overlay-operator check` judges pods as they run, and those that cannot be created.

use anyhow::Result;
use overlay_tests::cluster::applications;
use overlay_tests::cluster::world::World;
use overlay_tests::programs;
use overlay_tests::wait::Poll;
use serde_json::json;

use super::BILLING;

pub(crate) fn finds_a_limit_from_a_limit_range(world: &World) -> Result<()> {
    let range = "{apiVersion: v1, kind: LimitRange, metadata: {name: small},
        spec: {limits: [{type: Container, default: {memory: 128Mi}}]}}";
    world.admin().apply(BILLING, range)?;
    world.apply_node(BILLING, "large", "{profile: Macronode, replicas: 1, drain: {delay: 0s}}")?;
    finds(world, &["billing/large-0 has a memory limit of 128Mi", "set at least 1152Mi"])?;
    world.kubectl(&format!("delete -n {BILLING} limitrange/small overlaynode/large")).map(drop)
}

pub(crate) fn and_the_sidecar_explain_a_removed_entry(world: &World) -> Result<()> {
    let allow = |account: &str| {
        let applications = format!("[{{serviceAccount: {account}, publish: ['*']}}]");
        let spec = format!("{{replicas: 1, drain: {{delay: 0s}}, sidecar: {{applications: {applications}}}}}");
        world.apply_node(BILLING, "mesh", &spec).and_then(|()| world.wait_ready(BILLING, "mesh"))
    };
    let logs = |container: &str, text: &str| {
        world.until(text, || {
            let log = world.kubectl(&format!("logs -n {BILLING} cart -c {container}")).unwrap_or_default();
            Ok(if log.contains(text) { Poll::Ready(()) } else { Poll::Pending(log) })
        })
    };
    allow("default")?;
    let pod = applications::pod("publisher", "cart", "news", "0.5");
    world.create_pod(BILLING, &pod)?;
    logs("app", "published")?;
    allow("other")?;
    // The daemons refuse it, or the kubelet has taken its files away before that.
    logs("overlay-sidecar", "warning: the ")?;
    let labels = &pod["metadata"]["labels"];
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "storefront" },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod["spec"] } },
    });
    // With a label of its own, so that it does not adopt the pod.
    let deployment = deployment.to_string().replace(r#"sidecar":"mesh""#, r#"sidecar":"mesh","app":"storefront""#);
    world.admin().apply(BILLING, &deployment)?;
    finds(world, &["no entry for them: billing/cart", "new pods of billing/Deployment/storefront are refused"])?;
    world.kubectl(&format!("delete -n {BILLING} deployment/storefront pod/cart overlaynode/mesh")).map(drop)
}

/// Waits for a report with all `parts`.
fn finds(world: &World, parts: &[&str]) -> Result<()> {
    world.until(&parts.join(", "), || {
        let mut command = world.cluster.in_network(&programs::built("overlay-operator")?);
        command.args(["check", "-n", BILLING]).env("KUBECONFIG", world.admin().kubeconfig());
        let report = String::from_utf8(command.output()?.stdout)?;
        Ok(if parts.iter().all(|part| report.contains(part)) { Poll::Ready(()) } else { Poll::Pending(report) })
    })
}
