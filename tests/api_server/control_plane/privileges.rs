//! What the operator may write, an installation for chosen namespaces, and NetworkPolicies.

use anyhow::{Context, Result, ensure};
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::operator::{NAMESPACE, helm_template};
use overlay_tests::wait;
use serde_json::json;

use super::check::finds;
use super::mesh::causes_no_writes;
use super::sidecars::pod;
use super::world::{World, find_condition};

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

pub(crate) fn the_operator_writes_only_its_own_objects(world: &World) -> Result<()> {
    world.apply_node("own", "mesh", "{replicas: 1, networkPolicy: {}}")?;
    world.settled("own", "mesh")?;
    world.admin().run(&words("create -n own secret generic theirs --from-literal=password=x"))?;
    let mut theirs = pod("theirs", "");
    theirs["metadata"]["labels"] = json!({});
    world.admin().apply("own", &theirs.to_string())?;
    let labels = json!({ "overlay.rustyonions.io/name": "mesh" });
    let token = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": { "name": "t", "labels": labels, "annotations": { "kubernetes.io/service-account.name": "default" } },
    });
    let secret = |name: &str, labels| json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name, "labels": labels } });
    let apply = "apply --server-side --validate=false -f - -n own";
    let foreign = "belongs to no OverlayNode";
    for (command, input, refusal) in [
        ("get -n own secret mesh-token", None, "cannot get"),
        (apply, Some(secret("theirs", labels.clone())), foreign),
        (&format!("{apply} --dry-run=server"), Some(secret("theirs", json!({}))), foreign),
        (apply, Some(secret("overlay-trust", json!({}))), foreign),
        (apply, Some(token), "of type Opaque"),
        ("delete -n own secret theirs", None, foreign),
        ("delete -n overlay-system secret overlay-ca", None, foreign),
        ("label -n overlay-system secret overlay-ca a=b", None, foreign),
        ("label -n own serviceaccount default a=b", None, foreign),
        ("delete -n own pod theirs", None, foreign),
        (r#"patch -n own service mesh -p {"spec":{"externalIPs":["192.0.2.1"]}}"#, None, "may not add externalIPs"),
        ("set image -n own pod/mesh-0 overlay-daemon=other", None, "the spec of a pod"),
        (r#"patch -n own netpol mesh -p {"spec":{"podSelector":null}}"#, None, "only select daemons"),
    ] {
        let input = input.map(|input| input.to_string());
        let outcome = world.operator.borrow().identity().try_run(&words(command), input.as_deref())?;
        ensure!(!outcome.ok && outcome.stderr.contains(refusal), "{command}: {}", outcome.stderr);
    }
    Ok(())
}

/// With the admission policy, and on the oldest Kubernetes without it.
pub(crate) fn a_secret_of_somebody_else_is_a_conflict(world: &World) -> Result<()> {
    world.namespace("own")?;
    world.admin().run(&words("create -n own secret generic taken-token --from-literal=peer=x"))?;
    let before = world.admin().must_get("own", "secret", "taken-token")?;
    let node = world.apply_node("own", "taken", "{replicas: 0}")?;
    let stalled = find_condition(&node, "Stalled").context("no condition")?;
    ensure!(stalled["reason"] == "NameConflict" && stalled.to_string().contains("Secret taken-token"), "{stalled}");
    assert_eq!(world.admin().must_get("own", "secret", "taken-token")?, before);
    world.admin().run(&words("delete -n own overlaynode taken")).map(drop)
}

pub(crate) fn a_network_policy_comes_and_goes_with_its_field(world: &World) -> Result<()> {
    let policy = || anyhow::Ok(world.admin().get("network", "netpol", "mesh")?.unwrap_or_default()["spec"].take());
    let apply = |policy: &str| {
        let spec =
            format!("{{replicas: 0, service: {{type: NodePort}}, transports: {{quic: {{enabled: true}}}}{policy}}}");
        Ok::<_, anyhow::Error>(world.apply_node("network", "mesh", &spec)?["status"]["warnings"].to_string())
    };
    ensure!(apply(", networkPolicy: {}")?.contains("list them in spec.networkPolicy.clients"));
    assert_eq!(apply(", networkPolicy: {monitoring: [], clients: [{cidr: 192.0.2.0/24}, {namespace: edge}]}")?, "null");
    let written = policy()?;
    let edge =
        json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "edge" } }, "podSelector": {} });
    let ports = json!([{ "port": 9500, "protocol": "TCP" }, { "port": 9500, "protocol": "UDP" }]);
    assert_eq!(
        written["ingress"][1],
        json!({ "from": [{ "ipBlock": { "cidr": "192.0.2.0/24" } }, edge], "ports": ports })
    );
    assert_eq!(written["ingress"][2]["from"].as_array().map(Vec::len), Some(1), "only the operator");
    causes_no_writes(world, "network", "mesh")?;
    let opened = r#"[{"op":"add","path":"/spec/ingress/0/ports/-","value":{"port":9600}}]"#;
    world.admin().run(&words(&format!("patch -n network netpol mesh --type=json -p {opened}")))?;
    world.admin().run(&words("annotate -n network service mesh example.com/touched=yes"))?;
    wait::until_true("the edit to be reverted", || Ok(policy()? == written))?;
    apply("")?;
    ensure!(policy()?.is_null());
    Ok(())
}

