//! What applications see while nodes are drained, cut off and lost, and while the daemons restart.

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::Profile;
use overlay_tests::cluster::node::Node;
use overlay_tests::cluster::world::{APPS, World};
use overlay_tests::profile;
use overlay_tests::wait::{self, Poll};

use super::load::Load;
use super::{daemons_by_node, with_mesh};

/// Causes a fault under load, and returns what the applications should not have seen.
type Round = fn(&World, &Load<'_>) -> Result<Vec<String>>;

/// Applications on the other nodes get no error and no gap, and nothing is lost.
pub(crate) fn three_daemons(world: &World, profile: Profile) -> Result<()> {
    let rounds: [(&str, Round); 4] = [("drain", drain), ("restart", restart), ("cut", cut), ("stop", stop)];
    with_mesh(world, &spec(profile, 3), || {
        let mut faults = Vec::new();
        for (name, round) in rounds {
            faults.extend(under_load(world, &format!("three-{name}"), |load| round(world, load))?);
        }
        ensure!(faults.is_empty(), "\n{}", faults.join("\n"));
        Ok(())
    })
}

/// Two nodes have two daemons each. Whichever node is lost, nothing that was accepted is, and subscriptions on the
/// others become current while it is away.
pub(crate) fn five_daemons(world: &World, profile: Profile) -> Result<()> {
    with_mesh(world, &spec(profile, 5), || {
        let mut faults = Vec::new();
        for lost in world.cluster.nodes() {
            faults.extend(under_load(world, &format!("five-{}", lost.name()), |load| {
                let others = lose(world, load, &[lost])?;
                Ok([load.losses(&others)?, load.gaps(&others)].concat())
            })?);
        }
        ensure!(faults.is_empty(), "\n{}", faults.join("\n"));
        Ok(())
    })
}

fn spec(profile: Profile, replicas: u32) -> String {
    let storage = if profile == Profile::Macronode { ", storage: {size: 100Mi}" } else { "" };
    let sidecar = r#"{publish: ["*"], subscribe: ["*"], objects: [get, put]}"#;
    format!("{{{}, replicas: {replicas}, sidecar: {sidecar}{storage}}}", profile::manifest(profile))
}

/// Runs a round on a whole mesh with new applications, and mends the nodes after it.
fn under_load(world: &World, name: &str, round: impl FnOnce(&Load<'_>) -> Result<Vec<String>>) -> Result<Vec<String>> {
    wait_until_whole(world)?;
    let began = wait::now();
    let load = Load::start(world, name)?;
    let faults = round(&load).with_context(|| format!("{name}: {}", world.state(APPS)))?;
    println!("       {name} ({:.0?}): {}", began.elapsed(), if faults.is_empty() { "ok" } else { "FAILED" });
    faults.iter().for_each(|fault| println!("         {fault}"));
    drop(load);
    world.cluster.nodes().into_iter().try_for_each(|node| world.cluster.mend(node))?;
    Ok(faults)
}

/// Waits until every daemon has a session with every other. The status alone may be from before a node returned.
pub(crate) fn wait_until_whole(world: &World) -> Result<()> {
    world.wait_ready(APPS, "mesh")?;
    world.until("all daemons to be connected", || {
        let pods = world.pods(APPS, "mesh")?;
        for pod in &pods {
            let peers = world.metric(APPS, &pod.name, "overlay_peers_connected");
            let is_connected = peers.as_ref().is_ok_and(|count| *count as usize + 1 >= pods.len());
            if !pod.ready || !is_connected {
                return Ok(Poll::Pending(format!("{}: ready is {}, and its peers are {peers:?}", pod.name, pod.ready)));
            }
        }
        Ok(Poll::Ready(()))
    })
}

/// The applications stay on the drained node, so they must notice nothing either.
fn drain(world: &World, load: &Load<'_>) -> Result<Vec<String>> {
    let daemons = "--pod-selector=!overlay.rustyonions.io/sidecar";
    world.kubectl(&format!("drain node-1 --ignore-daemonsets --delete-emptydir-data --timeout=300s {daemons}"))?;
    world.until("the daemon to move", || {
        let nodes = daemons_by_node(world)?;
        let has_moved = !nodes.contains_key("node-1") && nodes.values().sum::<usize>() == 3;
        Ok(if has_moved { Poll::Ready(()) } else { Poll::Pending(format!("{nodes:?}")) })
    })?;
    wait_until_whole(world)?;
    world.kubectl("uncordon node-1")?;
    noticed(load, &world.cluster.nodes())
}

/// It also gives the drained node a daemon again.
fn restart(world: &World, load: &Load<'_>) -> Result<Vec<String>> {
    let old = world.pods(APPS, "mesh")?;
    world.kubectl(&format!("rollout restart -n {APPS} statefulset/mesh"))?;
    for replaced in 1..=old.len() {
        wait::until_true("another new pod", || {
            let pods = world.pods(APPS, "mesh")?;
            Ok(pods.iter().filter(|pod| old.iter().all(|old| old.uid != pod.uid)).count() >= replaced)
        })?;
    }
    wait_until_whole(world)?;
    let nodes = daemons_by_node(world)?;
    ensure!(nodes.len() == 3, "the daemons are on {nodes:?}");
    noticed(load, &world.cluster.nodes())
}

/// The node returns as soon as the others have gone on without it, and its applications catch up.
fn cut(world: &World, load: &Load<'_>) -> Result<Vec<String>> {
    let node = world.cluster.node("node-2")?;
    let others = others(world, &[node]);
    world.cluster.cut(node)?;
    load.wait_until_not_current(node)?;
    load.wait_for_progress(&others)?;
    world.cluster.mend(node)?;
    load.wait_for_progress(&[node])?;
    load.wait_until_current(&[node])?;
    // On a slow machine, the cut can last longer than the daemons keep messages.
    let missed = if load.gaps(&[node]).is_empty() { load.losses(&[node])? } else { Vec::new() };
    Ok([missed, noticed(load, &others)?].concat())
}

fn stop(world: &World, load: &Load<'_>) -> Result<Vec<String>> {
    noticed(load, &lose(world, load, &[world.cluster.node("node-3")?])?)
}

/// Stops nodes. Returns the others once Kubernetes has noticed, and their applications work and are current.
pub(crate) fn lose(world: &World, load: &Load<'_>, nodes: &[Node]) -> Result<Vec<Node>> {
    // Stopping takes a while, in which no node may pass its data on.
    for node in nodes {
        world.cluster.cut(*node)?;
    }
    for node in nodes {
        world.cluster.stop(*node)?;
    }
    for node in nodes {
        world.kubectl(&format!("wait --for=condition=Ready=Unknown --timeout=300s node/{}", node.name()))?;
    }
    let others = others(world, nodes);
    load.wait_for_progress(&others)?;
    load.wait_until_current(&others)?;
    Ok(others)
}

fn others(world: &World, nodes: &[Node]) -> Vec<Node> {
    world.cluster.nodes().into_iter().filter(|other| !nodes.contains(other)).collect()
}

/// Everything that the applications on `nodes` have noticed, once they have gone on for a while.
fn noticed(load: &Load<'_>, nodes: &[Node]) -> Result<Vec<String>> {
    load.wait_for_progress(nodes)?;
    load.wait_until_current(nodes)?;
    Ok([load.losses(nodes)?, load.gaps(nodes), load.errors(nodes)].concat())
}
