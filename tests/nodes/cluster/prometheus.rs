//! The monitors of the chart, with the Prometheus operator: Prometheus scrapes every daemon and operator (I-10, C-5).

use anyhow::{Context, Result, ensure};
use overlay_tests::cluster::prometheus::{self, query};
use overlay_tests::wait::Poll;

use super::applications::{CURL, template};
use super::world::{APPS, SYSTEM, World};

/// Metrics that every daemon must have, and their labels.
const REQUIRED: &[(&str, &[&str])] = &[
    ("overlay_inflight", &["peer"]),
    ("overlay_rejected_total", &["reason"]),
    ("overlay_gossip_frames_total", &["dir"]),
    ("request_latency_seconds_bucket", &["route", "le"]),
    ("session_open_total", &[]),
    ("session_close_total", &[]),
];

pub(crate) fn scrapes_daemons_and_operators(world: &World) -> Result<()> {
    prometheus::install(world)?;
    let chart = World::file("charts/overlay-operator");
    world.cluster.helm(&[
        "upgrade",
        "overlay-operator",
        &chart,
        "--namespace",
        SYSTEM,
        "--set",
        "monitoring.enabled=true",
        "--set",
        "monitoring.interval=2s",
        "--wait",
        "--timeout",
        "300s",
    ])?;
    world.wait_ready(APPS, "mesh")?;

    let daemons = world.pods(APPS, "mesh")?;
    world.until("every daemon and operator to be up", || {
        let mut missing: Vec<String> = Vec::new();
        for pod in &daemons {
            if query(world, &format!("up{{namespace=\"{APPS}\",pod=\"{}\"}} == 1", pod.name))?.is_empty() {
                missing.push(pod.name.clone());
            }
        }
        if query(world, &format!("up{{namespace=\"{SYSTEM}\"}} == 1"))?.len() < 2 {
            missing.push("the operators".to_owned());
        }
        Ok(if missing.is_empty() { Poll::Ready(()) } else { Poll::Pending(format!("not up: {missing:?}")) })
    })?;

    for (name, labels) in REQUIRED {
        let series = query(world, &format!("{name}{{namespace=\"{APPS}\"}}"))?;
        for pod in &daemons {
            let of_pod = series.iter().find(|one| one["metric"]["pod"] == *pod.name);
            let metric = &of_pod.with_context(|| format!("{name} of {} is missing", pod.name))?["metric"];
            ensure!(metric["amnesia"] == "on", "{name} has another label amnesia: {metric}");
            for label in *labels {
                ensure!(metric[*label].is_string(), "{name} has no label {label}: {metric}");
            }
        }
    }
    ensure!(!query(world, "overlay_operator_leader == 1")?.is_empty(), "no metric of the operator");
    Ok(())
}

/// Every query of the dashboard has a result, and every metric of an alert exists.
pub(crate) fn answers_dashboard_and_alerts(world: &World) -> Result<()> {
    let patch = r#"{"spec":{"sidecar":{"metricsPort":9581}}}"#;
    world.kubectl(&format!("patch overlaynode mesh -n {APPS} --type=merge -p {patch}"))?;
    let mut pod = template(&format!("{CURL} --rate 1/s -d hello \"$OVERLAY_URL/topics/news[1-9999]\""));
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    pod["metadata"]["name"] = "monitored".into();
    world.until("new sidecars to have the port", || {
        let create = ["create", "-n", APPS, "--dry-run=server", "-o", "json", "-f", "-"];
        let admitted = world.admin().run_with(&create, Some(&pod.to_string()))?;
        Ok(if admitted.contains("overlay-metrics") { Poll::Ready(()) } else { Poll::Pending(admitted) })
    })?;
    world.admin().apply(APPS, &pod.to_string())?;

    prometheus::answers_dashboard(world)?;
    // The first is a label. No relay runs here: the tier `postgresql` evaluates its alert with a real one.
    let exempt = ["overlay_rustyonions_io_name", "overlay_relay_ready"];
    for alert in prometheus::evaluates_alerts(world)? {
        let words = alert.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for metric in words.filter(|word| word.starts_with("overlay_") && !exempt.contains(word)) {
            prometheus::wait_for(world, metric)?;
        }
    }
    world.kubectl(&format!("delete pod monitored -n {APPS}")).map(drop)
}