/// With a control plane of its own.
pub(crate) fn chosen_namespaces_need_only_roles(_: &World) -> Result<()> {
    let world = World::on(ControlPlane::start()?)?;
    world.operator.borrow_mut().stop()?;
    ["a", "b", "other"].into_iter().try_for_each(|namespace| world.namespace(namespace))?;
    let chart = helm_template(&world.plane, &["--set", "crd.install=false,namespaces={a,b}"])?;
    ensure!(chart.contains("--watch-namespaces=a,b"));
    world.admin().run_with(&["apply", "-f", "-"], Some(&chart))?;
    let node = "{apiVersion: overlay.rustyonions.io/v1alpha1, kind: OverlayNode, metadata: {name: mesh}, spec: {}}";
    world.admin().apply("other", node)?;
    world.operator.borrow_mut().set_option("--watch-namespaces", "a,b");
    world.operator.borrow_mut().start()?;
    world.apply_node("a", "mesh", "{replicas: 1}")?;
    world.settled("a", "mesh")?;
    let spec = "{replicas: 0, sidecar: {applications: [{serviceAccount: default, namespace: other, publish: [a]}]}}";
    world.apply_node("b", "mesh", spec)?;
    let status = world.condition("b", "mesh", "Ready", ("True", "ScaledToZero"))?["status"].to_string();
    ensure!(status.contains("add it to the chart's value namespaces"), "{status}");
    ensure!(world.children("other", "mesh")?.is_empty());

    let operator = world.operator.borrow();
    finds(world.admin().kubeconfig(), &[], "ok the operator has the permissions")?;
    finds(world.admin().kubeconfig(), &[], "error other/mesh is in a namespace that the operator does not manage")?;
    ensure!(finds(operator.identity().kubeconfig(), &["--as-operator=a,b"], "ok the operator has the permissions")?);
    let allowed = |namespace| -> Result<Vec<String>> {
        let text = operator.identity().run(&["auth", "can-i", "--list", "--no-headers", "-n", namespace])?;
        let resources = text.lines().filter_map(|line| line.split([' ', '.']).next());
        let everybody =
            |name: &str| name.is_empty() || name.starts_with("selfsubject") || name == "clustertrustbundles";
        let resources: std::collections::BTreeSet<_> = resources.filter(|name| !everybody(name)).collect();
        Ok(resources.into_iter().map(str::to_owned).collect())
    };
    assert_eq!(allowed("other")?, ["namespaces", "nodes", "signers"]);
    assert_eq!(allowed(NAMESPACE)?, ["leases", "namespaces", "nodes", "secrets", "signers"]);
    ensure!(!operator.log().contains("forbidden"), "{}", operator.log());
    drop(operator);
    a_deleted_namespace_is_no_failure(&world)?;
    stops_although_nothing_is_listed(&world)
}

/// An operator that starts after `b` was deleted with its Role becomes ready.
fn a_deleted_namespace_is_no_failure(world: &World) -> Result<()> {
    world.admin().run(&words("delete namespace b"))?;
    let mut operator = world.operator.borrow_mut();
    operator.stop()?;
    operator.start()?;
    ensure!(operator.metric("overlay_operator_watch_errors_total")? == 0.0, "{}", operator.log());
    let expected = "warning the operator is to manage namespaces that are deleted: b";
    finds(world.admin().kubeconfig(), &[], expected)?;
    ensure!(finds(operator.identity().kubeconfig(), &["--as-operator=a,b"], expected)?);
    Ok(())
}

/// The operator may list nothing in the namespace `other`, so none of its controllers ever begins.
fn stops_although_nothing_is_listed(world: &World) -> Result<()> {
    world.operator.borrow_mut().stop()?;
    // It needs a log of its own: on an old Kubernetes, the earlier starts have already logged the awaited line.
    let mut operator = world.operator.borrow().another("unlisted")?;
    operator.set_option("--watch-namespaces", "other");
    operator.spawn()?;
    wait::until_true("the signer's watch to fail", || {
        let log = operator.log();
        Ok(log.contains("the watch of PodCertificateRequests failed") || log.contains("are not available"))
    })?;
    let exit = operator.stop()?;
    ensure!(exit.success(), "the operator exited with {exit} after SIGTERM");
    Ok(())
}
