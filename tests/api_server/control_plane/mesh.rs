//! `deploy/examples/mesh.yaml` in a cluster, from apply to delete.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_tests::kubectl::Kubectl;
use overlay_tests::operator;
use overlay_tests::programs;
use overlay_tests::trust::Authority;
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

use super::world::{World, find_condition};

const NAMESPACE: &str = "mesh";

/// Applies the example, and returns the name of its first OverlayNode.
fn example(world: &World) -> Result<String> {
    world.namespace(NAMESPACE)?;
    let file = programs::repository().join("deploy/examples/mesh.yaml");
    let applied = world.admin().run(&["apply", "-n", NAMESPACE, "-o", "name", "-f", &file.to_string_lossy()])?;
    let name = applied.lines().find_map(|line| line.strip_prefix("overlaynode.overlay.rustyonions.io/"));
    let name = name.with_context(|| format!("no OverlayNode in {}: {applied}", file.display()))?.to_owned();
    world.settled(NAMESPACE, &name)?;
    Ok(name)
}

pub(crate) fn the_crd_is_established(world: &World) -> Result<()> {
    let crd = world.admin().must_get("default", "crd", "overlaynodes.overlay.rustyonions.io")?;
    let conditions = crd["status"]["conditions"].as_array().context("no conditions")?;
    ensure!(conditions.iter().any(|condition| condition["type"] == "Established"), "{conditions:?}");
    for condition in conditions {
        let expected = if condition["type"] == "NonStructuralSchema" { "False" } else { "True" };
        assert_eq!(condition["status"], expected, "{condition}");
    }
    world.namespace(NAMESPACE)?;
    for name in ["overlaynodes", "overlaynode", "onode", "overlay", "OverlayNode"] {
        world.admin().run(&["get", "-n", NAMESPACE, name])?;
    }
    Ok(())
}

pub(crate) fn an_overlay_node_owns_its_objects(world: &World) -> Result<()> {
    let name = example(world)?;
    let node = world.admin().must_get(NAMESPACE, "overlaynode", &name)?;
    let children = world.settled(NAMESPACE, &name)?;
    let expected = [
        format!("ConfigMap/{name}-config"),
        format!("PodDisruptionBudget/{name}"),
        format!("Secret/{name}-sidecar"),
        format!("Secret/{name}-tls"),
        format!("Secret/{name}-token"),
        format!("Service/{name}"),
        format!("Service/{name}-peers"),
        format!("ServiceAccount/{name}"),
        format!("StatefulSet/{name}"),
    ];
    assert_eq!(children.keys().cloned().collect::<Vec<_>>(), expected);
    for (id, child) in &children {
        let owners = child["metadata"]["ownerReferences"].as_array().with_context(|| format!("{id} has no owner"))?;
        assert_eq!(owners.len(), 1, "{id}");
        assert_eq!(owners[0]["uid"], node["metadata"]["uid"], "{id}");
        assert_eq!(owners[0]["kind"], "OverlayNode", "{id}");
        assert_eq!(owners[0]["apiVersion"], "overlay.rustyonions.io/v1alpha1", "{id}");
        assert_eq!(owners[0]["controller"], true, "{id}");
        assert_eq!(child["metadata"]["labels"]["app.kubernetes.io/managed-by"], "overlay-operator", "{id}");
    }
    let account = &children[&format!("ServiceAccount/{name}")];
    assert_eq!(account["automountServiceAccountToken"], false);
    let peers = &children[&format!("Service/{name}-peers")]["spec"];
    assert_eq!((&peers["clusterIP"], &peers["publishNotReadyAddresses"]), (&json!("None"), &json!(true)));
    for service in [name.clone(), format!("{name}-peers")] {
        let families = &children[&format!("Service/{service}")]["spec"]["ipFamilies"];
        assert_eq!(families, &json!(["IPv4", "IPv6"]), "{service}");
    }
    let set = &children[&format!("StatefulSet/{name}")]["spec"];
    assert_eq!(
        (&set["podManagementPolicy"], &set["serviceName"]),
        (&json!("Parallel"), &json!(format!("{name}-peers")))
    );
    for (secret, keys) in
        [("tls", vec!["ca.crt", "tls.crt", "tls.key"]), ("token", vec!["local", "peer", "token-keys.json"])]
    {
        let data = children[&format!("Secret/{name}-{secret}")]["data"].as_object().context("a Secret without data")?;
        assert_eq!(data.keys().collect::<Vec<_>>(), keys);
    }
    check_ca(world, &children[&format!("Secret/{name}-tls")])
}

