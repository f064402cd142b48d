//! Monitoring, pausing, exposing and upgrading meshes.

use anyhow::{Context, Result, ensure};
use overlay_tests::operator::helm_template;
use overlay_tests::{programs, wait};
use serde_json::{Value, json};

use super::check::finds;
use super::world::World;

pub(crate) fn every_alert_has_a_runbook_and_a_test(world: &World) -> Result<()> {
    let render = |value: &str| {
        let values = format!("monitoring.enabled=true,monitoring.alerts.labels.team=a,monitoring.alerts.{value}");
        let text = helm_template(&world.plane, &["--show-only", "templates/alerts.yaml", "--set", &values])?;
        serde_saphyr::from_str::<Value>(&text)?["spec"]["groups"][0]["rules"].as_array().cloned().context("no rules")
    };
    let read = |file| std::fs::read_to_string(programs::repository().join(file));
    let runbook = read("charts/overlay-operator/RUNBOOK.md")?;
    let tests = read("tests/programs/alerts/alerts.yaml")?;
    let alerts = render("runbookUrl=book")?;
    assert_eq!(alerts.len(), runbook.matches("\n## ").count());
    ensure!(alerts[0]["expr"].as_str().is_some_and(|text| text.contains("leader{namespace=")), "{}", alerts[0]);
    for alert in &alerts {
        let name = alert["alert"].as_str().context("no name")?;
        ensure!(runbook.contains(&format!("\n## {name}\n")), "the runbook lacks {name}");
        let test = tests.split("  - name: ").find(|test| test.lines().next() == Some(name));
        ensure!(test.is_some_and(|test| test.contains(" stale\n")), "no test in which the metric of {name} is gone");
        assert_eq!(alert["annotations"]["runbook_url"], format!("book#{}", name.to_lowercase()));
        ensure!(alert["labels"]["team"] == "a" && alert["labels"]["severity"].is_string(), "{alert}");
    }
    assert_eq!(render("disabled={OverlayMeshDown}")?.len(), alerts.len() - 1);
    ensure!(render("disabled={Typo}").is_err_and(|error| error.to_string().contains("no alert Typo")));
    Ok(())
}

pub(crate) fn a_paused_mesh_only_gets_credentials(world: &World) -> Result<()> {
    let namespace = "paused";
    let name = "mesh";
    world.apply_node(namespace, name, "{replicas: 1, paused: true}")?;
    world.condition(namespace, name, "Ready", ("False", "Paused"))?;
    ensure!(world.children(namespace, name)?.is_empty());
    world.apply_node(namespace, name, "{replicas: 1, sidecar: {publish: [a]}}")?;
    let before = world.settled(namespace, name)?;

    let clients = "sidecar: {publish: [a]}, auth: {clients: [{name: new, publish: [a]}]}";
    world.apply_node(
        namespace,
        name,
        &format!("{{replicas: 3, limits: {{inflight: 300}}, paused: true, {clients}}}"),
    )?;
    world.admin().run(&["delete", "-n", namespace, "secret", "mesh-token", "mesh-sidecar"])?;
    world.patch(namespace, "statefulset/mesh", &json!({ "spec": { "replicas": 2 } }))?;
    world.node_where(namespace, name, "the pods to be counted", |node| node["status"]["replicas"] == 2)?;
    world.mark_ready(namespace, name)?;
    world.condition(namespace, name, "Ready", ("True", "Paused"))?;
    let paused = world.children(namespace, name)?;
    assert_eq!(paused["StatefulSet/mesh"]["spec"]["replicas"], 2);
    assert_eq!(paused["ConfigMap/mesh-config"], before["ConfigMap/mesh-config"]);
    ensure!(paused.contains_key("Secret/mesh-token"), "the tokens were not issued again");
    ensure!(paused.contains_key("Secret/mesh-sidecar") && !paused.contains_key("Secret/mesh-client-new"));
    world.patch(namespace, "statefulset/mesh", &json!({ "spec": { "replicas": 0 } }))?;
    world.node_where(namespace, name, "the pods to be gone", |node| node["status"]["replicas"] == 0)?;
    world.condition(namespace, name, "Ready", ("False", "Paused"))?;

    world.apply_node(namespace, name, "{replicas: 3, limits: {inflight: 300}}")?;
    assert_eq!(world.settled(namespace, name)?["StatefulSet/mesh"]["spec"]["replicas"], 3);
    Ok(())
}

