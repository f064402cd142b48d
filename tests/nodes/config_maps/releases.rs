//! With `newTemplates: Latest`, a commit that works with a plain volume works with a rollout too.

use std::fs;

use anyhow::{Result, ensure};
use overlay_tests::cluster::release::{LATEST, release};
use overlay_tests::cluster::reloader::{NOTIFY, Shop, template};
use overlay_tests::cluster::world::World;
use overlay_tests::{objects, programs, wait};
use serde_json::{Value, json};

/// A pod that also mounts this volume at `/etc/other`.
fn with_other(mut volume: Value) -> Value {
    volume["name"] = "other".into();
    let mut pod = template("web");
    let spec = &mut pod["spec"];
    spec["volumes"] = json!([spec["volumes"][0], volume]);
    let mounts = &mut spec["containers"][0]["volumeMounts"];
    *mounts = json!([mounts[0], { "name": "other", "mountPath": "/etc/other" }]);
    pod
}

pub(crate) fn with_stable_a_release_names_the_field(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "stable" }.open("rollout: {newTemplates: Stable}", NOTIFY)?;
    shop.deploy(&release("0"), 1)?;
    shop.expect("wait configmap/app --expect 1", 0, "is its own canary")?;
    shop.configure("only-1")?;
    shop.expect_message("was rolled back")?;
    shop.deploy(&release("1"), 1)?;
    shop.expect_message("set rollout.newTemplates to Latest")?;
    shop.close()
}

/// One workload mounts a new key with `subPath`, and in the other only an init container reads the files.
pub(crate) fn files_that_are_read_only_at_the_start(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "start" }.open(LATEST, "")?;
    let with_sub_path = |key: &str| {
        let mut pod = template("web");
        pod["spec"]["containers"][0]["volumeMounts"] =
            json!([{ "name": "config", "mountPath": "/etc/app/conf", "subPath": key }]);
        pod
    };
    let mut init = template("init");
    let mut container = init["spec"]["containers"][0].clone();
    container["readinessProbe"] = Value::Null;
    init["spec"]["initContainers"] = json!([container]);
    init["spec"]["initContainers"][0]["args"] = json!(["job"]);
    container["name"] = "idle".into();
    container["args"] = json!(["worker"]);
    container["volumeMounts"] = json!([]);
    init["spec"]["containers"][0] = container;
    shop.deploy(&with_sub_path("conf"), 1)?;
    shop.deploy(&init, 1)?;
    shop.expect_applied(2)?;

    shop.kubectl(r#"patch configmap app -p {"data":{"conf":"second","new":"third"}}"#)?;
    shop.deploy(&with_sub_path("new"), 1)?;
    shop.expect_histories("web", &["third"])?;
    shop.expect_message("only an init container reads the files")?;
    shop.kubectl("rollout restart deployment/init")?;
    shop.expect_applied(2)?;
    shop.expect_histories("init", &["second"])?;
    shop.close()
}

/// The program refuses each of the two changes without the other.
pub(crate) fn two_config_maps_change_together(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "pair" };
    let configure_other = |content: &str| {
        let manifest =
            format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: other}}, data: {{conf: {content}}}}}");
        world.admin().apply(shop.namespace, &manifest)
    };
    world.restricted_namespace(shop.namespace)?;
    shop.configure("pair-1")?;
    configure_other("pair-1")?;
    let spec = format!(
        "{{replicas: 1, values: {{configMaps: [{{name: app, key: conf, {LATEST}}}, {{name: other, key: other, {LATEST}}}]}},
        sidecar: {{applications: [{{serviceAccount: default, files: [{{key: conf, {NOTIFY}}}, {{key: other, {NOTIFY}}}]}}]}}}}"
    );
    world.apply_node(shop.namespace, "mesh", &spec)?;
    world.wait_ready(shop.namespace, "mesh")?;
    shop.deploy(&with_other(json!({ "configMap": { "name": "other" } })), 2)?;
    shop.expect_applied(2)?;

    shop.configure("pair-2")?;
    configure_other("pair-2")?;
    shop.expect_histories("web", &["pair-1 pair-2"; 2])?;

    shop.configure("pair-3")?;
    shop.expect("wait configmap/app", 1, "the other file does not match")?;
    configure_other("pair-3")?;
    shop.expect_histories("web", &["pair-1 pair-2 pair-3"; 2])?;
    shop.close()
}

pub(crate) fn a_change_may_overtake_its_secret(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "secret" }.open(LATEST, NOTIFY)?;
    shop.kubectl("create secret generic other --from-literal=conf=none")?;
    shop.deploy(&with_other(json!({ "secret": { "secretName": "other" } })), 1)?;
    shop.expect_applied(1)?;
    shop.configure("pair-1")?;
    wait::until_true("a refusal", || {
        Ok(shop.kubectl("logs deployment/web -c overlay-files")?.contains("the other file does not match"))
    })?;
    shop.kubectl(r#"patch secret other -p {"stringData":{"conf":"pair-1"}}"#)?;
    shop.expect_applied(1)?;
    shop.expect_histories("web", &["first pair-1"])?;
    shop.close()
}

pub(crate) fn the_example_hook_makes_helm_fail_and_revert(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "hook" };
    let chart = world.cluster.folder().join("helm-hook");
    objects::output(programs::command("cp").arg("-r").arg(World::file("deploy/examples/helm-hook")).arg(&chart))?;
    let config_map = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: app}\ndata:\n  conf: {{ .Values.conf }}\n";
    fs::write(chart.join("templates/config-map.yaml"), config_map)?;
    let upgrade = |content: &str| {
        let values = format!("--set=configMap=app,conf={content}");
        let chart = chart.display().to_string();
        world.cluster.helm(&[
            "upgrade",
            "--install",
            "--rollback-on-failure",
            "-n",
            shop.namespace,
            "app",
            &chart,
            &values,
        ])
    };
    world.restricted_namespace(shop.namespace)?;
    upgrade("first")?;
    shop.apply_mesh(LATEST, NOTIFY)?;
    shop.deploy(&template("web"), 1)?;
    upgrade("second")?;
    ensure!(shop.histories("web")? == ["first second"]);

    ensure!(upgrade("refused").is_err(), "helm has not noticed the rollback");
    ensure!(shop.kubectl("get configmap app -o jsonpath={.data.conf}")? == "second");
    shop.expect_applied(1)?;
    shop.close()
}
