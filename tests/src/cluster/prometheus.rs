//! A real Prometheus in the cluster, run by the Prometheus operator.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::world::{APPS, SYSTEM, World};
use crate::programs;
use crate::wait::{self, Poll};

/// Waits until a query has a result.
pub fn wait_for(world: &World, expression: &str) -> Result<()> {
    world.until(expression, || {
        let has_number = query(world, expression)?.iter().any(|series| series["value"][1] != "NaN");
        Ok(if has_number { Poll::Ready(()) } else { Poll::Pending("no result".to_owned()) })
    })
}

/// Waits until every query of the installed dashboard has a result for the example mesh.
pub fn answers_dashboard(world: &World) -> Result<()> {
    let dashboard = world.admin().must_get(SYSTEM, "configmap", "overlay-operator-dashboard")?;
    let dashboard: Value = dashboard["data"]["overlay.json"].as_str().context("no dashboard")?.parse()?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let mut queries: Vec<&str> = targets.filter_map(|target| target["expr"].as_str()).collect();
    let variables = items(&dashboard["templating"]["list"]).filter_map(|variable| variable["query"].as_str());
    queries.extend(variables.filter_map(|query| Some(query.strip_prefix("label_values(")?.rsplit_once(',')?.0)));
    ensure!(queries.len() > 30);
    queries.into_iter().try_for_each(|text| {
        wait_for(world, &text.replace("$namespace", APPS).replace("$mesh", "mesh").replace("$__rate_interval", "1m"))
    })
}

/// Waits until Prometheus has evaluated every installed alert. Returns their expressions.
pub fn evaluates_alerts(world: &World) -> Result<Vec<String>> {
    let list: Value = world.kubectl("get prometheusrules -A -o json")?.parse()?;
    let rules = items(&list["items"]).flat_map(|object| items(&object["spec"]["groups"][0]["rules"]));
    let alerts: Vec<String> = rules.filter_map(|rule| rule["expr"].as_str().map(str::to_owned)).collect();
    ensure!(alerts.len() > 10);
    world.until("every alert to be evaluated", || {
        let answer = get(world, "rules")?;
        let rules = items(&answer["groups"]).flat_map(|group| items(&group["rules"]));
        let healthy = rules.filter(|rule| rule["health"] == "ok").count();
        Ok(if healthy == alerts.len() { Poll::Ready(()) } else { Poll::Pending(answer.to_string()) })
    })?;
    Ok(alerts)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Installs both, with a Prometheus that takes every monitor and rule.
pub fn install(world: &World) -> Result<()> {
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
    world.kubectl(&format!("wait --for=condition=Established --timeout=300s -f {}", crds.display()))?;
    // Neither conda-forge's program nor one that is compiled here knows its version. Only version 3 has this flag.
    let help = programs::command(ours("prometheus")).arg("--help").output()?;
    let is_3 = String::from_utf8([help.stdout, help.stderr].concat())?.contains("--[no-]agent");
    let version = if is_3 { "v3.5.0" } else { "v2.34.0" };
    world.admin().apply("monitoring", &include_str!("prometheus.yaml").replace("VERSION", version))?;
    world.kubectl("rollout status -n monitoring deployment/prometheus-operator --timeout=300s")?;
    let started = wait::until_true("Prometheus", || {
        let set = world.admin().get("monitoring", "statefulset", "prometheus-one")?;
        Ok(set.is_some_and(|set| set["status"]["readyReplicas"] == 1))
    });
    started.with_context(|| world.state("monitoring"))
}

/// Runs an instant query, through the API server.
pub fn query(world: &World, expression: &str) -> Result<Vec<Value>> {
    let escaped: String = expression
        .bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect();
    Ok(get(world, &format!("query?query={escaped}"))?["result"].as_array().context("no result")?.clone())
}

/// The data of an answer of Prometheus' API.
fn get(world: &World, route: &str) -> Result<Value> {
    let path = format!("/api/v1/namespaces/monitoring/services/prometheus-operated:web/proxy/api/v1/{route}");
    Ok(world.admin().get_raw(&path)?.parse::<Value>()?["data"].take())
}
