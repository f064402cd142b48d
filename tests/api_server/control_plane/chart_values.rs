//! The chart with the names and values that people, parent charts, Renovate and Flux give it.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use overlay_tests::operator::{NAMESPACE, helm, helm_template};
use overlay_tests::programs::{self, repository};
use serde_json::{Value, json};

use super::world::World;

/// Text that YAML reads as something else, nulls, and labels that the chart sets too.
const VALUES: &str = r#"
crd: {install: false}
namespaces: [4711, "no"]
image: {tag: 20260304, pullPolicy: null}
imagePullSecrets: [registry, {name: 7}]
serviceAccount: {name: 12345678, annotations: {account: 123456789012}}
priorityClassName: 1000
podLabels: {app.kubernetes.io/name: mine, app.kubernetes.io/part-of: mine, app.kubernetes.io/version: mine, on-call: true}
podAnnotations: {kubectl.kubernetes.io/default-container: mine, prometheus.io/port: 8080, removed: null}
nodeSelector: {spot: false}
tolerations: [{key: spot, value: true, effect: NoExecute, tolerationSeconds: 0}]
resources: {limits: {cpu: null}, requests: {cpu: 0.5}}
logging: {level: null, format: json}
networkPolicy: {enabled: true}
monitoring: {enabled: true, labels: {app.kubernetes.io/instance: prometheus, release: 1}, dashboard: {label: "1"}}
"#;