/// Daemons get the certificate of the installation's CA, but not its key.
fn check_ca(world: &World, leaf: &Value) -> Result<()> {
    let ca = world.admin().must_get(operator::NAMESPACE, "secret", "overlay-ca")?;
    assert_eq!(leaf["data"]["ca.crt"], ca["data"]["tls.crt"]);
    assert_ne!(leaf["data"]["tls.key"], ca["data"]["tls.key"]);
    ensure!(
        ca["metadata"]["ownerReferences"].is_null(),
        "the installation's CA has an owner, and would be deleted with it"
    );
    world.admin().must_get(operator::NAMESPACE, "secret", "overlay-token-root")?;
    Ok(())
}

pub(crate) fn conditions_report_progress(world: &World) -> Result<()> {
    let name = example(world)?;
    let node = world.condition(NAMESPACE, &name, "TrustReady", ("True", "Issued"))?;
    // There is no kubelet, so pods exist but never become ready.
    for (kind, status, reason) in [
        ("Ready", "False", Some("Progressing")),
        ("Reconciling", "True", Some("Progressing")),
        ("Stalled", "False", None),
        ("Degraded", "False", None),
        ("TrustReady", "True", Some("Issued")),
    ] {
        let condition = find_condition(&node, kind).with_context(|| format!("no condition {kind}"))?;
        assert_eq!(condition["status"], status, "{condition}");
        ensure!(condition["reason"].as_str().is_some_and(|is| reason.is_none_or(|reason| is == reason)), "{condition}");
        assert_eq!(condition["observedGeneration"], node["metadata"]["generation"], "{condition}");
        ensure!(condition["lastTransitionTime"].is_string(), "{condition}");
    }
    let status = &node["status"];
    assert_eq!(status["observedGeneration"], node["metadata"]["generation"]);
    assert_eq!((&status["replicas"], &status["readyReplicas"]), (&node["spec"]["replicas"], &json!(0)));
    assert_eq!(status["tls"]["secretName"], format!("{name}-tls"));
    assert_eq!(status["effective"]["keyExchange"], "RequireHybrid");
    ensure!(status["configHash"].is_string() && status["selector"].is_string(), "{status}");
    let waited = ["wait", "-n", NAMESPACE, "--for=condition=TrustReady", "--timeout=300s", "overlaynode", &name];
    world.admin().run(&waited)?;
    Ok(())
}

pub(crate) fn kubectl_shows_the_status(world: &World) -> Result<()> {
    let name = example(world)?;
    let node = world.admin().must_get(NAMESPACE, "overlaynode", &name)?;
    let replicas = node["spec"]["replicas"].to_string();
    let message = format!("0 of {replicas} daemons are ready");
    let image = node["status"]["effective"]["image"].as_str().context("no effective image")?;
    let narrow = ["NAME", "PROFILE", "DESIRED", "READY", "STATUS", "PQ", "AGE", "FILES", "MESSAGE"];
    let row = [name.as_str(), "Micronode", &replicas, "0", "Progressing", "RequireHybrid", "<age>", "", &message];
    for resource in ["overlaynodes", "onode", "overlay"] {
        assert_eq!(
            table(world, &[resource, &name][..usize::from(resource != "overlay") + 1])?,
            [narrow.to_vec(), row.to_vec()]
        );
    }
    let generation = node["metadata"]["generation"].to_string();
    let wide = [&narrow[..], &["IMAGE", "GENERATION", "OBSERVED"]].concat();
    let row = [&row[..], &[image, &generation, &generation]].concat();
    assert_eq!(table(world, &["overlaynodes", &name, "-o", "wide"])?, [wide, row]);
    Ok(())
}

