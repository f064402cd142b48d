//! Many OverlayNodes at once, with a real API server and controller manager. They have no replicas, because there is no
//! kubelet: the operator creates the same objects for them, and they become ready.

mod config_maps;

use std::time::Duration;

use anyhow::{Context, Result};
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::kubectl::Kubectl;
use overlay_tests::operator::Operator;
use overlay_tests::wait;
use serde_json::{Value, json};

const KINDS: &str = "serviceaccounts,secrets,configmaps,services,poddisruptionbudgets,statefulsets";
const WRITES: &str = "overlay_operator_writes_total";
const RECONCILIATIONS: &str = "overlay_operator_reconciles_total";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Table {
    /// Many OverlayNodes without ConfigMaps
    Meshes,
    /// Memory with large ConfigMaps, and with many small ones
    ConfigMaps,
}

pub(crate) fn rows(tables: &[Table], count: u32, idle: Duration) -> Result<()> {
    tables.iter().try_for_each(|table| match table {
        Table::Meshes => mesh_rows(count, idle),
        Table::ConfigMaps => config_maps::rows(),
    })
}

fn mesh_rows(count: u32, idle: Duration) -> Result<()> {
    let node = |index| {
        json!({
            "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode",
            "metadata": { "name": format!("mesh{index}") }, "spec": { "replicas": 0 },
        })
    };
    let nodes: Vec<Value> = (0..count).map(node).collect();
    println!("\n| {count} OverlayNodes | s | operator: CPU s | MiB | reconciliations | writes |");
    println!("| --- | --- | --- | --- | --- | --- |");
    let ([first, ready], objects) = with_operator(&nodes, idle)?;

    let plane = ControlPlane::start()?;
    Operator::install(&plane)?.stop()?;
    let only_nodes = create(plane.admin(), &nodes)?;
    let everything = only_nodes + create(plane.admin(), &objects)?;
    println!(
        "\n| `kubectl create` without an operator | s | the operator, until all have a status | until all are ready |"
    );
    println!("| --- | --- | --- | --- |");
    for (what, seconds) in
        [("the OverlayNodes", only_nodes), (&format!("these and their {} objects", objects.len()), everything)]
    {
        println!("| {what} | {seconds:.1} | {:.2} times that | {:.2} times that |", first / seconds, ready / seconds);
    }
    Ok(())
}

/// Returns the seconds until every OverlayNode has its objects and a status, those until all are ready, and these objects.
/// Only the second figure is steady: Kubernetes' own work on the StatefulSets falls into either phase.
fn with_operator(nodes: &[Value], idle: Duration) -> Result<([f64; 2], Vec<Value>)> {
    let plane = ControlPlane::start()?;
    let operator = Operator::install(&plane)?;
    let admin = plane.admin();
    let process = operator.process()?;
    let began = wait::now();
    let totals = || {
        let seconds = began.elapsed().as_secs_f64();
        let cpu = process.cpu_time()?.as_secs_f64();
        anyhow::Ok([seconds, cpu, operator.metric(RECONCILIATIONS)?, operator.metric(WRITES)?])
    };
    let mut before = totals()?;
    let mut row = |phase: &str| {
        let now = totals()?;
        let [seconds, cpu, reconciliations, writes] = std::array::from_fn(|index| now[index] - before[index]);
        let memory = process.resident_kib()? / 1_024;
        println!("| {phase} | {seconds:.1} | {cpu:.1} | {memory} | {reconciliations} | {writes} |");
        before = now;
        anyhow::Ok(seconds)
    };
    // In parts, because each wait has a deadline.
    let all_have = |metric: &str| {
        (1..=4).try_for_each(|quarters| {
            wait::until_true(metric, || {
                Ok(operator.metric(metric).unwrap_or(0.0) >= (nodes.len() * quarters / 4) as f64)
            })
        })
    };
    create(admin, nodes)?;
    all_have("overlay_operator_overlaynode_trust_ready")?;
    let seconds = row("from `kubectl create` until all have their objects and a status")?;
    all_have("overlay_operator_overlaynode_ready")?;
    let list = admin.run(&["get", KINDS, "-l", "overlay.rustyonions.io/name", "-o", "json"])?;
    let further = row("then until Kubernetes has seen every StatefulSet, and all are ready")?;
    std::thread::sleep(idle);
    row("idle")?;
    println!("\nThe operator's memory was at most {} MiB.", process.peak_kib()? / 1_024);
    let list: Value = list.parse()?;
    Ok(([seconds, seconds + further], list["items"].as_array().context("no list")?.iter().map(manifest).collect()))
}

/// An object without its owner, and without what its cluster has assigned.
fn manifest(object: &Value) -> Value {
    let mut object = object.clone();
    object["metadata"] =
        ["name", "labels", "annotations"].into_iter().map(|key| (key, object["metadata"][key].clone())).collect();
    if object["kind"] == "Service" && object["spec"]["clusterIP"] != "None" {
        object["spec"]["clusterIP"] = Value::Null;
        object["spec"]["clusterIPs"] = Value::Null;
    }
    object
}

/// The seconds that `kubectl create` takes.
fn create(kubectl: &Kubectl, objects: &[Value]) -> Result<f64> {
    let text: String = objects.iter().map(|object| format!("{object}\n")).collect();
    let began = wait::now();
    kubectl.run_with(&["create", "--validate=false", "-f", "-"], Some(&text))?;
    Ok(began.elapsed().as_secs_f64())
}
