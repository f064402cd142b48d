//! Faults: a restarted operator, name conflicts, changed objects and a missing CA.

use anyhow::{Context, Result, ensure};
use overlay_tests::operator::NAMESPACE as OPERATOR_NAMESPACE;
use overlay_tests::{http, wait};
use serde_json::{Value, json};

use super::check::finds;
use super::takeover;
use super::world::{World, find_condition};

/// An output format of kubectl, with one line for each OverlayNode.
const STATUS_LINES: &str = r#"jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.status}{"\n"}{end}"#;
const WRITES: &str = "overlay_operator_writes_total";

pub(crate) fn a_restarted_operator_writes_nothing(world: &World) -> Result<()> {
    let namespace = "restart";
    let name = "steady";
    world.apply_node(namespace, name, "{replicas: 2}")?;
    world.settled(namespace, name)?;
    wait::until_true("a restart during which no daemon is lost", || restarts_without_writes(world, namespace, name))
}

/// The pods of earlier cases never start, so they count as lost after ten minutes. False if that has just caused a write.
fn restarts_without_writes(world: &World, namespace: &str, name: &str) -> Result<bool> {
    let exit = world.operator.borrow_mut().stop()?;
    ensure!(exit.success(), "the operator exited with {exit} after SIGTERM");
    let before = world.versions(namespace, name)?;
    let statuses = || world.admin().run(&["get", "overlaynodes", "-A", "-o", STATUS_LINES]);
    let statuses_before = statuses()?;
    world.operator.borrow_mut().start()?;
    let operator = world.operator.borrow();
    let nodes = statuses_before.lines().count();
    wait::until_true("every OverlayNode to be reconciled", || {
        Ok(operator.metric("overlay_operator_reconciles_total")? >= nodes as f64)
    })?;
    let metrics = operator.get("/metrics")?.body;
    let writes = http::metric_sum(&metrics, WRITES).context("no metric of writes")?;
    let kinds: Vec<_> = metrics.lines().filter(|line| line.starts_with(WRITES) && !line.ends_with(" 0")).collect();
    let statuses_after = statuses()?;
    let losses = |statuses: &str| statuses.matches(r#""loss":"#).count();
    if losses(&statuses_after) > losses(&statuses_before) {
        return Ok(false);
    }
    let changed = statuses_before.lines().zip(statuses_after.lines()).find(|(before, after)| before != after);
    ensure!(writes == 0.0, "writes: {kinds:?}; the first changed status: {changed:?}");
    assert_eq!(world.versions(namespace, name)?, before);
    Ok(true)
}

/// A new operator publishes its first status of files before its first request to the mesh has timed out.
pub(crate) fn a_restarted_operator_keeps_the_status_of_an_unreachable_mesh(world: &World) -> Result<()> {
    let namespace = "unreachable";
    // This control plane has no DNS.
    let lookup_failed = "the operator's DNS lookup of the mesh's Services fails";
    let count_timeouts = || {
        let log = world.operator.borrow().log();
        log.lines().filter(|line| line.contains(namespace) && line.contains("conf may be missing")).count()
    };
    takeover::apply_stable(world, namespace, "mesh", "files: [{key: conf}]")?;
    world.node_where(namespace, "mesh", "the mesh to be unreachable", |node| {
        ["configMaps", "files"].iter().all(|list| node["status"][list][0]["message"] == lookup_failed)
    })?;
    let finding = format!(
        "warning unreachable/mesh: ConfigMap app is not written to conf: {lookup_failed} \
         let the operator's pods reach the cluster's DNS"
    );
    finds(world.admin().kubeconfig(), &["-n", namespace], &finding)?;
    world.operator.borrow_mut().stop()?;
    let before = world.versions(namespace, "mesh")?;
    let timeouts_before = count_timeouts();

    world.operator.borrow_mut().start()?;
    wait::until_true("a request to time out", || Ok(count_timeouts() > timeouts_before))?;
    let status = &world.admin().must_get(namespace, "overlaynode", "mesh")?["status"];
    assert_eq!(world.versions(namespace, "mesh")?, before, "{}", status["configMaps"]);
    world.admin().run(&["delete", "overlaynode", "mesh", "-n", namespace]).map(drop)
}

pub(crate) fn a_name_conflict_stalls(world: &World) -> Result<()> {
    let namespace = "conflict";
    let name = "taken";
    world.namespace(namespace)?;
    world.admin().run(&["create", "configmap", "-n", namespace, "taken-config", "--from-literal=mine=yes"])?;
    let foreign = world.admin().must_get(namespace, "configmap", "taken-config")?;
    world.apply_node(namespace, name, "{replicas: 1}")?;
    let node = world.condition(namespace, name, "Stalled", ("True", "NameConflict"))?;
    let stalled = find_condition(&node, "Stalled").context("no condition Stalled")?;
    ensure!(stalled["message"].as_str().is_some_and(|m| m.contains("taken-config")), "{stalled}");
    world.condition(namespace, name, "Ready", ("False", "NameConflict"))?;
    assert_eq!(
        world.admin().must_get(namespace, "configmap", "taken-config")?,
        foreign,
        "the foreign object was changed"
    );
    ensure!(
        world.admin().get(namespace, "statefulset", name)?.is_none(),
        "a StatefulSet was created in spite of the conflict"
    );

    world.admin().run(&["delete", "-n", namespace, "configmap", "taken-config"])?;
    world.node_where(namespace, name, "Stalled=False", |node| {
        find_condition(node, "Stalled").is_some_and(|stalled| stalled["status"] == "False")
    })?;
    world.settled(namespace, name)?;
    Ok(())
}

/// Following such advice would break the cluster.
pub(crate) fn nobody_is_advised_to_delete_objects_of_kubernetes(world: &World) -> Result<()> {
    let namespace = "default";
    let name = "kubernetes";
    world.admin().must_get(namespace, "service", name)?;
    world.apply_node(namespace, name, "{replicas: 1}")?;
    let node = world.condition(namespace, name, "Stalled", ("True", "NameConflict"))?;
    let message = find_condition(&node, "Stalled").context("no condition Stalled")?["message"].to_string();
    ensure!(message.contains("Service kubernetes (of Kubernetes)") && !message.contains("delete"), "{message}");
    world.admin().run(&["delete", "-n", namespace, "overlaynode", name])?;
    Ok(())
}

/// So that a user can resolve them all at once.
pub(crate) fn all_name_conflicts_are_reported(world: &World) -> Result<()> {
    let namespace = "conflicts";
    let name = "twice";
    world.namespace(namespace)?;
    world.admin().run(&["create", "configmap", "-n", namespace, "twice-config"])?;
    world.admin().run(&["create", "service", "clusterip", "-n", namespace, "twice-peers", "--tcp=80"])?;
    world.apply_node(namespace, name, "{replicas: 1}")?;
    let node = world.condition(namespace, name, "Stalled", ("True", "NameConflict"))?;
    let message = find_condition(&node, "Stalled").context("no condition Stalled")?["message"].to_string();
    ensure!(message.contains("ConfigMap twice-config") && message.contains("Service twice-peers"), "{message}");
    Ok(())
}

/// Without new tokens, the running daemons would fail within a day.
pub(crate) fn a_stalled_mesh_still_gets_tokens(world: &World) -> Result<()> {
    let namespace = "conflicts";
    let name = "stalled";
    world.apply_node(namespace, name, "{replicas: 1}")?;
    world.settled(namespace, name)?;
    world.admin().run(&["create", "configmap", "-n", namespace, "somebody"])?;
    let uid = world.admin().must_get(namespace, "configmap", "somebody")?["metadata"]["uid"].clone();
    let owner =
        json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "somebody", "uid": uid, "controller": true }]);
    let taken = json!({ "metadata": { "ownerReferences": owner } }).to_string();
    world.admin().run(&["patch", "-n", namespace, "configmap", "stalled-config", "--type=merge", "-p", &taken])?;
    world.apply_node(namespace, name, "{replicas: 2}")?;
    world.condition(namespace, name, "Stalled", ("True", "NameConflict"))?;
    world.admin().run(&["delete", "-n", namespace, "secret", "stalled-token"])?;
    wait::until_true("the tokens to be issued again", || {
        Ok(world.admin().get(namespace, "secret", "stalled-token")?.is_some())
    })?;
    world.condition(namespace, name, "Stalled", ("True", "NameConflict"))?;
    Ok(())
}