pub(crate) fn check_names_a_removal_that_a_pause_holds_back(world: &World) -> Result<()> {
    let namespace = "held-back";
    world.apply_node(
        namespace,
        "mesh",
        "{replicas: 0, auth: {clients: [{name: vm, lifetime: 8760h, publish: [a]}]}}",
    )?;
    world.apply_node(namespace, "mesh", "{replicas: 0, paused: true}")?;
    let expected = "warning held-back/mesh: the removal of client vm is held back";
    finds(world.admin().kubeconfig(), &["-n", namespace], expected)?;
    world.apply_node(namespace, "mesh", "{replicas: 0}")?;
    world.node_where(namespace, "mesh", "no warning", |node| node["status"]["warnings"].is_null()).map(drop)
}

pub(crate) fn the_client_service_can_be_exposed(world: &World) -> Result<()> {
    let apply = |service: &str| {
        world.apply_node("exposed", "mesh", &format!("{{replicas: 0, service: {service}}}"))?;
        world.settled("exposed", "mesh")
    };
    let before = apply("{}")?;
    let exposed = apply("{type: LoadBalancer, annotations: {a: b}, loadBalancerSourceRanges: [192.0.2.0/24]}")?;
    let service = &exposed["Service/mesh"];
    assert_eq!(service["metadata"]["annotations"]["a"], "b");
    assert_eq!(service["spec"]["loadBalancerSourceRanges"], json!(["192.0.2.0/24"]));
    let ports = &service["spec"]["ports"];
    ensure!(ports[0]["nodePort"].is_number() && ports[1].is_null(), "only the port for sessions is exposed: {ports}");
    assert_eq!(exposed["Service/mesh-peers"], before["Service/mesh-peers"]);
    assert_eq!(&apply("{type: NodePort}")?["Service/mesh"]["spec"]["ports"], ports);
    let after = apply("{type: ClusterIP}")?;
    for part in ["/spec", "/metadata/annotations"] {
        assert_eq!(after["Service/mesh"].pointer(part), before["Service/mesh"].pointer(part));
    }
    Ok(())
}

/// On a control plane of its own, because the default image concerns all meshes.
pub(crate) fn meshes_are_upgraded_in_turn(_: &World) -> Result<()> {
    let world = World::start()?;
    let namespace = "upgrades";
    let meshes = ["a", "b", "c", "d", "e"];
    for name in meshes {
        world.apply_node(namespace, name, "{replicas: 1}")?;
        world.settled(namespace, name)?;
        world.mark_ready(namespace, name)?;
        world.node_where(namespace, name, "a ready pod", |node| node["status"]["readyReplicas"] == 1)?;
    }
    let restart = |image| {
        let mut operator = world.operator.borrow_mut();
        operator.stop()?;
        operator.set_option("--daemon-image", image);
        // Like a new version of the operator, this changes more of the pods than their image.
        operator.set_option("--daemon-image-pull-policy", "Never");
        operator.start()
    };
    let gets = |name: &str, image: &str| {
        wait::until_true(&format!("{name} to get {image}"), || {
            let pod = world.admin().get(namespace, "pod", name)?;
            Ok(pod.is_some_and(|pod| pod["spec"]["containers"][0]["image"] == image))
        })
    };
    let waits = |name: &str, image: &str| {
        let waiting = json!({ "phase": "Waiting", "image": image });
        world.node_where(namespace, name, "to wait", |node| node["status"]["upgrade"] == waiting)?;
        assert_eq!(world.admin().must_get(namespace, "statefulset", name)?["metadata"]["generation"], 1);
        anyhow::Ok(())
    };
    // The first image never becomes ready.
    for image in ["daemon:typo", "daemon:new"] {
        restart(image)?;
        gets("a-0", image)?;
        waits("b", image)?;
        waits("c", image)?;
    }
    // Waiting meshes are repaired.
    world.patch(namespace, "statefulset/d", &json!({ "spec": { "replicas": 0 } }))?;
    world.admin().run(&["delete", "-n", namespace, "service", "e-peers"])?;
    wait::until_true("the repairs", || {
        let is_scaled = world.admin().must_get(namespace, "statefulset", "d")?["spec"]["replicas"] == 1;
        Ok(is_scaled && world.admin().get(namespace, "service", "e-peers")?.is_some())
    })?;
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "d", "e"])?;

    world.mark_ready(namespace, "a")?;
    gets("b-0", "daemon:new")?;
    waits("c", "daemon:new")?;
    assert_eq!(world.observed(namespace, "a")?["status"]["upgrade"], Value::Null);

    world.apply_node(namespace, "c", "{replicas: 2}")?;
    let set = world.admin().must_get(namespace, "statefulset", "c")?["spec"].take();
    ensure!(set["replicas"] == 2 && !set.to_string().contains("daemon:new"), "a waiting mesh is scaled: {set}");
    world.apply_node(namespace, "b", "{replicas: 1, paused: true}")?;
    gets("c-1", "daemon:new")
}
