//! The fields of a spec that change the pods: scheduling, metadata and overrides.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::mesh;
use super::world::{World, find_condition};

const NAMESPACE: &str = "pod-fields";

/// Every field that is only about pods. The API server adds defaults to most of them.
fn spec() -> Value {
    let restricted = json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
    json!({
        "replicas": 1,
        "resources": { "requests": { "cpu": 0.5, "memory": "128M" } },
        "tolerations": [{ "key": "dedicated", "operator": "Exists" }],
        "affinity": {
            "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [
                { "matchExpressions": [{ "key": "disk", "operator": "In", "values": ["fast", "faster"] }] },
            ] } },
            "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [{
                "weight": 1,
                "podAffinityTerm": {
                    "topologyKey": "rack", "labelSelector": { "matchLabels": { "overlay.rustyonions.io/name": "mesh" } },
                },
            }] },
        },
        "topologySpreadConstraints": [{ "maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule" }],
        "priorityClassName": "system-cluster-critical",
        "podMetadata": { "labels": { "team": "messaging" }, "annotations": { "example.com/note": "mine" } },
        "podOverrides": { "spec": {
            "hostAliases": [{ "ip": "192.0.2.1", "hostnames": ["a.example", "b.example"] }],
            "dnsConfig": { "options": [{ "name": "ndots", "value": "2" }] },
            "hostNetwork": false,
            "initContainers": [{
                "name": "proxy", "image": "proxy:1", "restartPolicy": "Always", "securityContext": restricted,
                "ports": [{ "containerPort": 8080 }, { "containerPort": 8080, "protocol": "UDP" }],
                "tty": false,
                "readinessProbe": { "tcpSocket": { "port": 8080 }, "initialDelaySeconds": 0 },
                "env": [{ "name": "CPUS", "valueFrom": { "resourceFieldRef": { "resource": "limits.cpu" } } }],
            }],
            "containers": [{
                "name": "overlay-daemon",
                "env": [{ "name": "TZ", "value": "UTC" }, { "name": "EMPTY", "value": "" }],
                "livenessProbe": { "initialDelaySeconds": 5 },
                "volumeMounts": [{ "name": "scratch", "mountPath": "/scratch", "readOnly": false }],
            }],
            "volumes": [
                { "name": "scratch", "emptyDir": { "sizeLimit": "1024Mi" } },
                { "name": "names", "downwardAPI": { "items": [
                    { "path": "name", "fieldRef": { "fieldPath": "metadata.name" } },
                ] } },
            ],
        } },
    })
}

pub(crate) fn all_fields_reach_the_stateful_set(world: &World) -> Result<()> {
    let name = "mesh";
    world.apply_node(NAMESPACE, name, &spec().to_string())?;
    let set = world.settled(NAMESPACE, name)?[&format!("StatefulSet/{name}")].clone();
    let template = &set["spec"]["template"];
    let metadata = &template["metadata"];
    assert_eq!(
        (&metadata["labels"]["team"], &metadata["annotations"]["example.com/note"]),
        (&json!("messaging"), &json!("mine"))
    );
    let pod = &template["spec"];
    for field in ["affinity", "tolerations", "priorityClassName"] {
        assert_eq!(pod[field], spec()[field], "{field}");
    }
    let selector =
        json!({ "matchLabels": { "app.kubernetes.io/name": "overlay-daemon", "overlay.rustyonions.io/name": name } });
    let constraints = pod["topologySpreadConstraints"].as_array().context("no constraints")?;
    ensure!(constraints.len() == 1 && constraints[0]["labelSelector"] == selector, "{constraints:?}");
    assert_eq!(pod["initContainers"][0]["name"], "proxy");
    let containers = pod["containers"].as_array().context("no containers")?;
    assert_eq!(containers.len(), 1);
    assert_eq!(containers[0]["resources"]["requests"], json!({ "cpu": "500m", "memory": "128M" }));
    let probe = &containers[0]["livenessProbe"];
    assert_eq!((&probe["initialDelaySeconds"], &probe["httpGet"]["path"]), (&json!(5), &json!("/healthz")));
    overrides_are_merged(pod)?;
    mesh::causes_no_writes(world, NAMESPACE, name)
}

fn overrides_are_merged(pod: &Value) -> Result<()> {
    for field in ["hostAliases", "dnsConfig"] {
        assert_eq!(pod[field], spec()["podOverrides"]["spec"][field], "{field}");
    }
    // The API server adds defaults, drops empty values, and normalises quantities.
    for (list, name, field, expected) in [
        ("/containers/0/env", "TZ", "/value", json!("UTC")),
        ("/containers/0/env", "EMPTY", "", json!({ "name": "EMPTY" })),
        ("/containers/0/volumeMounts", "scratch", "/mountPath", json!("/scratch")),
        ("/initContainers/0/env", "CPUS", "/valueFrom/resourceFieldRef/resource", json!("limits.cpu")),
        ("/volumes", "scratch", "/emptyDir/sizeLimit", json!("1Gi")),
        ("/volumes", "names", "/downwardAPI/items/0/fieldRef/fieldPath", json!("metadata.name")),
    ] {
        let items = pod.pointer(list).and_then(Value::as_array).context(list)?;
        let item = items.iter().find(|item| item["name"] == name).with_context(|| format!("{list} lacks {name}"))?;
        assert_eq!(item.pointer(field), Some(&expected), "{list} {name}");
    }
    Ok(())
}

/// The pods that run are left alone.
pub(crate) fn overrides_that_break_the_daemon_are_refused(world: &World) -> Result<()> {
    let name = "broken";
    world.apply_node(NAMESPACE, name, "{replicas: 1}")?;
    let set = world.settled(NAMESPACE, name)?[&format!("StatefulSet/{name}")].clone();
    world.apply_node(NAMESPACE, name, "{replicas: 1, podOverrides: {spec: {hostPID: true}}}")?;
    let node = world.condition(NAMESPACE, name, "Stalled", ("True", "InvalidSpec"))?;
    let message = find_condition(&node, "Stalled").context("no condition Stalled")?["message"].to_string();
    ensure!(message.contains("spec.podOverrides.spec.hostPID: cannot be changed"), "{message}");
    assert_eq!(world.admin().must_get(NAMESPACE, "statefulset", name)?["spec"], set["spec"]);
    Ok(())
}

/// The API server takes this size for 1G, but its exponent is beyond what the operator reads.
pub(crate) fn an_unreadable_size_stalls_only_its_own_mesh(world: &World) -> Result<()> {
    let name = "unreadable";
    world.apply_node(NAMESPACE, name, "{replicas: 1}")?;
    world.settled(NAMESPACE, name)?;
    let config = || world.admin().must_get(NAMESPACE, "configmap", &format!("{name}-config"));
    let before = config()?;
    world.apply_node(NAMESPACE, name, "{replicas: 1, limits: {memory: '0.0000000001e19'}}")?;
    let node = world.condition(NAMESPACE, name, "Stalled", ("True", "InvalidSpec"))?;
    let message = find_condition(&node, "Stalled").context("no condition Stalled")?["message"].to_string();
    ensure!(message.contains("spec.limits.memory: must be a size"), "{message}");
    assert_eq!(config()?["data"], before["data"]);
    world.apply_node(NAMESPACE, "bystander", "{replicas: 1}")?;
    world.settled(NAMESPACE, "bystander")?;
    Ok(())
}
