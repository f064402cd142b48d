//! The largest mesh.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_tests::wait;

use super::mesh;
use super::world::World;

/// A quota keeps its pods from being created, which would slow down the other cases.
pub(crate) fn the_largest_mesh_with_the_longest_names_fits(world: &World) -> Result<()> {
    let namespace = &"n".repeat(63);
    let name = &"m".repeat(48);
    let admin = world.admin();
    let node = &format!("overlaynode/{name}");
    let scale = |replicas| admin.try_run(&["scale", "-n", namespace, node, "--replicas", replicas], None);
    world.namespace(namespace)?;
    admin.run(&["create", "quota", "-n", namespace, "no-pods", "--hard=pods=0"])?;
    for (spec, replicas, refusal) in [
        ("{gossip: {fanout: 3}}", "101", "must be 4 to 16"),
        ("{gossip: {fanout: 17}}", "101", "must be 4 to 16"),
        ("{peers: {static: [{name: far, address: 'far.example:9500'}]}}", "101", "must be empty"),
        ("{gossip: {fanout: 16}}", "1001", "less than or equal to 1000"),
    ] {
        world.apply_node(namespace, name, spec)?;
        let outcome = scale(replicas)?;
        ensure!(!outcome.ok && outcome.stderr.contains(refusal), "{spec}: {}", outcome.stderr);
    }
    ensure!(scale("1000")?.ok);
    world.observed(namespace, name)?;
    assert_eq!(admin.must_get(namespace, "statefulset", name)?["spec"]["replicas"], 1_000);

    let config = admin.must_get(namespace, "configmap", &format!("{name}-config"))?;
    let folder = world.plane.folder().join("largest");
    let peers = format!("peers-{name}-999.toml");
    fs::create_dir_all(&folder)?;
    for file in ["overlay.toml", &peers] {
        fs::write(folder.join(file), config["data"][file].as_str().context("a file is missing")?)?;
    }
    let (passed, output) = mesh::check(&folder, &peers)?;
    ensure!(passed && output.matches(&format!(".{name}-peers.{namespace}.svc:")).count() == 16, "{output}");
    admin.run(&["delete", "-n", namespace, node]).map(drop)
}

/// The operator reads all pods, and annotates each with the new configuration.
pub(crate) fn thousand_pods_are_told_of_a_change(world: &World) -> Result<()> {
    const HASHES: &str = r"jsonpath={.items[*].metadata.annotations.overlay\.rustyonions\.io/config-hash}";
    let namespace = &"p".repeat(63);
    let name = &"m".repeat(48);
    let mut seen = BTreeSet::new();
    for level in ["info", "debug"] {
        let spec = format!("{{replicas: 1000, sidecar: {{subscribe: [news]}}, logging: {{level: {level}}}}}");
        world.apply_node(namespace, name, &spec)?;
        world.settled(namespace, name)?;
        wait::until_true("all pods to have the same new annotation", || {
            let hashes = world.admin().run(&["get", "pods", "-n", namespace, "-o", HASHES])?;
            let first = hashes.split_whitespace().next();
            Ok(first.is_some_and(|first| hashes.matches(first).count() == 1_000 && seen.insert(first.to_owned())))
        })?;
    }
    Ok(())
}
