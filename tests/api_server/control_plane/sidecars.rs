//! Sidecars of applications: their credentials, and how pods get them.

use std::process::{Output, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use overlay_protocol::config;
use overlay_tests::programs;
use overlay_tests::wait;
use serde_json::{Value, json};

use super::world::{World, find_condition};

const LABEL: &str = "overlay.rustyonions.io/sidecar";
const ANNOTATION: &str = "overlay.rustyonions.io/sidecar-status";
const SPEC: &str = "{replicas: 0, sidecar: {publish: ['orders.*'], subscribe: ['orders.*', news]}}";

/// A pod that meets the restricted Pod Security Standard.
pub(crate) fn pod(name: &str, mesh: &str) -> Value {
    let security = json!({
        "runAsNonRoot": true, "runAsUser": 1, "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    let container = |name: &str| json!({ "name": name, "image": "app:1", "securityContext": security });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { LABEL: mesh } },
        "spec": {
            "containers": [container("app"), container("helper")], "initContainers": [container("prepare")],
            // Its volume would have a random name.
            "automountServiceAccountToken": false,
        },
    })
}

/// Sends the pod to the API server, which returns it as it would store it.
pub(crate) fn admitted(world: &World, namespace: &str, pod: &Value) -> Result<Value> {
    world.admin().admit_pod(namespace, pod)
}

/// `overlay-operator inject -`.
pub(crate) fn inject(world: &World, namespace: &str, manifest: &str) -> Result<Output> {
    let mut command = programs::operator()?;
    command.args(["inject", "--namespace", namespace, "-"]).env("KUBECONFIG", world.admin().kubeconfig());
    // Nothing listens there.
    command.env("HTTPS_PROXY", "http://127.0.0.2:9").env("NO_PROXY", "127.0.0.1");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    std::io::Write::write_all(&mut child.stdin.take().context("a pipe")?, manifest.as_bytes())?;
    Ok(child.wait_with_output()?)
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(|item| item["name"].as_str()).collect()
}

/// The policy waits for nobody: the API server may need a moment until it knows a new OverlayNode.
pub(crate) fn injected(world: &World, namespace: &str, pod: &Value) -> Result<Value> {
    wait::until("the pod to get a sidecar", || {
        let pod = match admitted(world, namespace, pod) {
            Ok(pod) => pod,
            Err(error) => return Ok(wait::Poll::Pending(error.to_string())),
        };
        let has_sidecar = names(&pod["spec"]["initContainers"]).first() == Some(&"overlay-sidecar");
        Ok(if has_sidecar { wait::Poll::Ready(pod) } else { wait::Poll::Pending(pod["metadata"].to_string()) })
    })
}

/// Pods with the label get the sidecar first, and every other container gets token and address, but no key.
pub(crate) fn pods_with_the_label_get_one(world: &World) -> Result<()> {
    let namespace = "sidecars";
    world.apply_node(namespace, "mesh", SPEC)?;
    world.apply_node(namespace, "other", "{replicas: 0, sidecar: {publish: ['*'], port: 9999}}")?;
    let pod = injected(world, namespace, &pod("app", "mesh"))?;
    assert_eq!(names(&pod["spec"]["initContainers"]), ["overlay-sidecar", "prepare"]);
    let sidecar = &pod["spec"]["initContainers"][0];
    assert_eq!(sidecar["restartPolicy"], "Always");
    let others = pod["spec"]["containers"].as_array().into_iter().flatten().chain([&pod["spec"]["initContainers"][1]]);
    for container in others {
        assert_eq!(names(&container["env"]), ["OVERLAY_URL", "OVERLAY_TOKEN_FILE"], "{container}");
        assert_eq!(container["env"][0]["value"], "http://127.0.0.1:9580");
        let mounts = names(&container["volumeMounts"]);
        ensure!(mounts.contains(&"overlay-sidecar-token") && !mounts.contains(&"overlay-sidecar-tls"), "{mounts:?}");
    }
    let node = world.observed(namespace, "mesh")?;
    assert_eq!(pod["metadata"]["annotations"][ANNOTATION], node["status"]["sidecar"]["hash"]);
    // A pod that has one already is left as it is.
    let mut again = pod.clone();
    again["metadata"] = json!({ "name": "again", "labels": pod["metadata"]["labels"] });
    assert_eq!(admitted(world, namespace, &again)?["spec"], pod["spec"]);
    Ok(())
}

/// `overlay-operator inject` adds the same as the cluster, to everything with a pod template.
pub(crate) fn inject_adds_the_same(world: &World) -> Result<()> {
    let namespace = "injected";
    world.apply_node(namespace, "mesh", SPEC)?;
    let app = pod("app", "mesh");
    let by_cluster = injected(world, namespace, &app)?;
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "app" }, "spec": {
            "selector": { "matchLabels": { LABEL: "mesh" } },
            "template": { "metadata": app["metadata"], "spec": app["spec"] },
        },
    });
    let output = inject(world, namespace, &format!("{app}\n---\n{deployment}"))?;
    ensure!(output.status.success(), "{output:?}");
    let once = String::from_utf8(output.stdout)?;
    let twice = String::from_utf8(inject(world, namespace, &once)?.stdout)?;
    ensure!(once == twice, "{once}\n{twice}");
    let (first, second) = once.split_once("---\n").context("two documents")?;
    let stored = |manifest: &str| -> Result<Value> {
        let arguments = ["create", "-n", namespace, "--dry-run=server", "-o", "json", "-f", "-"];
        Ok(serde_json::from_str(&world.admin().run_with(&arguments, Some(manifest))?)?)
    };
    assert_eq!(stored(first)?["spec"], by_cluster["spec"]);
    let template = &stored(second)?["spec"]["template"];
    assert_eq!(names(&template["spec"]["initContainers"]), ["overlay-sidecar", "prepare"]);

    let output = inject(world, namespace, &pod("app", "none").to_string())?;
    let message = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success() && output.stdout.is_empty(), "{message}");
    ensure!(message.contains("OverlayNode none does not exist in namespace injected"), "{message}");
    Ok(())
}