/// Fields of others are kept. An event tells whoever has changed ours.
pub(crate) fn changed_objects_are_restored(world: &World) -> Result<()> {
    let namespace = "changed";
    let name = "drift";
    world.apply_node(namespace, name, "{replicas: 1}")?;
    world.settled(namespace, name)?;
    let others = r#"{"metadata":{"annotations":{"example.com/note":"kept"}}}"#;
    world.admin().run(&["patch", "-n", namespace, "statefulset", name, "--type=merge", "-p", others])?;
    let ours = r#"{"spec":{"publishNotReadyAddresses":false}}"#;
    let peers = format!("{name}-peers");
    world.admin().run(&["patch", "-n", namespace, "service", &peers, "--type=merge", "-p", ours])?;
    world.admin().run(&["delete", "-n", namespace, "configmap", &format!("{name}-config")])?;
    wait::until_true("the objects to be restored", || {
        let service = world.admin().must_get(namespace, "service", &peers)?;
        let config = world.admin().get(namespace, "configmap", &format!("{name}-config"))?;
        Ok(service["spec"]["publishNotReadyAddresses"] == true && config.is_some())
    })?;
    let set = world.admin().must_get(namespace, "statefulset", name)?;
    assert_eq!(set["metadata"]["annotations"]["example.com/note"], "kept");
    let message = world.admin().event(namespace, "OverlayNode", name, "ChangeReverted")?;
    ensure!(message.starts_with("Service drift-peers: restored spec.publishNotReadyAddresses, "), "{message}");
    world.admin().run(&["set", "image", "-n", namespace, "statefulset/drift", "overlay-daemon=other"])?;
    wait::until_true("an event about the image", || {
        let messages = world.admin().event(namespace, "OverlayNode", name, "ChangeReverted")?;
        Ok(messages.contains("StatefulSet drift: restored spec.template.spec.containers[0].image"))
    })
}

