//! Admission and `inject` take over a pod's own volume in the same way, and `inject` can undo that.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::injection::{agreed, by_command, pod_with, yaml};
use super::sidecars::{admitted, inject, injected};
use super::world::World;

const PLAIN: &str = "configMap: {name: app}";
const MIXED: &str = "projected: {sources: [{secret: {name: app}}, {configMap: {name: app}}]}";
const WHOLE: &str = "{name: own, mountPath: /etc/app/}";
const FILE: &str = "{name: own, mountPath: /etc/app.ini, subPath: app.ini}";
const FOLLOWERS: &str = "overlay-files-0";
const LATEST: &str = "rollout: {newTemplates: Latest}";

pub(crate) fn spec(source: &str, application: &str) -> String {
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

/// Applies a mesh with a rollout, and waits until new pods start with the stable copy.
pub(crate) fn apply_stable(world: &World, namespace: &str, mesh: &str, application: &str) -> Result<()> {
    world.namespace(namespace)?;
    world.admin().apply(namespace, "{apiVersion: v1, kind: ConfigMap, metadata: {name: app}, data: {a: b}}")?;
    world.apply_node(namespace, mesh, &spec("rollout: {newTemplates: Stable}", application))?;
    let names_copy = |node: &Value| node["status"]["sidecar"].to_string().contains("-stable-");
    world.node_where(namespace, mesh, "the stable copy", names_copy).map(drop)
}

/// The variable of the follower with this name.
fn variable<'a>(pod: &'a Value, name: &str) -> Result<&'a Value> {
    let mut variables = pod["spec"]["initContainers"][1]["env"].as_array().into_iter().flatten();
    variables.find(|variable| variable["name"] == name).with_context(|| format!("no {name} in {pod}"))
}

/// What the follower is told about the pod's own volumes.
fn settings(pod: &Value) -> Result<Value> {
    Ok(serde_json::from_str(variable(pod, "OVERLAY_TAKEOVERS")?["value"].as_str().unwrap_or_default())?)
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
    apply_stable(world, namespace, "mesh", &files(""))?;
    apply_stable(world, namespace, "root", &files("user: 0"))?;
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
        ensure!(warnings.contains("remove signal"), "{warnings}");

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

pub(crate) fn with_latest_lets_the_follower_choose(world: &World) -> Result<()> {
    let namespace = "latest";
    let files = "files: [{key: conf}]";
    let node = world.apply_node(namespace, "mesh", &spec(LATEST, files))?;
    let takeover = &node["status"]["sidecar"]["applications"][0]["files"]["takeovers"][0];
    let mut pod = mounting("mesh", PLAIN, &format!("{WHOLE}, {FILE}"))?;
    pod["spec"]["volumes"][1] = yaml(&format!("{{name: other, {MIXED}}}"))?;
    let stored = agreed(world, namespace, &pod)?;
    let volumes = &stored["spec"]["volumes"];
    ensure!(volumes.to_string().matches("mesh-stable-").count() == 1, "{volumes}");
    let added = [
        ("original", "originals", "original"),
        ("latest", "latest", "configMap"),
        ("templates", "templates", "templateList"),
    ];
    for (index, (suffix, folder, field)) in added.into_iter().enumerate() {
        let name = format!("{FOLLOWERS}-{suffix}");
        let source = json!({ "name": takeover[field], "optional": true, "defaultMode": 0o644 });
        assert_eq!(volumes[5 + index], json!({ "name": name, "configMap": source }));
        let mount = json!({ "name": name, "mountPath": format!("/{folder}/0"), "readOnly": true });
        assert_eq!(stored["spec"]["initContainers"][1]["volumeMounts"][2 + index], mount);
    }
    for label in ["pod-template-hash", "controller-revision-hash"] {
        let name = format!("OVERLAY_{}", label.to_uppercase().replace('-', "_"));
        assert_eq!(
            variable(&stored, &name)?["valueFrom"]["fieldRef"]["fieldPath"],
            format!("metadata.labels['{label}']")
        );
    }
    let warnings = round_trip(world, namespace, &pod)?;
    ensure!(warnings.contains("does not confirm") && !warnings.contains("from the kubelet"), "{warnings}");

    // A pod without the volume has nothing to choose from, also if it had one before.
    let without = agreed(world, namespace, &mounting("mesh", "emptyDir: {}", WHOLE)?)?;
    ensure!(!without.to_string().contains("_HASH"), "{without}");
    let (with_latest, _) = by_command(world, namespace, &pod)?;
    let mut edited = with_latest.clone();
    edited["spec"]["volumes"][0] = yaml("{name: own, emptyDir: {}}")?;
    let edited = by_command(world, namespace, &edited)?.0.to_string();
    ensure!(!edited.contains("_HASH") && !edited.contains("overlay-files-0-"), "{edited}");

    // `inject` follows the field in both directions.
    apply_stable(world, namespace, "mesh", files)?;
    let (with_stable, _) = by_command(world, namespace, &with_latest)?;
    assert_eq!(with_stable, by_command(world, namespace, &pod)?.0);
    world.apply_node(namespace, "mesh", &spec(LATEST, files))?;
    assert_eq!(by_command(world, namespace, &with_stable)?.0, with_latest);
    Ok(())
}

/// A mesh with two ConfigMaps, of which the second entry's has `Latest`.
fn spec_with_two() -> String {
    format!(
        "{{replicas: 0, values: {{configMaps: [{{name: app, key: conf, {LATEST}}}, {{name: rules, key: rules}}]}},
        sidecar: {{applications: [{{serviceAccount: default, files: [{{key: rules}}, {{key: conf}}]}}]}}}}"
    )
}

