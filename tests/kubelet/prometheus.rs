//! The monitors of the chart, with the Prometheus operator: Prometheus scrapes every daemon and operator (I-10, C-5).

use anyhow::{Context, Result, ensure};
use overlay_tests::wait::Poll;
use serde_json::Value;

use crate::applications::{CURL, template};
use crate::world::{APPS, SYSTEM, World};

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
    install(world)?;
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
        "90s",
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
    (pod["apiVersion"], pod["kind"], pod["metadata"]["name"]) = ("v1".into(), "Pod".into(), "monitored".into());
    world.until("new sidecars to have the port", || {
        let create = ["create", "-n", APPS, "--dry-run=server", "-o", "json", "-f", "-"];
        let admitted = world.admin().run_with(&create, Some(&pod.to_string()))?;
        Ok(if admitted.contains("overlay-metrics") { Poll::Ready(()) } else { Poll::Pending(admitted) })
    })?;
    world.admin().apply(APPS, &pod.to_string())?;

    let dashboard = world.admin().must_get(SYSTEM, "configmap", "overlay-operator-dashboard")?;
    let dashboard: Value = dashboard["data"]["overlay.json"].as_str().context("no dashboard")?.parse()?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let mut queries: Vec<&str> = targets.filter_map(|target| target["expr"].as_str()).collect();
    let variables = items(&dashboard["templating"]["list"]).filter_map(|variable| variable["query"].as_str());
    queries.extend(variables.filter_map(|query| Some(query.strip_prefix("label_values(")?.rsplit_once(',')?.0)));
    let rule = world.admin().must_get(SYSTEM, "prometheusrule", "overlay-operator")?;
    let alerts: Vec<&str> =
        items(&rule["spec"]["groups"][0]["rules"]).filter_map(|rule| rule["expr"].as_str()).collect();
    ensure!(queries.len() > 20 && alerts.len() > 10);
    let words = alerts.iter().flat_map(|alert| alert.split(['(', ')', '[', ' ']));
    queries.extend(words.filter(|word| word.starts_with("overlay_") && *word != "overlay_rustyonions_io_name"));
    for text in queries {
        let text = text.replace("$namespace", APPS).replace("$mesh", "mesh").replace("$__rate_interval", "1m");
        world.until(&text, || {
            let has_number = query(world, &text)?.iter().any(|series| series["value"][1] != "NaN");
            Ok(if has_number { Poll::Ready(()) } else { Poll::Pending("no result".to_owned()) })
        })?;
    }
    world.until("every alert to be evaluated", || {
        let answer = get(world, "rules")?;
        let healthy = items(&answer["groups"][0]["rules"]).filter(|rule| rule["health"] == "ok").count();
        Ok(if healthy == alerts.len() { Poll::Ready(()) } else { Poll::Pending(answer.to_string()) })
    })?;
    world.kubectl(&format!("delete pod monitored -n {APPS}")).map(drop)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn install(world: &World) -> Result<()> {
    let ours = |name: &str| world.cluster.programs().program(name);
    for (image, program) in [
        ("localhost/prometheus-operator:1", ours("prometheus-operator")),
        ("localhost/prometheus-config-reloader:1", ours("prometheus-config-reloader")),
        ("localhost/prometheus:1", ours("prometheus")),
    ] {
        world.cluster.load(image, &[program])?;
    }
    let crds = ours("prometheus-operator-crd").canonicalize().context("the Prometheus operator's CRDs")?;
    // Their schemas are too long for the annotation of a client-side apply.
    world.kubectl(&format!("apply --server-side -f {}", crds.display()))?;
    world.kubectl(&format!("wait --for=condition=Established --timeout=60s -f {}", crds.display()))?;
    // Neither conda-forge's program nor one that is compiled here knows its version. Only version 3 has this flag.
    let help = std::process::Command::new(ours("prometheus")).arg("--help").output()?;
    let is_3 = String::from_utf8([help.stdout, help.stderr].concat())?.contains("--[no-]agent");
    let version = if is_3 { "v3.5.0" } else { "v2.34.0" };
    world.admin().apply("monitoring", &include_str!("prometheus.yaml").replace("VERSION", version))?;
    world.kubectl("rollout status -n monitoring deployment/prometheus-operator --timeout=90s")?;
    world.until("Prometheus", || {
        let set = world.admin().get("monitoring", "statefulset", "prometheus-one")?;
        let ready = set.is_some_and(|set| set["status"]["readyReplicas"] == 1);
        Ok(if ready { Poll::Ready(()) } else { Poll::Pending(world.state("monitoring")) })
    })
}

/// Runs an instant query, through the API server.
fn query(world: &World, expression: &str) -> Result<Vec<Value>> {
    let escaped: String = expression
        .bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect();
    Ok(get(world, &format!("query?query={escaped}"))?["result"].as_array().context("no result")?.clone())
}

/// The data of an answer of Prometheus' API.
fn get(world: &World, route: &str) -> Result<Value> {
    let path = format!("/api/v1/namespaces/monitoring/services/prometheus-operated:web/proxy/api/v1/{route}");
    Ok(world.admin().run(&["get", "--raw", &path])?.parse::<Value>()?["data"].take())
}