/// Also fields that the operator doesn't set. The annotation of `kubectl rollout restart` stays.
pub(crate) fn added_fields_are_removed(world: &World) -> Result<()> {
    let namespace = "changed";
    let name = "added";
    world.apply_node(namespace, name, "{replicas: 1}")?;
    let before = world.settled(namespace, name)?;
    world.admin().run(&["rollout", "restart", "-n", namespace, "statefulset/added"])?;
    let pod = |spec: Value| json!({ "template": { "spec": spec } });
    let container =
        json!({ "name": "overlay-daemon", "imagePullPolicy": "Never", "env": [{ "name": "A", "value": "b" }] });
    for (object, part, spec) in [
        ("StatefulSet/added", "/spec/template/spec", pod(json!({ "nodeSelector": { "disk": "ssd" } }))),
        (
            "StatefulSet/added",
            "/spec/template/spec",
            pod(json!({ "containers": [container, { "name": "x", "image": "x" }] })),
        ),
        ("StatefulSet/added", "/spec/minReadySeconds", json!({ "minReadySeconds": 999 })),
        ("Service/added", "/spec", json!({ "selector": { "a": "b" } })),
        ("PodDisruptionBudget/added", "/spec", json!({ "selector": { "matchLabels": { "a": "b" } } })),
    ] {
        world.patch(namespace, object, &json!({ "spec": spec }))?;
        wait::until_true(&format!("{spec} to be reverted"), || {
            Ok(world.children(namespace, name)?[object].pointer(part) == before[object].pointer(part))
        })?;
    }
    let messages = world.admin().event(namespace, "OverlayNode", name, "ChangeReverted")?;
    ensure!(messages.contains("StatefulSet added: restored spec.template.spec.nodeSelector, "), "{messages}");
    let set = world.admin().must_get(namespace, "statefulset", name)?;
    ensure!(
        set["spec"]["template"]["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"].is_string(),
        "{set}"
    );
    Ok(())
}