pub(crate) fn with_latest_tells_of_other_inputs(world: &World) -> Result<()> {
    let namespace = "other-inputs";
    world.apply_node(namespace, "mesh", &spec_with_two())?;
    let mut pod = mounting("mesh", PLAIN, &format!("{WHOLE}, {{name: other, mountPath: /other}}"))?;
    for (other, expected) in [
        ("secret: {secretName: tls}", true),
        ("configMap: {name: more}", true),
        ("projected: {sources: [{secret: {name: tls}}]}", true),
        ("projected: {sources: [{serviceAccountToken: {path: token}}]}", false),
        ("projected: {}", false),
        ("configMap: {name: rules}", false),
    ] {
        pod["spec"]["volumes"][1] = yaml(&format!("{{name: other, {other}}}"))?;
        let settings = settings(&agreed(world, namespace, &pod)?)?;
        let latest = json!({ "path": "/latest/1", "templateList": "/templates/1", "hasOtherInputs": expected });
        assert_eq!(
            [&settings[0]["volume"]["latest"], &settings[1]["volume"]["latest"]],
            [&Value::Null, &latest],
            "{other}"
        );
    }
    round_trip(world, namespace, &pod)?;

    pod["spec"]["automountServiceAccountToken"] = true.into();
    let stored = injected(world, namespace, &pod)?;
    ensure!(stored["spec"]["volumes"].to_string().contains("kube-root-ca.crt"), "{stored}");
    assert_eq!(settings(&stored)?[1]["volume"]["latest"]["hasOtherInputs"], false);
    Ok(())
}

/// The pod passes admission again with more mounts, as it does after a webhook.
pub(crate) fn with_later_mounts_creates_their_mount_points(world: &World) -> Result<()> {
    let namespace = "later-mounts";
    world.apply_node(namespace, "mesh", &spec_with_two())?;
    let mut pod = mounting("mesh", PLAIN, &format!("{WHOLE}, {{name: other, mountPath: /other}}"))?;
    pod["spec"]["volumes"][1] = yaml("{name: other, configMap: {name: rules}}")?;
    let mut pod = injected(world, namespace, &pod)?;
    let mut expected = settings(&pod)?;
    for (paths, mount_points) in [
        (&["/etc/app/a", "/etc/app/b/c/", "/etc/application"][..], json!(["b/c/", "a/"])),
        (&[r#"/etc/app/"$(A)"#], json!([r#""$$(A)/"#, "b/c/", "a/"])),
    ] {
        let mounts = pod["spec"]["containers"][0]["volumeMounts"].as_array_mut().context("no mounts")?;
        mounts.extend(paths.iter().map(|path| json!({ "name": "other", "mountPath": path })));
        pod = admitted(world, namespace, &pod)?;
        expected[1]["volume"]["mountPoints"] = mount_points;
        assert_eq!(settings(&pod)?, expected);
    }
    assert_eq!(admitted(world, namespace, &pod)?["spec"], pod["spec"]);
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
    world.apply_node(namespace, "mesh", &spec("rollout: {newTemplates: Stable}", files))?;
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
