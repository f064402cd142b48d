//! From `kubectl apply` to the last of 10 pods on a real node, beside the kubelet's own ConfigMap volume.
//!
//! Each pod has both kinds of folder, for two ConfigMaps. The arrival is seen from outside, in the kubelet's folders, so that
//! the pods cost nothing.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_tests::cluster::world::{APPS, SYSTEM, World};
use overlay_tests::cluster::{applications, reloader};
use overlay_tests::process::Process;
use overlay_tests::{programs, wait};
use serde_json::json;

use super::arrival::{self, Arrival, ensure_equal};
use super::{FILE_BYTES, startup};
use crate::Scale;
use crate::figures::{Figures, print_head};

const PODS: usize = 10;
const IMAGE: &str = "localhost/sleep:1";
const SPEC: &str = "{replicas: 3, values: {configMaps: [{name: ours, key: conf}]},
    sidecar: {applications: [{serviceAccount: default, files: [{key: conf, mountPath: /ours}]}]}}";

/// One way for a ConfigMap to reach the pods.
struct Way {
    name: &'static str,
    config_map: &'static str,
    /// The volume's folder within that of its pod.
    volume: &'static str,
    /// Whether the pods are annotated after each change, which makes the kubelet sync them.
    is_hurried: bool,
    versions_per_round: u32,
}

const WAYS: [Way; 3] = [
    Way {
        name: "overlay-operator",
        config_map: "ours",
        volume: "kubernetes.io~empty-dir/overlay-files-0/live",
        is_hurried: false,
        versions_per_round: 5,
    },
    Way {
        name: "a ConfigMap volume",
        config_map: "theirs",
        volume: "kubernetes.io~configmap/theirs",
        is_hurried: false,
        versions_per_round: 1,
    },
    Way {
        name: "a ConfigMap volume, with pods that are annotated",
        config_map: "theirs",
        volume: "kubernetes.io~configmap/theirs",
        is_hurried: true,
        versions_per_round: 5,
    },
];

pub(super) fn rows(scale: Scale) -> Result<()> {
    ensure!(
        std::env::var("OVERLAY_KUBELET_SYNC").is_ok(),
        "run tests/bench, which gives the kubelet its default period"
    );
    let world = World::start()?;
    let pods = start_pods(&world)?;
    // The root folder of this process shows the mounts of the node.
    let node = *world.cluster.nodes().first().context("no node")?;
    let enter = world.cluster.in_node(node, Path::new("sleep"))?;
    let window = Process::start(
        "sleep",
        Path::new(enter.get_program()),
        &world.cluster.folder().join("sleep.log"),
        |command| {
            command.args(enter.get_args()).arg("infinity");
        },
    )?;
    let kubelet = PathBuf::from(format!("/proc/{}/root/var/lib/kubelet/pods", window.id()));

    println!();
    let from_start = format!("ms from kubectl apply until the last of {PODS} pods has it");
    print_head(&["a file of 100 KiB, by", &from_start, "ms from the API server's answer"]);
    let mut version = 0;
    for way in WAYS {
        let files: Vec<_> =
            pods.iter().map(|uid| kubelet.join(uid).join("volumes").join(way.volume).join("file")).collect();
        wait::until_true("the files of all pods", || Ok(files.iter().all(|file| file.exists())))?;
        let mut since_start = Figures::new();
        let mut since_answer = Figures::new();
        for _ in 0..scale.repeat * way.versions_per_round {
            version += 1;
            let arrival = change(&world, &way, version, &files)?;
            since_start.push(arrival.since_start_ms);
            since_answer.push(arrival.since_output_ms);
        }
        println!("| {} | {since_start:.0} | {since_answer:.0} |", way.name);
    }
    world.kubectl(&format!("delete namespace {APPS}"))?;
    reloader::load_image(&world)?;
    startup::rows(&world, scale)
}

/// Starts a node with the operator, and with the image of the program that reloads its files.
pub(super) fn start_for_reloader() -> Result<World> {
    let world = World::start()?;
    install(&world)?;
    reloader::load_image(&world)?;
    Ok(world)
}

fn install(world: &World) -> Result<()> {
    let chart = World::file("charts/overlay-operator");
    world.cluster.helm(&["install", "overlay-operator", &chart, "--namespace", SYSTEM, "--wait"]).map(drop)
}

/// Returns the UIDs of the pods, once they have their first files.
fn start_pods(world: &World) -> Result<Vec<String>> {
    install(world)?;
    world.cluster.load(IMAGE, &["/usr/bin/sleep".into()])?;
    for name in ["ours", "theirs"] {
        world.admin().apply(APPS, &manifest(name, &content(0)))?;
    }
    world.apply_node(APPS, "mesh", SPEC)?;
    world.wait_ready(APPS, "mesh")?;
    for index in 0..PODS {
        let mut pod = applications::pod("sleep", &format!("app-{index}"), "", "");
        pod["spec"]["volumes"] = json!([{ "name": "theirs", "configMap": { "name": "theirs" } }]);
        let container = &mut pod["spec"]["containers"][0];
        container["image"] = IMAGE.into();
        container["args"] = json!(["infinity"]);
        container["volumeMounts"] = json!([{ "name": "theirs", "mountPath": "/theirs" }]);
        world.create_pod(APPS, &pod)?;
    }
    let waited = world.operator(&format!("wait -n {APPS} configmap/ours --expect {PODS}"))?;
    ensure!(waited.status.success(), "{waited:?}");
    let uids = world.kubectl(&format!(
        "get pods -n {APPS} -l overlay.rustyonions.io/sidecar -o jsonpath={{.items[*].metadata.uid}}"
    ))?;
    Ok(uids.split(' ').map(str::to_owned).collect())
}

fn content(version: u32) -> String {
    format!("{version:08}").repeat(FILE_BYTES / 8)
}

fn manifest(name: &str, content: &str) -> String {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "file": content } })
        .to_string()
}

/// kubectl prints its first line when the API server has answered.
fn change(world: &World, way: &Way, version: u32, files: &[PathBuf]) -> Result<Arrival> {
    let original = world.cluster.folder().join("original");
    let changed = world.cluster.folder().join("changed.json");
    fs::write(&original, content(version))?;
    fs::write(&changed, manifest(way.config_map, &content(version)))?;

    let mut script = format!(r#""$@" -n {APPS} apply -f "$0""#);
    if way.is_hurried {
        script += &format!(
            r#" && "$@" -n {APPS} annotate pods -l overlay.rustyonions.io/sidecar --overwrite version={version}"#
        );
    }
    let kubectl = world.admin().command();
    let mut command = programs::command("sh");
    command.arg("-c").arg(script).arg(changed).arg(kubectl.get_program()).args(kubectl.get_args());
    let arrival = arrival::measure(&mut command, files)?;
    for file in files {
        ensure_equal(&original, file)?;
    }
    Ok(arrival)
}