/// While no operator runs, the status may be about an older spec. `kubectl get -o wide` shows it, and
/// `kubectl wait` does not take it for the current one.
pub(crate) fn an_outdated_status_is_recognisable(world: &World) -> Result<()> {
    let name = "outdated";
    world.apply_node(NAMESPACE, name, "{replicas: 1}")?;
    world.condition(NAMESPACE, name, "TrustReady", ("True", "Issued"))?;
    let is_met = || {
        let wait = ["wait", "-n", NAMESPACE, "--for=condition=TrustReady", "--timeout=0", "overlaynode", name];
        Ok::<_, anyhow::Error>(world.admin().try_run(&wait, None)?.ok)
    };
    ensure!(is_met()?, "the condition is about the current spec");
    world.operator.borrow_mut().stop()?;
    world.admin().run(&["scale", "-n", NAMESPACE, "overlaynode", name, "--replicas=2"])?;
    let rows = table(world, &["overlaynodes", name, "-o", "wide"])?;
    let is_outdated = !is_met()?;
    world.operator.borrow_mut().start()?;
    ensure!(rows[1].ends_with(&["2".to_owned(), "1".to_owned()]), "{rows:?}");
    ensure!(is_outdated, "kubectl wait accepts a condition of the previous spec");
    world.observed(NAMESPACE, name)?;
    Ok(())
}

/// The cells that `kubectl get` prints, with `<age>` instead of the age.
fn table(world: &World, arguments: &[&str]) -> Result<Vec<Vec<String>>> {
    let text = world.admin().run(&[&["get", "-n", NAMESPACE], arguments].concat())?;
    let header = text.lines().next().context("kubectl printed nothing")?;
    // A column begins where its title begins. Cells may contain spaces, titles do not.
    let starts: Vec<usize> = (0..header.len())
        .filter(|&at| header.as_bytes()[at] != b' ' && (at == 0 || header.as_bytes()[at - 1] == b' '))
        .collect();
    let cell = |line: &str, column: usize| {
        let end = starts.get(column + 1).copied().unwrap_or(line.len()).min(line.len());
        line.get(starts[column]..end).unwrap_or_default().trim().to_owned()
    };
    let mut rows: Vec<Vec<String>> =
        text.lines().map(|line| (0..starts.len()).map(|column| cell(line, column)).collect()).collect();
    let age = rows[0].iter().position(|title| title == "AGE").context("no column AGE")?;
    for row in rows.iter_mut().skip(1) {
        ensure!(row[age].starts_with(|c: char| c.is_ascii_digit()), "not an age: {row:?}");
        row[age] = "<age>".to_owned();
    }
    Ok(rows)
}

/// `overlay-daemon check` accepts the files of the ConfigMap for every pod, and rejects a broken one.
pub(crate) fn daemons_accept_their_configuration(world: &World) -> Result<()> {
    let name = example(world)?;
    let config = world.admin().must_get(NAMESPACE, "configmap", &format!("{name}-config"))?;
    let files = config["data"].as_object().context("the ConfigMap has no data")?;
    let folder = world.plane.folder().join("mounted");
    fs::create_dir_all(&folder)?;
    for (file, text) in files {
        fs::write(folder.join(file), text.as_str().context("a file is not text")?)?;
    }
    let node = world.admin().must_get(NAMESPACE, "overlaynode", &name)?;
    let replicas = node["spec"]["replicas"].as_u64().context("no replicas")?;
    assert_eq!(files.len() as u64, replicas + 1, "overlay.toml and one peers file a pod: {:?}", files.keys());
    for ordinal in 0..replicas {
        let peers = format!("peers-{name}-{ordinal}.toml");
        let (passed, output) = check(&folder, &peers)?;
        ensure!(passed, "{peers}: {output}");
        for other in (0..replicas).filter(|other| *other != ordinal) {
            let address = format!("{name}-{other}.{name}-peers.{NAMESPACE}.svc:");
            ensure!(output.contains(&address), "{peers} does not contain {address}: {output}");
        }
    }
    let broken = folder.join("overlay.toml");
    fs::write(&broken, format!("{}\n[nonsense]\n", fs::read_to_string(&broken)?))?;
    let (passed, output) = check(&folder, &format!("peers-{name}-0.toml"))?;
    ensure!(!passed && output.contains("nonsense"), "a broken file was accepted: {output}");
    Ok(())
}

