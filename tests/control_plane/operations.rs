//! Pausing, exposing and upgrading meshes.

use anyhow::{Result, ensure};
use overlay_tests::wait;
use serde_json::{Value, json};

use crate::world::World;

pub(crate) fn a_paused_mesh_only_gets_credentials(world: &World) -> Result<()> {
    let (namespace, name) = ("paused", "mesh");
    world.apply_node(namespace, name, "{replicas: 1, paused: true}")?;
    world.condition(namespace, name, "Ready", ("False", "Paused"))?;
    ensure!(world.children(namespace, name)?.is_empty());
    world.apply_node(namespace, name, "{replicas: 1}")?;
    let before = world.settled(namespace, name)?;

    world.apply_node(namespace, name, "{replicas: 3, limits: {inflight: 300}, paused: true}")?;
    world.admin().run(&["delete", "-n", namespace, "secret", "mesh-token"])?;
    world.patch(namespace, "statefulset/mesh", &json!({ "spec": { "replicas": 2 } }))?;
    world.node_where(namespace, name, "the pods to be counted", |node| node["status"]["replicas"] == 2)?;
    world.mark_ready(namespace, name)?;
    world.condition(namespace, name, "Ready", ("True", "Paused"))?;
    let paused = world.children(namespace, name)?;
    assert_eq!(paused["StatefulSet/mesh"]["spec"]["replicas"], 2);
    assert_eq!(paused["ConfigMap/mesh-config"], before["ConfigMap/mesh-config"]);
    ensure!(paused.contains_key("Secret/mesh-token"), "the tokens were not issued again");

    world.apply_node(namespace, name, "{replicas: 3, limits: {inflight: 300}}")?;
    assert_eq!(world.settled(namespace, name)?["StatefulSet/mesh"]["spec"]["replicas"], 3);
    Ok(())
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
    let (world, namespace, meshes) = (World::start()?, "upgrades", ["a", "b", "c"]);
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
            let pod = world.admin().get(namespace, "pod", &format!("{name}-0"))?;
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
        gets("a", image)?;
        waits("b", image)?;
        waits("c", image)?;
    }
    world.mark_ready(namespace, "a")?;
    gets("b", "daemon:new")?;
    waits("c", "daemon:new")?;
    assert_eq!(world.observed(namespace, "a")?["status"]["upgrade"], Value::Null);

    world.apply_node(namespace, "c", "{replicas: 2}")?;
    let set = world.admin().must_get(namespace, "statefulset", "c")?["spec"].take();
    ensure!(set["replicas"] == 2 && !set.to_string().contains("daemon:new"), "a waiting mesh is scaled: {set}");
    world.apply_node(namespace, "b", "{replicas: 1, paused: true}")?;
    gets("c", "daemon:new")
}
