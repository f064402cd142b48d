//! What the tutorial, the guides to ConfigMaps and rollouts, and the page of the example applications do on a cluster:
//! every command as it stands there, with the output that they show.

use std::path::PathBuf;

use anyhow::{Context, Result};
use overlay_tests::cluster::image::Archive;
use overlay_tests::manual::{self, Shell, Step};
use overlay_tests::{objects, programs};

use super::world::World;

// The images of the examples. The cluster has no registry, so programs of this machine stand in for them.
const BUSYBOX: &str = "docker.io/library/busybox:1.37";
const PYTHON: &str = "docker.io/library/python:3.15-slim";

pub(crate) fn caches_a_price_and_changes_a_file_in_pods(world: &World) -> Result<()> {
    world.cluster.load(BUSYBOX, &["/bin/sh", "/bin/cat", "/bin/sleep"].map(PathBuf::from))?;
    let mut steps = manual::steps("operator/docs/tutorial.md", "## Move to a cluster")?;
    steps.extend(manual::steps("operator/docs/config-maps.md", "## Try it")?);
    steps.extend(manual::steps("operator/docs/rollouts.md", "## Try it")?);
    follow(world, "tutorial", &steps)
}

/// The examples for Node.js and Go are left out, because nothing stands in for their images.
pub(crate) fn the_example_applications_exchange_messages(world: &World) -> Result<()> {
    let mut steps = vec![
        step("kubectl apply -f deploy/examples/mesh.yaml", &[]),
        step("kubectl wait --for=condition=Ready overlaynode/mesh --timeout=5m", &[]),
    ];
    steps.extend(manual::steps("deploy/examples/apps/README.md", "## On a cluster")?);
    steps.retain(|step| !step.command.split([' ', '/']).any(|word| ["node", "overlay-node", "go"].contains(&word)));
    let from_both = ["news message … from Python", "news message … from HTTP"];
    steps.push(step("kubectl logs deployment/http-subscriber -c subscriber", &from_both));
    steps.push(step("kubectl delete deployments,overlaynodes --all --cascade=foreground", &[]));
    follow(world, "examples", &steps)
}

fn step(command: &str, shown: &[&str]) -> Step {
    Step { command: command.to_owned(), shown: shown.iter().map(|line| (*line).to_owned()).collect() }
}

/// Runs the steps in a new namespace.
fn follow(world: &World, namespace: &str, steps: &[Step]) -> Result<()> {
    load_python(world)?;
    world.restricted_namespace(namespace)?;
    let mut shell = Shell::on_cluster(&world.cluster)?;
    manual::copy_libraries_and_examples(shell.folder())?;
    shell.run(&step(&format!("kubectl config set-context --current --namespace {namespace}"), &[]))?;
    for step in steps {
        shell.run(step).with_context(|| world.state(namespace))?;
    }
    Ok(())
}

fn load_python(world: &World) -> Result<()> {
    let archive = Archive { path: world.cluster.folder().join("python.tar") };
    if archive.path.exists() {
        return Ok(());
    }
    objects::output(programs::command(World::file("tests/tools/python-image")).arg(PYTHON).arg(&archive.path))?;
    world.cluster.import(&archive)
}