/// Pods without the latest sidecar are counted, and the message says what to do.
pub(crate) fn pods_without_one_are_reported(world: &World) -> Result<()> {
    // Created here, because the world's namespaces admit only restricted pods.
    let namespace = "sidecars-missing";
    world.admin().run(&["create", "namespace", namespace])?;
    world.namespace(namespace)?;
    world.admin().run(&["label", "namespace", namespace, "overlay.rustyonions.io/injection=disabled"])?;
    world.apply_node(namespace, "mesh", SPEC)?;
    let reports = |counts: [i32; 3], part: &str| {
        world.node_where(namespace, "mesh", &format!("{counts:?} pods and {part:?}"), |node| {
            let sidecar = &node["status"]["sidecar"];
            let message = sidecar["message"].as_str().unwrap_or_default();
            [&sidecar["pods"], &sidecar["outdatedPods"], &sidecar["missingPods"]] == counts.map(Value::from).each_ref()
                && message.contains(part)
        })
    };
    let app = pod("app", "mesh");
    world.admin().apply(namespace, &app.to_string())?;
    reports([0, 0, 1], "injection is off")?;

    world.admin().run(&["label", "namespace", namespace, "overlay.rustyonions.io/injection-"])?;
    let mut on_host = pod("host", "mesh");
    on_host["spec"]["hostNetwork"] = true.into();
    // The API server sees the changed namespace a little later.
    let reason = wait::until("the reason on the pod", || {
        let pod = admitted(world, namespace, &on_host)?;
        let reason = pod["metadata"]["annotations"][ANNOTATION].as_str().map(str::to_owned);
        Ok(reason.map_or(wait::Poll::Pending(String::new()), wait::Poll::Ready))
    })?;
    ensure!(reason.contains("hostNetwork"), "{reason}");
    world.admin().apply(namespace, &on_host.to_string())?;
    let host = world.admin().must_get(namespace, "pod", "host")?;
    assert_eq!(names(&host["spec"]["initContainers"]), ["prepare"]);
    reports([0, 0, 2], "remove hostNetwork, or the label")?;

    world.admin().run(&["delete", "pod", "-n", namespace, "app", "host", "--grace-period=0", "--force"])?;
    world.admin().apply(namespace, &app.to_string())?;
    reports([1, 0, 0], "")?;
    world.apply_node(namespace, "mesh", "{replicas: 0, sidecar: {publish: ['*'], port: 9581}}")?;
    reports([1, 1, 0], "older sidecar: restart them")?;
    Ok(())
}

/// Each client has a Secret while it is listed, and the daemons accept only those.
pub(crate) fn clients_come_and_go_with_their_entry(world: &World) -> Result<()> {
    let namespace = "clients";
    let secrets = |name: &str| world.admin().get(namespace, "secret", name);
    let accepted = || -> Result<Vec<String>> {
        let files = world.admin().must_get(namespace, "configmap", "mesh-config")?;
        let text = files["data"]["overlay.toml"].as_str().context("no overlay.toml")?.to_owned();
        let config = config::parse_daemon(&text).map_err(|errors| anyhow!("{errors:?}"))?;
        Ok(config.overlay.clients.context("every client")?.iter().map(ToString::to_string).collect())
    };
    let both = "{replicas: 0, auth: {clients: [{name: a, publish: [p]}, {name: b, subscribe: [q]}]}}";
    world.apply_node(namespace, "mesh", both)?;
    ensure!(secrets("mesh-client-a")?.is_some() && secrets("mesh-client-b")?.is_some());
    // The last two are for certificates that people sign themselves.
    let ids =
        ["mesh.a", "mesh.b", "a", "b"].map(|client| format!("spiffe://overlay.local/ns/{namespace}/client/{client}"));
    assert_eq!(accepted()?, ids);
    world.apply_node(namespace, "mesh", "{replicas: 0, auth: {clients: [{name: b, subscribe: [q]}]}}")?;
    ensure!(secrets("mesh-client-a")?.is_none() && secrets("mesh-client-b")?.is_some());
    assert_eq!(accepted()?, [ids[1].as_str(), &ids[3]]);
    world.apply_node(namespace, "mesh", "{replicas: 0}")?;
    ensure!(accepted()?.is_empty(), "the daemons shut out the last client");
    Ok(())
}