pub(crate) fn renewal_needs_no_configuration_and_says_when_it_stops(world: &World) -> Result<()> {
    let namespace = "renewal";
    let name = "mesh";
    world.apply_node(namespace, name, "{replicas: 1, tls: {source: SelfManaged}}")?;
    // Each new generation is reconciled at once.
    let stall = |replicas: u32| {
        let spec = format!("{{replicas: {replicas}, peers: {{static: [{{name: far, address: '[::1::2]:1'}}]}}}}");
        world.apply_node(namespace, name, &spec)?;
        world.condition(namespace, name, "Stalled", ("True", "InvalidSpec"))
    };
    stall(1)?;
    world.patch(namespace, "configmap/mesh-config", &json!({ "data": { "overlay.toml": "[no TOML" } }))?;
    world.patch(namespace, "secret/mesh-tls", &json!({ "immutable": true, "data": { "tls.crt": "" } }))?;
    world.admin().run(&["delete", "-n", namespace, "secret", "mesh-token"])?;
    stall(2)?;
    let node = world.condition(namespace, name, "TrustReady", ("False", "RenewalFailed"))?;
    let trust = find_condition(&node, "TrustReady").context("no condition")?;
    ensure!(trust["message"].to_string().contains("Secret mesh-tls"), "{trust}");
    world.admin().must_get(namespace, "secret", "mesh-token")?;
    world.admin().run(&["delete", "-n", namespace, "secret", "mesh-tls"])?;
    stall(3)?;
    world.condition(namespace, name, "TrustReady", ("True", "Issued"))?;
    world.admin().must_get(namespace, "secret", "mesh-tls").map(drop)
}

/// A new CA would separate running daemons from new ones. The operator reports the missing Secret
/// instead, and continues when it is restored.
pub(crate) fn a_missing_ca_is_not_replaced(world: &World) -> Result<()> {
    let namespace = "lost-ca";
    let name = "orphan";
    world.apply_node(namespace, name, "{replicas: 1}")?;
    world.condition(namespace, name, "TrustReady", ("True", "Issued"))?;
    let mut ca = world.admin().must_get(OPERATOR_NAMESPACE, "secret", "overlay-ca")?;
    world.operator.borrow_mut().stop()?;
    world.admin().run(&["delete", "-n", OPERATOR_NAMESPACE, "secret", "overlay-ca"])?;
    let leaf = world.admin().must_get(namespace, "secret", &format!("{name}-tls"))?;
    world.operator.borrow_mut().start()?;

    let node = world.condition(namespace, name, "TrustReady", ("False", "CAMissing"))?;
    let message = find_condition(&node, "TrustReady").map(|c| c["message"].clone()).unwrap_or_default();
    ensure!(
        message.as_str().is_some_and(|m| m.contains("overlay-ca")),
        "the message does not name the Secret: {message}"
    );
    ensure!(world.admin().get(OPERATOR_NAMESPACE, "secret", "overlay-ca")?.is_none(), "a new CA was created");
    assert_eq!(
        world.admin().must_get(namespace, "secret", &format!("{name}-tls"))?,
        leaf,
        "the certificate was changed"
    );

    ca["metadata"] = backed_up_metadata(&ca);
    world.admin().run_with(&["create", "-f", "-"], Some(&ca.to_string()))?;
    world.condition(namespace, name, "TrustReady", ("True", "Issued"))?;
    let again = world.admin().must_get(namespace, "secret", &format!("{name}-tls"))?;
    assert_eq!(again["data"]["ca.crt"], ca["data"]["tls.crt"]);
    Ok(())
}

/// The metadata that a backup contains.
pub(crate) fn backed_up_metadata(object: &Value) -> Value {
    let metadata = &object["metadata"];
    json!({
        "name": metadata["name"], "namespace": metadata["namespace"],
        "labels": metadata["labels"], "annotations": metadata["annotations"],
    })
}