pub(crate) fn check(folder: &Path, peers: &str) -> Result<(bool, String)> {
    let output = programs::daemon()?
        .arg("check")
        .arg("--config")
        .arg(folder.join("overlay.toml"))
        .arg("--peers")
        .arg(folder.join(peers))
        .output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
}

/// `overlay-operator token create --namespace` signs with the installation's token root: the keys in
/// the OverlayNode's Secret verify the token. Errors name the option and the cause.
pub(crate) fn token_create_uses_the_installations_root(world: &World) -> Result<()> {
    let namespace = "tokens";
    let name = "mesh";
    world.apply_node(namespace, name, "{replicas: 1, auth: {clients: [{name: collector, publish: [news]}]}}")?;
    world.settled(namespace, name)?;
    let node = world.admin().run(&["get", "-n", namespace, "overlaynode", name, "-o", "yaml"])?;
    let manifest = world.plane.folder().join("overlaynode.yaml");
    fs::write(&manifest, node)?;
    let create = |by: &Kubectl, from: &str, more: &[&str]| create_token(by, &manifest, from, more);

    let minted = create(world.admin(), operator::NAMESPACE, &["--client", "collector"])?;
    ensure!(minted.status.success() && minted.stderr.is_empty(), "{minted:?}");
    let token = world.plane.folder().join("minted");
    let keys = world.plane.folder().join("token-keys.json");
    fs::write(&token, &minted.stdout)?;
    let template = r#"-o=go-template={{index .data "token-keys.json" | base64decode}}"#;
    let own = world.admin().run(&["get", "-n", namespace, "secret", &format!("{name}-token"), template])?;
    fs::write(&keys, own)?;
    let (holds, said) = inspect(&token, &keys)?;
    ensure!(holds, "{said}");
    for part in [
        "signature  valid",
        &format!("spiffe://overlay.local/ns/{namespace}/overlaynode/{name}"),
        &format!("spiffe://overlay.local/ns/{namespace}/client/{name}.collector"),
    ] {
        ensure!(said.contains(part), "no {part}: {said}");
    }
    fs::write(&keys, Authority::new()?.jwks())?;
    ensure!(!inspect(&token, &keys)?.0, "the keys of another root verify it");

    let account = world.admin().run(&["create", "token", "-n", namespace, "default"])?;
    let stranger = world.plane.with_token("stranger", account.trim())?;
    let secret = "Secret overlay-token-root:";
    for (by, from, more, parts) in [
        (world.admin(), operator::NAMESPACE, &["--name", "none"][..], &["--name: no OverlayNode none", name][..]),
        (world.admin(), "nowhere", &[], &["--namespace nowhere", secret, "is the operator installed"]),
        (world.admin(), namespace, &[], &["--namespace tokens", secret, "is the operator installed"]),
        (&stranger, operator::NAMESPACE, &[], &["--namespace overlay-system", secret, "forbidden"]),
    ] {
        let refused = create(by, from, more)?;
        let said = String::from_utf8(refused.stderr)?;
        ensure!(refused.status.code() == Some(1) && refused.stdout.is_empty(), "{from} {more:?}: {said}");
        ensure!(parts.iter().all(|part| said.contains(part)), "{from} {more:?}: {said}");
    }
    Ok(())
}