/// The Secret appears with the field, follows its topics, and disappears with it.
pub(crate) fn credentials_come_and_go_with_the_field(world: &World) -> Result<()> {
    let namespace = "sidecar-secrets";
    let secret = "mesh-sidecar";
    world.apply_node(namespace, "mesh", SPEC)?;
    let read = || anyhow::Ok(world.admin().get(namespace, "secret", secret)?.unwrap_or_default());
    let created = read()?;
    let keys: Vec<_> = created["data"].as_object().context("no data")?.keys().cloned().collect();
    assert_eq!(keys, ["ca.crt", "tls.crt", "tls.key", "token"]);

    world.apply_node(namespace, "mesh", "{replicas: 0, sidecar: {publish: [news]}}")?;
    let changed = read()?;
    assert_eq!(changed["data"]["tls.crt"], created["data"]["tls.crt"]);
    ensure!(changed["data"]["token"] != created["data"]["token"], "the token allows other topics now");

    world.apply_node(namespace, "mesh", "{replicas: 0}")?;
    wait::until_true("the Secret to be deleted", || Ok(world.admin().get(namespace, "secret", secret)?.is_none()))?;
    world.node_where(namespace, "mesh", "no sidecar", |node| node["status"]["sidecar"].is_null())?;

    let topics: Vec<String> = (0..60).map(|n| format!("{n:0>60}")).collect();
    world.apply_node(namespace, "mesh", &json!({ "replicas": 0, "sidecar": { "publish": topics } }).to_string())?;
    let node = world.condition(namespace, "mesh", "Stalled", ("True", "InvalidSpec"))?;
    let message = find_condition(&node, "Stalled").and_then(|c| c["message"].as_str()).unwrap_or_default();
    ensure!(message.contains("list fewer topics"), "{message}");
    Ok(())
}

/// An application that is applied before its mesh gets its sidecar without anybody's help.
pub(crate) fn pods_that_get_none_are_refused(world: &World) -> Result<()> {
    let namespace = "together";
    let app = pod("app", "mesh");
    world.namespace(namespace)?;
    let refusal = wait::until("the policy to be in force", || {
        Ok(admitted(world, namespace, &app).err().map_or(wait::Poll::Pending(String::new()), wait::Poll::Ready))
    })?;
    ensure!(refusal.to_string().contains(r#"OverlayNode "mesh", which is missing in namespace together"#), "{refusal}");
    let set = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": { "name": "app" }, "spec": {
        "selector": { "matchLabels": { LABEL: "mesh" } }, "template": { "metadata": app["metadata"], "spec": app["spec"] },
    } });
    world.admin().apply(namespace, &set.to_string())?;
    world.admin().event(namespace, "ReplicaSet", "app", "FailedCreate")?;
    world.apply_node(namespace, "mesh", SPEC)?;
    world.node_where(namespace, "mesh", "a pod with a sidecar", |node| node["status"]["sidecar"]["pods"] == 1).map(drop)
}

pub(crate) fn an_image_is_handed_out_once_a_daemon_was_ready(world: &World) -> Result<()> {
    let namespace = "typo";
    let image = |node: &Value| node["status"]["sidecar"]["container"]["image"].clone();
    let roll_out = |tag: &str| {
        let spec =
            json!({ "replicas": 1, "image": { "repository": "d", "tag": tag }, "sidecar": { "publish": ["*"] } });
        world.apply_node(namespace, "mesh", &spec.to_string())?;
        wait::until_true("a pod with the image", || {
            let pod = world.admin().get(namespace, "pod", "mesh-0")?.unwrap_or_default();
            Ok(pod["spec"]["containers"][0]["image"] == format!("d:{tag}"))
        })?;
        world.settled(namespace, "mesh")?;
        world.observed(namespace, "mesh").map(|node| image(&node))
    };
    let becomes_ready = |expected: &str| {
        world.mark_ready(namespace, "mesh")?;
        world.node_where(namespace, "mesh", expected, |node| image(node) == expected).map(drop)
    };
    assert_eq!(roll_out("one")?, Value::Null);
    becomes_ready("d:one")?;
    assert_eq!(roll_out("typo")?, "d:one");
    assert_eq!(roll_out("two")?, "d:one");
    becomes_ready("d:two")
}
