//! The rules of the chart's dashboard. promtool evaluates its queries.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_tests::programs::{self, repository};
use serde_json::{Value, json};

/// Namespaces and names. Neither alone tells these meshes apart.
const MESHES: [(&str, &str); 3] = [("shop", "a"), ("shop", "b"), ("bank", "a")];
/// Parts of the names of metrics with which others are compared.
const LIMITS: [&str; 4] = ["_limit", "_threshold", "overlay_history_seconds", "overlay_peers_configured"];

fn panels() -> Result<Vec<Value>> {
    let text = fs::read_to_string(repository().join("charts/overlay-operator/files/dashboard.json"))?;
    let mut panels: Vec<Value> = serde_json::from_value(text.parse::<Value>()?["panels"].take())?;
    panels.retain(|panel| panel["type"] != "row");
    ensure!(panels.len() > 30);
    Ok(panels)
}

fn queries(panel: &Value) -> impl Iterator<Item = &str> {
    panel["targets"].as_array().into_iter().flatten().filter_map(|target| target["expr"].as_str())
}

/// A query with Grafana's variables replaced.
fn select(query: &str, namespace: &str, mesh: &str) -> String {
    query.replace("$namespace", namespace).replace("$mesh", mesh).replace("$__rate_interval", "5m")
}

fn series(metric: &str, (namespace, mesh): (&str, &str), labels: &str, values: &str) -> Value {
    let pod = format!(r#"namespace="{namespace}",overlay_rustyonions_io_name="{mesh}",pod="{mesh}-0""#);
    json!({"series": format!("{metric}{{{pod},{labels}}}"), "values": values})
}

fn expect(expression: &str, value: f64) -> Value {
    json!({"expr": expression, "eval_time": "10m", "exp_samples": [{"value": value}]})
}

fn evaluate(series: &[Value], expectations: &[Value]) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let test = json!({"interval": "1m", "input_series": series, "promql_expr_test": expectations});
    fs::write(&file, json!({"tests": [test]}).to_string())?;
    let output = programs::command("promtool").args(["test", "rules"]).arg(file.path()).output().context("promtool")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    Ok(())
}

#[test]
fn every_panel_has_a_description_and_its_own_id() -> Result<()> {
    let mut ids = BTreeSet::new();
    for panel in panels()? {
        let title = &panel["title"];
        ensure!(panel["description"].as_str().is_some_and(|text| text.ends_with('.')), "{title} is not described");
        ensure!(ids.insert(panel["id"].as_u64()), "{title} repeats an id");
    }
    Ok(())
}

#[test]
#[ignore = "needs promtool: tests/run processes"]
fn the_first_row_has_rate_errors_latency_and_saturation_for_each_kind() -> Result<()> {
    let kinds = [
        "publish",
        "subscribe",
        "value_read",
        "value_watch",
        "value_write",
        "value_report",
        "object_read",
        "object_write",
    ];
    let panels = panels()?;
    let first_row: Vec<_> = panels.iter().filter(|panel| panel["gridPos"]["y"] == 1).collect();
    let titles: Vec<_> = first_row.iter().map(|panel| &panel["title"]).collect();
    assert_eq!(titles, ["Rate", "Errors", "Latency", "Saturation"]);

    let mut input = Vec::new();
    let mut expectations = Vec::new();
    // Each mesh has requests of one kind. The quantiles of the other kinds would make the sums NaN.
    for kind in kinds {
        let mut add = |metric, labels: &str, values| input.push(series(metric, ("shop", kind), labels, values));
        for route in kinds {
            let counts = if route == kind { "0+120x10" } else { "0+0x10" };
            add("request_latency_seconds_count", &format!(r#"route="{route}""#), counts);
            add("request_latency_seconds_bucket", &format!(r#"route="{route}",le="1""#), counts);
            add("request_latency_seconds_bucket", &format!(r#"route="{route}",le="+Inf""#), counts);
        }
        add("overlay_rejected_total", r#"reason="quota""#, "0+60x10");
        add("overlay_utilization_ratio", r#"resource="memory""#, "0.25+0x10");
        add("overlay_inflight", r#"peer="other""#, "3+0x10");
        add("overlay_inflight", r#"peer="b""#, "1+0x10");
        add("overlay_inflight_limit", "", "8+0x10");
        add("overlay_utilization_threshold_ratio", r#"threshold="shed""#, "0.8+0x10");
        add("overlay_utilization_threshold_ratio", r#"threshold="unready""#, "0.9+0x10");
        let results = [2.0, 1.0, 0.99, 0.25, 0.5, 0.8];
        let queries: Vec<_> = first_row.iter().flat_map(|panel| queries(panel)).collect();
        assert_eq!(queries.len(), results.len());
        for (query, result) in queries.into_iter().zip(results) {
            expectations.push(expect(&format!("round(sum({}), 0.01)", select(query, "shop", kind)), result));
        }
    }
    evaluate(&input, &expectations)
}

/// In a panel with a limit, a mesh has the same lines whether or not other meshes are selected too.
#[test]
#[ignore = "needs promtool: tests/run processes"]
fn no_panel_compares_the_use_of_one_mesh_with_the_limit_of_another() -> Result<()> {
    let panels = panels()?;
    let has_limit = |panel: &&Value| queries(panel).any(|query| LIMITS.iter().any(|limit| query.contains(limit)));
    let compared: Vec<&str> = panels.iter().filter(has_limit).flat_map(queries).collect();
    ensure!(compared.len() > 5);
    let words = compared.iter().flat_map(|query| query.split(['(', ' ']));
    let metrics: BTreeSet<&str> = words.filter_map(|word| Some(word.split_once('{')?.0)).collect();

    let mut input = Vec::new();
    let mut expectations = Vec::new();
    for (index, mesh @ (namespace, name)) in MESHES.into_iter().enumerate() {
        for metric in &metrics {
            input.push(series(metric, mesh, r#"threshold="shed""#, &format!("{}+0x10", index + 1)));
        }
        for query in &compared {
            let alone = select(query, namespace, name);
            let all = select(query, ".+", ".+");
            expectations.push(expect(&format!("count(({alone}) == ({all}))"), 1.0));
            expectations.push(expect(&format!("count({all})"), 3.0));
        }
    }
    // Every other query must at least be valid.
    for query in panels.iter().flat_map(queries) {
        expectations.push(expect(&format!("count(({}) or vector(1))", select(query, "none", "none")), 1.0));
    }
    evaluate(&input, &expectations)
}