fn create_token(by: &Kubectl, manifest: &Path, namespace: &str, more: &[&str]) -> Result<Output> {
    let mut command = programs::operator()?;
    command.args(["token", "create", "--publish", "news", "--namespace", namespace]);
    command.args(more).arg("--file").arg(manifest).env("KUBECONFIG", by.kubeconfig());
    Ok(command.stdin(Stdio::null()).output()?)
}

/// `overlay-daemon token inspect --keys`: whether the signature is valid, and the output.
fn inspect(token: &Path, keys: &Path) -> Result<(bool, String)> {
    let mut command = programs::daemon()?;
    let output = command.args(["token", "inspect"]).arg(token).arg("--keys").arg(keys).output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
}

/// A drained node evicts the next daemon when the previous one is ready again elsewhere.
pub(crate) fn a_drain_evicts_one_daemon_at_a_time(world: &World) -> Result<()> {
    let namespace = "drained";
    let name = "mesh";
    world.apply_node(namespace, name, "{replicas: 3}")?;
    let set = world.settled(namespace, name)?[&format!("StatefulSet/{name}")].clone();
    let spread = set["spec"]["template"]["spec"]["topologySpreadConstraints"].as_array().context("no constraints")?;
    let over: Vec<_> = spread.iter().map(|one| (&one["topologyKey"], &one["whenUnsatisfiable"])).collect();
    let anyway = json!("ScheduleAnyway");
    assert_eq!(over, [(&json!("kubernetes.io/hostname"), &anyway)]);

    let evict = |pod: &str| {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod, "namespace": namespace },
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/eviction");
        world.admin().try_run(&["create", "--raw", &path, "-f", "-"], Some(&eviction.to_string()))
    };
    let all_ready = || {
        wait::until("the budget to allow an eviction", || {
            world.mark_ready(namespace, name)?;
            let budget = world.admin().must_get(namespace, "poddisruptionbudget", name)?;
            let healthy = budget["status"]["currentHealthy"] == 3 && budget["status"]["disruptionsAllowed"] == 1;
            Ok(if healthy { Poll::Ready(()) } else { Poll::Pending(budget["status"].to_string()) })
        })
    };
    all_ready()?;
    let first = evict("mesh-0")?;
    ensure!(first.ok, "{}", first.stderr);
    let second = evict("mesh-1")?;
    ensure!(!second.ok && second.stderr.contains("disruption budget"), "{second:?}");
    all_ready()?;
    let second = evict("mesh-1")?;
    ensure!(second.ok, "{}", second.stderr);
    Ok(())
}

/// OpenShift rejects pods that set a user id outside the range of their namespace.
pub(crate) fn openshift_assigns_the_users_of_pods(world: &World) -> Result<()> {
    let namespace = "openshift";
    let name = "mesh";
    let security = |children: &BTreeMap<String, Value>| {
        children[&format!("StatefulSet/{name}")]["spec"]["template"]["spec"]["securityContext"].clone()
    };
    let ids = |security: &Value| ["runAsUser", "runAsGroup", "fsGroup"].map(|field| security[field].clone());
    world.apply_node(namespace, name, "{replicas: 1}")?;
    assert_eq!(ids(&security(&world.settled(namespace, name)?)), [65_532, 65_532, 65_532].map(|id| json!(id)));

    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "securitycontextconstraints.security.openshift.io" },
        "spec": {
            "group": "security.openshift.io", "scope": "Cluster",
            "names": { "kind": "SecurityContextConstraints", "plural": "securitycontextconstraints" },
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            }],
        },
    });
    world.admin().run_with(&["create", "-f", "-"], Some(&crd.to_string()))?;
    wait::until("the pods to have no user", || {
        // Any change of an owned object triggers a reconciliation.
        world.admin().run(&["annotate", "-n", namespace, "statefulset", name, "example.com/touched=yes"])?;
        world.admin().run(&["annotate", "-n", namespace, "statefulset", name, "example.com/touched-"])?;
        let security = security(&world.children(namespace, name)?);
        assert_eq!(security["runAsNonRoot"], true);
        let is_assigned = ids(&security).iter().all(Value::is_null);
        Ok(if is_assigned { Poll::Ready(()) } else { Poll::Pending(security.to_string()) })
    })?;

    // The CRD describes all fields of pods.
    let options = ["--api-versions", "security.openshift.io/v1", "--set", "crd.install=false"];
    let chart = operator::helm_template(&world.plane, &options)?;
    // The policy for sidecars reads these fields of a pod, and names them in a message. Nothing may set them.
    let sets = |field: &str| chart.replace('"', "").contains(&format!("{field}:"));
    ensure!(chart.contains("runAsNonRoot: true"), "{chart}");
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        ensure!(!sets(field), "the chart sets {field}");
    }
    Ok(())
}

