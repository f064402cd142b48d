//! Admission and `inject` take over a pod's own volume in the same way, and `inject` can undo that.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::injection::{agreed, by_command, pod_with, yaml};
use crate::sidecars::{admitted, inject};
use crate::world::World;

const PLAIN: &str = "configMap: {name: app}";
const MIXED: &str = "projected: {sources: [{secret: {name: app}}, {configMap: {name: app}}]}";
const WHOLE: &str = "{name: own, mountPath: /etc/app/}";
const FILE: &str = "{name: own, mountPath: /etc/app.ini, subPath: app.ini}";
const FOLLOWERS: &str = "overlay-files-0";

fn spec(source: &str, application: &str) -> String {
    format!(
        "{{replicas: 0, values: {{configMaps: [{{name: app, key: conf, {source}}}]}},
        sidecar: {{applications: [{{serviceAccount: default, {application}}}]}}}}"
    )
}

/// A pod with the volume `own`, which two of its containers mount like this.
fn mounting(mesh: &str, volume: &str, mounts: &str) -> Result<Value> {
    let mut pod = pod_with(mesh, "{requests: {cpu: 1}}")?;
    pod["spec"]["volumes"] = yaml(&format!("[{{name: own, {volume}}}, {{name: other, emptyDir: {{}}}}]"))?;
    for kind in ["containers", "initContainers"] {
        pod["spec"][kind][0]["volumeMounts"] = yaml(&format!("[{mounts}]"))?;
    }
    Ok(pod)
}

/// Returns the warnings of `inject`, after checking that a second run changes nothing, and one without the label undoes all.
fn round_trip(world: &World, namespace: &str, pod: &Value) -> Result<String> {
    let (mut injected, warnings) = by_command(world, namespace, pod)?;
    assert_eq!(by_command(world, namespace, &injected)?.0, injected);
    injected["metadata"]["labels"] = json!({});
    let mut undone = by_command(world, namespace, &injected)?.0;
    undone["metadata"]["labels"] = pod["metadata"]["labels"].clone();
    assert_eq!(undone, *pod);
    Ok(warnings)
}

pub(crate) fn of_the_volumes_of_charts(world: &World) -> Result<()> {
    let namespace = "takeovers";
    world.apply_node(namespace, "mesh", &spec("", "files: [{key: conf}, {key: rules, mountPath: /etc/app/rules}]"))?;
    world.apply_node(namespace, "path", &spec("", "files: [{key: conf, mountPath: /etc/app}]"))?;
    let items =
        r#"configMap: {name: app, optional: true, items: [{key: a, path: 'é/"$(A)\', mode: 365}, {key: b, path: b}]}"#;
    let nested = "{name: own, mountPath: /etc/app, readOnly: false}, {name: other, mountPath: /etc/app/more}";
    for (mesh, volume, mounts, mounted, warning) in [
        ("mesh", PLAIN, WHOLE, FOLLOWERS, ""),
        ("mesh", items, nested, FOLLOWERS, ""),
        ("path", "projected: {sources: [{configMap: {name: app}}]}", nested, FOLLOWERS, ""),
        ("mesh", PLAIN, FILE, "own", "each change needs a restart"),
        ("path", PLAIN, "{name: own, mountPath: /etc/config}", "own", "remove mountPath"),
        ("mesh", MIXED, WHOLE, "own", "a volume without other sources"),
        ("mesh", "configMap: {name: app, defaultMode: 256}", WHOLE, "own", "set securityContext.fsGroup"),
        ("mesh", "configMap: {name: app-7hf2c9kt4b}", WHOLE, "own", "disableNameSuffixHash"),
        ("mesh", "configMap: {name: app, defaultMode: 484}", WHOLE, "own", "0755"),
        ("mesh", "emptyDir: {}", WHOLE, "own", "does not mount ConfigMap app"),
    ] {
        let pod = mounting(mesh, volume, mounts)?;
        let spec = &agreed(world, namespace, &pod)?["spec"];
        for container in [&spec["containers"][0], &spec["initContainers"][2]] {
            assert_eq!(container["volumeMounts"][0]["name"], mounted, "{volume} {mounts}");
        }
        let creates_rules = spec["initContainers"][1]["env"].to_string().contains("rules/");
        assert_eq!(creates_rules, mesh == "mesh" && mounted == FOLLOWERS);
        assert_eq!(spec["initContainers"][0]["resources"]["requests"]["memory"], "8Mi");
        let warnings = round_trip(world, namespace, &pod)?;
        ensure!(warnings.contains(warning) && warnings.is_empty() == warning.is_empty(), "{volume}: {warnings}");
    }
    Ok(())
}

