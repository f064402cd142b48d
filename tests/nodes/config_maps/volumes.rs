//! Pods that keep their own volume lose nothing by the label.

use anyhow::{Result, ensure};
use overlay_tests::cluster::reloader::{NOTIFY, Shop, template};
use overlay_tests::cluster::world::{SYSTEM, World};
use overlay_tests::objects;
use serde_json::json;

pub(crate) fn a_signal_reaches_the_master_or_the_status_has_the_fix(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "signals" }.open("", "signal: {name: HUP, process: reloader}")?;
    shop.deploy(&template("web"), 1)?;
    shop.expect_applied(1)?;
    shop.configure("second")?;
    shop.expect_applied(1)?;
    shop.expect_histories("web", &["first second"])?;

    for (fields, fix) in
        [("process: reloader, user: 7", "set signal.user to 1000"), ("process: other", "set signal.process")]
    {
        shop.apply_mesh("", &format!("signal: {{name: HUP, {fields}}}"))?;
        shop.expect_message("needs a restart")?;
        shop.kubectl("delete pods -l app=web")?;
        shop.expect_message(fix)?;
    }
    shop.close()
}

pub(crate) fn what_a_change_does_not_reach_is_named(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "shapes" }.open("", NOTIFY)?;
    let mut pinned = template("pinned");
    pinned["metadata"]["annotations"] = json!({ "checksum/config": "5ea88f16" });
    let container = &mut pinned["spec"]["containers"][0];
    container["volumeMounts"] = json!([{ "name": "config", "mountPath": "/etc/app/conf", "subPath": "conf" }]);
    container["envFrom"] = json!([{ "configMapRef": { "name": "app" } }]);
    shop.deploy(&pinned, 1)?;
    shop.expect("wait configmap/app", 0, "warning: pinned also reads ConfigMap app in variables")?;
    shop.expect("check", 0, "checksum/config")?;

    shop.configure("second")?;
    shop.expect_message("needs a restart, since it mounts a file of the ConfigMap with subPath")?;
    shop.expect_histories("pinned", &["first"])?;
    shop.kubectl("delete pods -l app=pinned")?;
    shop.expect_applied(1)?;
    shop.expect_histories("pinned", &["second"])?;

    let mut mixed = template("mixed");
    let sources = json!([{ "configMap": { "name": "app" } }, { "configMap": { "name": "kube-root-ca.crt" } }]);
    mixed["spec"]["volumes"] = json!([{ "name": "config", "projected": { "sources": sources } }]);
    shop.deploy(&mixed, 1)?;
    shop.expect_message("give the ConfigMap a volume without other sources")?;
    shop.close()
}

/// In one namespace the daemons are gone too. In the other, they keep a key that is stale.
pub(crate) fn pods_need_no_operator_and_no_daemon(world: &World) -> Result<()> {
    let shops = ["no-daemons", "stale-key"].map(|namespace| Shop { world, namespace });
    for shop in shops {
        shop.open("", NOTIFY)?.deploy(&template("web"), 1)?;
        shop.configure("second")?;
        shop.expect_applied(1)?;
    }
    world.scale_operator(0)?;
    shops[0].kubectl("scale statefulset/mesh --replicas=0")?;
    shops[0].kubectl("wait --for=delete pod/mesh-0 pod/mesh-1 --timeout=300s")?;
    for shop in shops {
        shop.configure("third")?;
        shop.deploy(&template("web"), 2)?;
        ensure!(shop.run_job("meanwhile")? == "third");
    }
    for shop in shops {
        shop.expect_histories("web", &["first second third", "third"])?;
    }

    world.scale_operator(2)?;
    for shop in shops {
        shop.expect_applied(2)?;
        shop.configure("fourth")?;
        shop.expect_applied(2)?;
        shop.expect_histories("web", &["first second third fourth", "third fourth"])?;
    }

    world.cluster.helm(&["uninstall", "overlay-operator", "--namespace", SYSTEM, "--wait"])?;
    shops[0].kubectl("delete overlaynode mesh")?;
    ensure!(shops[0].run_job("afterwards")? == "fourth");
    ensure!(shops[0].pods("afterwards")?[0]["spec"]["initContainers"].is_null());
    Ok(())
}

/// The operator writes a ConfigMap again, so only an application's own value keeps a single daemon on its node.
pub(crate) fn a_single_daemon_with_only_config_maps_is_drained(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "drained" }.open("rollout: {newTemplates: Stable, observe: 5s}", NOTIFY)?;
    shop.kubectl("scale overlaynode/mesh --replicas=1")?;
    world.wait_ready(shop.namespace, "mesh")?;
    shop.deploy(&template("web"), 1)?;
    shop.expect_applied(1)?;
    let await_allowed_evictions = |count: u32| {
        shop.kubectl(&format!("wait pdb/mesh --for=jsonpath={{.status.disruptionsAllowed}}={count} --timeout=300s"))
    };
    objects::output(&mut world.exec(shop.namespace, "mesh-0", &["value", "set", "flag", "on"]))?;
    await_allowed_evictions(0)?;
    objects::output(&mut world.exec(shop.namespace, "mesh-0", &["value", "del", "flag"]))?;

    // The cluster has one node, so all other pods stay.
    shop.kubectl("label pod mesh-0 drained=yes")?;
    let drained = world.kubectl("drain node --pod-selector=drained --delete-emptydir-data --timeout=300s");
    world.kubectl("uncordon node")?;
    ensure!(drained?.contains("pod/mesh-0 evicted"));
    shop.configure("second")?;
    shop.expect_histories("web", &["first second"])?;
    shop.close()
}