/// The namespace enforces the restricted Pod Security Standard, so existing pods comply with it.
pub(crate) fn pods_are_restricted(world: &World) -> Result<()> {
    let name = example(world)?;
    let selector = format!("overlay.rustyonions.io/name={name}");
    let text = world.admin().run(&["get", "pods", "-n", NAMESPACE, "-l", &selector, "-o", "json"])?;
    let pods: Value = serde_json::from_str(&text)?;
    let pods = pods["items"].as_array().context("no list")?;
    ensure!(!pods.is_empty(), "there are no pods");
    for pod in pods {
        assert_eq!(pod["spec"]["automountServiceAccountToken"], false);
        ensure!(pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/readyz?joined", "{pod}");
    }
    Ok(())
}

pub(crate) fn an_unchanged_mesh_causes_no_writes(world: &World) -> Result<()> {
    let name = example(world)?;
    causes_no_writes(world, NAMESPACE, &name)
}

/// Checks that the operator writes nothing when it reconciles an unchanged OverlayNode again.
///
/// The counter of writes covers all meshes, and any of them may still be settling. So this waits for several
/// reconciliations in a row without a write. An operator that writes in each reconciliation never gets there.
pub(crate) fn causes_no_writes(world: &World, namespace: &str, name: &str) -> Result<()> {
    const QUIET_RECONCILIATIONS: usize = 5;
    let operator = world.operator.borrow();
    let mut touches = 0;
    wait::until("reconciliations without a write", || {
        let writes_before = operator.metric("overlay_operator_writes_total")?;
        for _ in 0..QUIET_RECONCILIATIONS {
            let reconciles = operator.metric("overlay_operator_reconciles_total")?;
            // Any change of an owned object triggers a reconciliation.
            touches += 1;
            let annotation = format!("example.com/touched={touches}");
            world.admin().run(&["annotate", "-n", namespace, "statefulset", name, &annotation, "--overwrite"])?;
            let before = world.versions(namespace, name)?;
            wait::until_true("another reconciliation", || {
                Ok(operator.metric("overlay_operator_reconciles_total")? > reconciles)
            })?;
            let writes = operator.metric("overlay_operator_writes_total")? - writes_before;
            let after = world.versions(namespace, name)?;
            // A later attempt would hide a write that the operator makes only once.
            if touches == 1 {
                assert_eq!(after, before);
            }
            if writes > 0.0 || after != before {
                return Ok(Poll::Pending(format!("{writes} writes, and the versions {after:?} after {before:?}")));
            }
        }
        Ok(Poll::Ready(()))
    })
}

pub(crate) fn kubectl_scale_works(world: &World) -> Result<()> {
    let namespace = "scale";
    let name = "scaled";
    world.apply_node(namespace, name, "{replicas: 2}")?;
    world.settled(namespace, name)?;
    for replicas in [4_u64, 1] {
        world.admin().run(&["scale", "-n", namespace, "overlaynode", name, &format!("--replicas={replicas}")])?;
        let children = world.settled(namespace, name)?;
        assert_eq!(children[&format!("StatefulSet/{name}")]["spec"]["replicas"], replicas);
        let files = children[&format!("ConfigMap/{name}-config")]["data"].as_object().context("no data")?;
        assert_eq!(files.keys().filter(|file| file.starts_with("peers-")).count() as u64, replicas);
        let path = format!("/apis/overlay.rustyonions.io/v1alpha1/namespaces/{namespace}/overlaynodes/{name}/scale");
        let scale: Value = serde_json::from_str(&world.admin().run(&["get", "--raw", &path])?)?;
        assert_eq!((&scale["spec"]["replicas"], &scale["status"]["replicas"]), (&json!(replicas), &json!(replicas)));
        let selector = scale["status"]["selector"].as_str().context("no selector")?;
        let pods = world.admin().run(&["get", "pods", "-n", namespace, "-l", selector, "-o", "name"])?;
        assert_eq!(pods.lines().count() as u64, replicas, "{pods}");
    }
    let refused = world.admin().try_run(&["scale", "-n", namespace, "overlaynode", name, "--replicas=1001"], None)?;
    ensure!(!refused.ok && refused.stderr.contains("spec.replicas"), "{}", refused.stderr);
    Ok(())
}

pub(crate) fn objects_are_deleted_with_their_overlay_node(world: &World) -> Result<()> {
    let namespace = "collected";
    let name = "gone";
    world.apply_node(namespace, name, "{replicas: 2}")?;
    world.settled(namespace, name)?;
    world.admin().run(&["delete", "-n", namespace, "overlaynode", name, "--timeout=300s"])?;
    // The garbage collector discovers new kinds every 30 s.
    wait::until("the objects to be deleted", || {
        let children = world.children(namespace, name)?;
        Ok(if children.is_empty() { Poll::Ready(()) } else { Poll::Pending(format!("{:?}", children.keys())) })
    })
}

/// Gossip settings reach running pods through their volumes, and an annotation triggers the kubelet.
/// The drain delay needs a restart.
pub(crate) fn only_some_changes_restart_pods(world: &World) -> Result<()> {
    let namespace = "live";
    let name = "mesh";
    let annotations = || -> Result<Vec<Value>> {
        let text = world.admin().run(&["get", "pods", "-n", namespace, "-o", "json"])?;
        let pods: Value = serde_json::from_str(&text)?;
        let pods = pods["items"].as_array().cloned().unwrap_or_default();
        Ok(pods
            .iter()
            .map(|pod| pod["metadata"]["annotations"]["overlay.rustyonions.io/config-hash"].clone())
            .collect())
    };
    let generation = || {
        Ok::<_, anyhow::Error>(
            world.admin().must_get(namespace, "statefulset", name)?["metadata"]["generation"].clone(),
        )
    };
    let annotated = |what: &str, differs: &[Value]| {
        wait::until_true(what, || {
            let now = annotations()?;
            Ok(now.len() == 2 && now.iter().all(|one| one.is_string() && !differs.contains(one)))
        })
    };

    world.apply_node(namespace, name, "{replicas: 2}")?;
    world.settled(namespace, name)?;
    annotated("the pods to be annotated", &[])?;
    let set = generation()?;
    let first = annotations()?;
    world.apply_node(namespace, name, "{replicas: 2, gossip: {fanout: 2}}")?;
    annotated("the pods to be annotated again", &first)?;
    let config = world.admin().must_get(namespace, "configmap", "mesh-config")?;
    ensure!(config["data"]["overlay.toml"].as_str().is_some_and(|text| text.contains("fanout = 2")), "{config}");
    ensure!(generation()? == set, "the StatefulSet was changed");
    world.apply_node(namespace, name, "{replicas: 2, gossip: {fanout: 2}, drain: {delay: 1s}}")?;
    wait::until_true("the pods to be restarted", || Ok(generation()? != set))
}