pub(crate) fn with_a_rollout_and_a_signal(world: &World) -> Result<()> {
    let namespace = "signalled";
    let files = |user: &str| format!("files: [{{key: conf, signal: {{name: USR2, process: haproxy, {user}}}}}]");
    world.apply_node(namespace, "mesh", &spec("rollout: {}", &files("")))?;
    world.apply_node(namespace, "root", &spec("rollout: {}", &files("user: 0")))?;
    for (mesh, user) in [("mesh", 99), ("root", 0)] {
        let mut pod = mounting(mesh, PLAIN, &format!("{WHOLE}, {FILE}"))?;
        pod["spec"]["volumes"][1] = yaml(&format!("{{name: other, {MIXED}}}"))?;
        pod["metadata"]["annotations"] = json!({ "checksum/config": "5ea88f16" });
        pod["spec"]["containers"][0]["securityContext"]["runAsUser"] = 99.into();
        let spec = &agreed(world, namespace, &pod)?["spec"];
        assert_eq!(spec["shareProcessNamespace"], true);
        assert_eq!(spec["initContainers"][1]["securityContext"]["runAsUser"], user);
        ensure!(spec["volumes"].to_string().matches(&format!("{mesh}-stable-")).count() == 3, "{spec}");
        let warnings = round_trip(world, namespace, &pod)?;
        ensure!(warnings.contains("checksum/config") && warnings.contains("readinessProbe"), "{warnings}");

        // Up to here, the first pod has met the restricted standard.
        world.admin().run(&[
            "label",
            "namespace",
            namespace,
            "--overwrite",
            "pod-security.kubernetes.io/enforce=privileged",
        ])?;
        pod["spec"]["hostPID"] = true.into();
        let by_policy = admitted(world, namespace, &pod).err().context("the pod is admitted")?.to_string();
        for message in [by_policy, String::from_utf8(inject(world, namespace, &pod.to_string())?.stderr)?] {
            ensure!(message.contains("could reach any process of the node"), "{message}");
        }
    }
    Ok(())
}

pub(crate) fn stays_in_the_namespace_of_the_mesh(world: &World) -> Result<()> {
    let application = "namespace: namesake, files: [{key: conf, mountPath: /etc/app}]";
    world.namespace("namesake")?;
    let node = world.apply_node("lender", "mesh", &spec("", application))?;
    let files = &node["status"]["sidecar"]["applications"][0]["files"];
    ensure!(files.is_object() && files["takeovers"].is_null(), "{node}");
    let refused = inject(world, "namesake", &mounting("mesh.lender", PLAIN, WHOLE)?.to_string())?;
    ensure!(String::from_utf8(refused.stderr)?.contains("where the OverlayNode puts files"));
    Ok(())
}

pub(crate) fn a_signal_that_overrides_the_pod_is_named(world: &World) -> Result<()> {
    let namespace = "overridden";
    let files = "files: [{key: conf, signal: {name: HUP, process: named}}]";
    world.apply_node(namespace, "mesh", &spec("rollout: {}", files))?;
    let mut pod = mounting("mesh", PLAIN, WHOLE)?;
    for is_shared in [true, false] {
        pod["spec"]["shareProcessNamespace"] = is_shared.into();
        let annotations = &agreed(world, namespace, &pod)?["metadata"]["annotations"];
        assert_eq!(annotations["overlay.rustyonions.io/process-sharing"].is_null(), is_shared);
        assert_eq!(round_trip(world, namespace, &pod)?.contains("shareProcessNamespace"), !is_shared);
    }
    world.admin().apply(namespace, &pod.to_string())?;
    world.node_where(namespace, "mesh", "a warning", |node| {
        node["status"]["files"][0]["warnings"].to_string().contains("shareProcessNamespace")
    })?;
    world.admin().run(&["delete", "-n", namespace, "pods,overlaynodes", "--all"]).map(drop)
}
