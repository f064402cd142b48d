//! A harmful change stops at one pod, and a good one reaches all.

use anyhow::{Result, ensure};
use overlay_tests::cluster::reloader::{NOTIFY, Shop, template};
use overlay_tests::cluster::world::{SYSTEM, World};
use overlay_tests::wait;
use serde_json::json;

/// No step ends by itself, however slow the machine is.
const ENDLESS: &str = "rollout: {newTemplates: Stable, observe: 1h}";

fn stable_copy(shop: Shop<'_>) -> Result<String> {
    shop.kubectl("get overlaynode mesh -o jsonpath={..takeovers[0].original}")
}

fn expect_copy(shop: Shop<'_>, content: &str) -> Result<()> {
    let words = format!("get configmap {} --ignore-not-found -o jsonpath={{.data.conf}}", stable_copy(shop)?);
    wait::until_true("the stable copy", || Ok(shop.kubectl(&words)? == content))
}

fn kill_operator_and_daemons(shop: Shop<'_>) -> Result<()> {
    shop.world.kubectl(&format!("delete pods -n {SYSTEM} --all --grace-period=0 --force"))?;
    shop.kubectl("delete pods mesh-0 mesh-1 --grace-period=0 --force").map(drop)
}

/// One workload has its own volume, and the other gets a folder at `mountPath`.
pub(crate) fn harm_stops_at_one_pod(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "harm" }.open(ENDLESS, &format!("mountPath: /etc/app, {NOTIFY}"))?;
    let mut bare = template("bare");
    bare["spec"]["volumes"] = json!([]);
    bare["spec"]["containers"][0]["volumeMounts"] = json!([]);
    let workloads = [("web", template("web")), ("bare", bare)];
    for (_, template) in &workloads {
        shop.deploy(template, 2)?;
    }
    shop.expect_applied(4)?;

    shop.configure("refused")?;
    shop.expect("wait configmap/app", 1, "refused it: /reload answered 500: line 1 is wrong")?;
    shop.expect("check", 1, "retry-rollout")?;
    ensure!(shop.kubectl("get overlaynode mesh")?.contains(" RolledBack "));
    ensure!(world.admin().event(shop.namespace, "OverlayNode", "mesh", "RolledBack")?.contains("skip-rollout"));

    shop.configure("unready")?;
    shop.expect("wait configmap/app", 1, "turned unready")?;
    for (name, template) in &workloads {
        shop.deploy(template, 3)?;
        shop.expect_histories(name, &["first", "first", "first unready first"])?;
    }

    shop.configure("crash")?;
    shop.expect("wait configmap/app", 1, "was rolled back")?;
    ensure!(shop.run_job("job")? == "first");
    for (name, template) in &workloads {
        shop.deploy(template, 3)?;
        let pods = shop.pods(name)?;
        ensure!(pods.iter().filter(|pod| pod["status"]["containerStatuses"][0]["restartCount"] != 0).count() == 1);
        wait::until_true("the stable content", || Ok(shop.histories(name)?.iter().all(|it| it.ends_with("first"))))?;
    }
    shop.kubectl("delete deployments --all --cascade=foreground")?;
    shop.expect("wait configmap/app", 1, "was rolled back")?;
    shop.close()
}

pub(crate) fn people_stay_in_charge(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "people" }.open(ENDLESS, NOTIFY)?;
    shop.deploy(&template("web"), 2)?;
    shop.expect_applied(2)?;
    shop.configure("second")?;
    shop.expect_message("observing for 3600s")?;
    shop.configure("first")?;
    shop.expect_applied(2)?;
    shop.expect_histories("web", &["first", "first second first"])?;

    shop.configure("unready")?;
    shop.expect_message("was rolled back")?;
    shop.kubectl("annotate configmap app overlay.rustyonions.io/skip-rollout=false overlay.rustyonions.io/retry=1")?;
    shop.expect("wait configmap/app", 1, "overlay.rustyonions.io/retry has no effect")?;
    shop.kubectl("wait pods -l app=web --for=condition=Ready --timeout=300s")?;
    shop.kubectl("annotate configmap app overlay.rustyonions.io/retry-rollout=1")?;
    shop.expect_histories("web", &["first", "first second first unready first unready first"])?;

    shop.kubectl("annotate configmap app --overwrite overlay.rustyonions.io/skip-rollout=1")?;
    shop.kubectl("wait pods -l app=web --for=condition=Ready=false --timeout=300s")?;
    // The old annotation skips nothing more. No pod is ready, so both get the cure.
    shop.configure("cure")?;
    shop.expect_message("2 pods have")?;
    shop.kubectl("wait pods -l app=web --for=condition=Ready --timeout=300s")?;
    expect_copy(shop, "unready")?;
    shop.close()
}