pub(crate) fn unusual_names_and_values_are_valid(world: &World) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let values = folder.path().join("values.yaml");
    fs::write(&values, VALUES)?;
    let chart = repository().join("charts/overlay-operator");
    ["20260304", "4711", "no"].into_iter().try_for_each(|namespace| world.namespace(namespace).map(drop))?;
    let dot_where_it_is_cut = format!("{}.b", "a".repeat(51));
    for (release, namespace, set) in [
        ("4711", "20260304", "fullnameOverride="),
        ("true", "no", "fullnameOverride=123,nameOverride=456"),
        (&*dot_where_it_is_cut, "4711", "fullnameOverride="),
    ] {
        let objects =
            accepted(world, release, &chart, &["-n", namespace, "-f", &values.to_string_lossy(), "--set", set])?;
        let pod = &find(&objects, "Deployment")?["spec"]["template"];
        let labels = &pod["metadata"]["labels"];
        assert_eq!([&labels["app.kubernetes.io/part-of"], &labels["app.kubernetes.io/version"]], ["overlay", "mine"]);
        assert_eq!(
            pod["metadata"]["annotations"],
            json!({ "kubectl.kubernetes.io/default-container": "mine", "prometheus.io/port": "8080" })
        );
        assert_eq!(pod["spec"]["serviceAccountName"], "12345678");
        let container = &pod["spec"]["containers"][0];
        ensure!(container["image"].as_str().is_some_and(|image| image.ends_with(":20260304")), "{container}");
        ensure!(container["args"].to_string().ends_with(r#"--watch-namespaces=4711,no","--log-format=json"]"#));
        // The operator's Service must not select the pod of `helm test`.
        assert_eq!(find(&objects, "Pod")?["metadata"]["labels"].get("app.kubernetes.io/name"), None);
        let monitor = find(&objects, "PodMonitor")?;
        assert_eq!(monitor["metadata"]["labels"]["app.kubernetes.io/instance"], "prometheus");
        assert_eq!(monitor["spec"]["namespaceSelector"]["matchNames"], json!(["4711", "no"]));
        let alerts = find(&objects, "PrometheusRule")?["spec"]["groups"][0]["rules"].as_array().context("no rules")?;
        assert_eq!(alerts.iter().filter(|alert| alert["labels"]["namespace"] == namespace).count(), 5);
    }
    Ok(())
}

/// Flux appends a revision to the version, and Renovate a digest to the tag.
pub(crate) fn an_alias_a_revision_and_a_pinned_tag_are_valid(world: &World) -> Result<()> {
    let parent = tempfile::tempdir()?;
    let chart = parent.path().join("charts/overlay-operator");
    fs::create_dir(parent.path().join("charts"))?;
    ensure!(
        programs::command("cp")
            .arg("-r")
            .arg(repository().join("charts/overlay-operator"))
            .arg(&chart)
            .status()?
            .success()
    );
    let version = format!("1.0.0-rc.1+{}.1", "a".repeat(40));
    let description =
        json!({ "apiVersion": "v2", "name": "overlay-operator", "version": version, "appVersion": "1+a" });
    fs::write(chart.join("Chart.yaml"), description.to_string())?;
    let dependency = json!({ "name": "overlay-operator", "version": version, "alias": "mesh_Operator" });
    let description = json!({ "apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency] });
    fs::write(parent.path().join("Chart.yaml"), description.to_string())?;
    let tag = format!("v9@sha256:{}", "0".repeat(64));
    let values = json!({ "mesh_Operator": {
        "crd": { "install": false }, "podLabels": null, "resources": { "limits": null },
        "image": { "repository": "localhost:5000/o", "tag": tag }, "daemonImage": { "repository": "d" },
    } });
    fs::write(parent.path().join("values.yaml"), values.to_string())?;

    let objects = accepted(world, "platform", parent.path(), &["-n", NAMESPACE])?;
    let deployment = find(&objects, "Deployment")?;
    assert_eq!(deployment["metadata"]["name"], "platform-mesh-operator");
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["image"], format!("localhost:5000/o:{tag}"));
    assert_eq!(container["args"][2], "--daemon-image=d:1_a");
    Ok(())
}

/// Otherwise kubectl reports a change at every apply.
pub(crate) fn a_second_apply_changes_nothing(world: &World) -> Result<()> {
    let port = &world.admin().must_get(NAMESPACE, "service", "overlay-operator-metrics")?["spec"]["ports"][0]["port"];
    let chart = helm_template(&world.plane, &["--set", &format!("crd.install=false,port={port}")])?;
    let report = world.admin().run_with(&["apply", "-f", "-"], Some(&chart))?;
    // kubectl always sends the selector of a budget, because its patch strategy is `replace`.
    let others: Vec<&str> = report.lines().filter(|line| !line.starts_with("poddisruptionbudget")).collect();
    ensure!(others.len() > 8 && others.iter().all(|line| line.ends_with(" unchanged")), "{report}");
    Ok(())
}

/// Renders a chart as helm does in this cluster, and lets the API server validate the kinds that it knows.
fn accepted(world: &World, release: &str, chart: &Path, arguments: &[&str]) -> Result<Vec<Value>> {
    let server: Value = world.admin().run(&["get", "--raw", "/version"])?.parse()?;
    let version = server["gitVersion"].as_str().context("no version")?;
    let command = ["template", release, &chart.to_string_lossy(), "--kube-version", version];
    let offline = helm(&world.plane, &[&command, arguments].concat())?;
    let with_cluster = ["--api-versions=apps/v1/Deployment", "--show-only"];
    let test =
        if chart.join("charts").exists() { "charts/mesh_Operator/templates/test.yaml" } else { "templates/test.yaml" };
    let test = helm(&world.plane, &[&command, arguments, &with_cluster, &[test]].concat())?;
    let documents = offline.split("\n---\n").chain([&*test]).filter(|document| document.contains("kind:"));
    let known: Vec<&str> =
        documents.clone().filter(|document| !document.contains("monitoring.coreos.com/v1")).collect();
    // A dry run creates no ServiceAccount, without which no pod is admitted.
    let known = &known[..known.len() - 1];
    world
        .admin()
        .run_with(&["create", "--dry-run=server", "--validate=strict", "-f", "-"], Some(&known.join("\n---\n")))?;
    // This parser refuses a key that stands twice.
    let objects: Vec<Value> = documents.map(serde_saphyr::from_str).collect::<Result<_, _>>()?;
    for metadata in objects.iter().map(|object| &object["metadata"]) {
        let labels = metadata["labels"].as_object().context("no labels")?.values();
        let mut texts = labels.chain([&metadata["name"]]).chain(metadata.get("namespace"));
        ensure!(texts.all(Value::is_string), "{metadata}");
    }
    Ok(objects)
}

fn find<'a>(objects: &'a [Value], kind: &str) -> Result<&'a Value> {
    objects.iter().find(|object| object["kind"] == kind).with_context(|| format!("no {kind}"))
}