pub(crate) fn the_stable_copy_is_restored_and_outlasts_the_field(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "copy" }.open(ENDLESS, NOTIFY)?;
    shop.deploy(&template("web"), 2)?;
    shop.expect_applied(2)?;
    shop.configure("second")?;
    shop.expect_message("observing")?;
    let copy = stable_copy(shop)?;
    for damage in
        [format!("delete configmap {copy}"), format!(r#"patch configmap {copy} -p {{"data":{{"conf":"x"}}}}"#)]
    {
        shop.kubectl(&damage)?;
        expect_copy(shop, "first")?;
    }
    ensure!(shop.histories("web")?[0] == "first");

    world.scale_operator(0)?;
    shop.kubectl(&format!("delete configmap/{copy} pod/mesh-0 pod/mesh-1"))?;
    world.scale_operator(2)?;
    world.admin().event(shop.namespace, "OverlayNode", "mesh", "StableContentLost")?;
    shop.expect_applied(2)?;

    shop.apply_mesh("", NOTIFY)?;
    shop.configure("third")?;
    shop.expect_applied(2)?;
    shop.kubectl(&format!("wait configmap/{copy} --for=jsonpath={{.data.conf}}=third --timeout=300s"))?;

    // The running pods still know the stable version when the entry comes back, so a change from meanwhile is rolled out.
    world.apply_node(shop.namespace, "mesh", "{replicas: 2, drain: {delay: 0s}}")?;
    world.wait_ready(shop.namespace, "mesh")?;
    shop.configure("fourth")?;
    shop.apply_mesh(ENDLESS, NOTIFY)?;
    shop.expect_message("observing")?;
    expect_copy(shop, "third")?;
    shop.close()
}

pub(crate) fn no_restore_spreads_a_failed_version(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "restore" }.open(ENDLESS, NOTIFY)?;
    shop.deploy(&template("web"), 2)?;
    let copy = stable_copy(shop)?;
    let mut export = world.admin().must_get(shop.namespace, "configmap", &copy)?;
    export["metadata"]["resourceVersion"].take();
    shop.configure("second")?;
    shop.kubectl("annotate configmap app overlay.rustyonions.io/skip-rollout=1")?;
    shop.expect_applied(2)?;
    shop.configure("unready")?;
    shop.expect_message("was rolled back")?;

    world.admin().run_with(&["replace", "-f-"], Some(&export.to_string()))?;
    expect_copy(shop, "second")?;

    shop.kubectl("delete overlaynode mesh --cascade=foreground")?;
    shop.apply_mesh(ENDLESS, NOTIFY)?;
    shop.expect_message("was rolled back")?;
    expect_copy(shop, "second")?;

    // Now only the pods know what has happened.
    shop.kubectl("delete overlaynode mesh --cascade=foreground")?;
    world.scale_operator(0)?;
    shop.kubectl(&format!("delete configmap {copy}"))?;
    world.scale_operator(2)?;
    shop.apply_mesh(ENDLESS, NOTIFY)?;
    shop.expect_message("Running pods keep their files")?;
    shop.configure("second")?;
    shop.expect_applied(2)?;
    shop.expect_histories("web", &["first second", "first second unready second"])?;
    shop.close()
}

pub(crate) fn pods_start_although_a_quota_forbids_the_copy(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "quota" }.open("", NOTIFY)?;
    shop.kubectl("create quota full --hard=configmaps=1")?;
    shop.kubectl("wait quota/full --for=jsonpath={.status.used.configmaps} --timeout=300s")?;
    for (name, rollout) in [("stable", ENDLESS), ("latest", "rollout: {newTemplates: Latest}")] {
        shop.apply_mesh(rollout, NOTIFY)?;
        shop.deploy(&template(name), 1)?;
        shop.expect_message("exceeded quota")?;
    }
    shop.kubectl("delete quota full")?;
    shop.expect_applied(2)?;
    shop.close()
}

/// The pod stays ready throughout its grace period, which outlasts the test.
pub(crate) fn a_hanging_program_is_rolled_back(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "hang" }.open("rollout: {newTemplates: Stable}", NOTIFY)?;
    let mut web = template("web");
    web["spec"]["containers"][0]["livenessProbe"] = json!({
        "httpGet": { "port": 8080, "path": "/live" }, "periodSeconds": 2, "timeoutSeconds": 5, "terminationGracePeriodSeconds": 600,
    });
    shop.deploy(&web, 1)?;
    shop.expect_applied(1)?;
    shop.configure("hang")?;
    shop.expect("wait configmap/app", 1, "failed its liveness probe")?;
    shop.close()
}

pub(crate) fn outlast_the_operator_and_all_daemons(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "killed" }.open("rollout: {newTemplates: Stable, steps: [1, 2]}", NOTIFY)?;
    // The probe is slow, so that the harm shows only after the kill.
    let mut web = template("web");
    web["spec"]["containers"][0]["readinessProbe"]["failureThreshold"] = 12.into();
    web["spec"]["containers"][0]["readinessProbe"]["timeoutSeconds"] = 1.into();
    shop.deploy(&web, 3)?;
    shop.expect_applied(3)?;

    shop.configure("second")?;
    shop.expect_histories("web", &["first", "first", "first second"])?;
    kill_operator_and_daemons(shop)?;
    shop.expect("wait configmap/app --expect 3", 0, "step 2 of 3: 2 pods have")?;
    shop.expect_histories("web", &["first second"; 3])?;

    shop.configure("unready")?;
    shop.expect_histories("web", &["first second", "first second", "first second unready"])?;
    kill_operator_and_daemons(shop)?;
    ensure!(shop.run_job("job")? == "second");
    shop.expect("wait configmap/app", 1, "turned unready")?;
    shop.expect_histories("web", &["first second", "first second", "first second unready second"])?;
    shop.close()
}
