//! Both ways from a clone to a cluster: the README's `deploy/up`, and the plain `helm install` of the installation guide.

use anyhow::{Context, Result, bail, ensure};
use overlay_tests::cluster::world::{APPS, SYSTEM, World};
use overlay_tests::cluster::{applications, prometheus};
use overlay_tests::manual::{self, Step};
use overlay_tests::wait;
use serde_json::json;

use super::builder::{DAEMON, Images, OPERATOR};
use super::site::{REGISTRY, Site};

const UP: &str = "deploy/up";
const INSTALL_PAGE: &str = "charts/overlay-operator/docs/install.md";
/// The messages of each publisher in [`carries_load_in_guaranteed_pods`].
const MESSAGES: u64 = 5_000;

/// The README's commands for a cluster, and then those with which other pages look at the new mesh.
fn readme_steps() -> Result<Vec<Step>> {
    let mut steps = manual::steps("README.md", "## Run it on a cluster")?;

    let mut listing = installation_step("## Install", "kubectl get overlaynodes")?;
    for line in &mut listing.shown {
        // The age of the mesh varies, and so does the width of its column.
        *line = line.replace("30s ", "…").replace("AGE ", "AGE…");
    }
    steps.push(listing);

    for Step { command, .. } in manual::steps("charts/overlay-operator/docs/troubleshooting.md", "# Troubleshooting")? {
        if command.ends_with("overlay-daemon members") {
            steps.push(Step { command, shown: vec!["mesh-0 sees 3 daemons: 3 alive…".to_owned()] });
            return Ok(steps);
        }
    }
    bail!("troubleshooting does not begin with the members of the mesh")
}

/// The command in a section of the installation guide that begins with `start`.
fn installation_step(heading: &str, start: &str) -> Result<Step> {
    let steps = manual::steps(INSTALL_PAGE, heading)?;
    steps.into_iter().find(|step| step.command.starts_with(start)).with_context(|| format!("{heading} lacks {start}"))
}

fn operator_image(world: &World) -> Result<String> {
    world.kubectl(&format!("get deployment {OPERATOR} -n {SYSTEM} -o jsonpath={{..containers[0].image}}"))
}

pub(super) fn the_readme_works_on_a_cluster(images: &Images) -> Result<()> {
    let mut site = Site::start(images)?;
    prometheus::install(&site.world)?;
    for step in readme_steps()? {
        if step.command == UP {
            let said = site.up("")?;
            ensure!(said.contains("the context is ") && said.contains("builds quick images"), "{said}");
        } else {
            site.run(&step)?;
        }
    }
    // The README's `helm upgrade` makes Prometheus scrape all three daemons.
    prometheus::wait_for(&site.world, "count(overlay_gossip_lost_total) == 3")?;
    let image = operator_image(&site.world)?;
    ensure!(image.starts_with(&format!("{REGISTRY}/{OPERATOR}:dev-quick-")), "{image}");
    carries_load_in_guaranteed_pods(&site.world)
}

/// In a Guaranteed pod, the sidecar gets limits that were chosen for the daemon of a release.
fn carries_load_in_guaranteed_pods(world: &World) -> Result<()> {
    world.restricted_namespace(APPS)?;
    let defaults = json!({ "type": "Container", "default": { "cpu": "100m", "memory": "160Mi" } });
    let range = json!({ "apiVersion": "v1", "kind": "LimitRange", "metadata": { "name": "a" }, "spec": { "limits": [defaults] } });
    world.admin().apply(APPS, &range.to_string())?;
    world.apply_node(APPS, "mesh", "{replicas: 3, sidecar: {publish: ['*'], subscribe: ['*']}}")?;
    world.wait_ready(APPS, "mesh")?;

    applications::start_all(world)?;
    for publisher in applications::PUBLISHERS {
        for count in (0..=MESSAGES).step_by(500) {
            wait::until_true("more messages", || Ok(applications::published(world, publisher)? >= count))?;
        }
    }
    applications::check_messages(world)?;
    applications::check_gaps(world)?;
    let states = world.kubectl(&format!("get pods -n {APPS} -o jsonpath={{..qosClass}},{{..restartCount}}"))?;
    ensure!(states.split([' ', ',']).all(|word| word == "Guaranteed" || word == "0"), "{states}");
    Ok(())
}

pub(super) fn a_second_run_updates_only_what_was_edited(images: &Images) -> Result<()> {
    let site = Site::start(images)?;
    let world = &site.world;
    let values = || world.cluster.helm(&["get", "values", OPERATOR, "--namespace", SYSTEM, "--output=json"]);
    site.up("-- --set replicas=1")?;
    let first_values = values()?;

    let mark = format!("edit {}", fastrand::u64(..));
    site.edit("operator/README.md", "# ", &mark)?;
    site.edit("deploy/examples/mesh.yaml", "# ", &mark)?;
    site.edit("operator/api/src/resource/tests.rs", "fn ", &mark)?;
    site.edit("tests/src/lib.rs", "mod ", &mark)?;
    let said = site.up("")?;
    ensure!(!said.contains("Finished"), "cargo has run: {said}");
    assert_eq!(values()?, first_values);

    site.edit("operator/src/main.rs", "Run the operator of a cluster", &mark)?;
    let said = site.up("")?;
    let compiled: Vec<_> = said.split("Compiling ").skip(1).filter_map(|rest| rest.split(' ').next()).collect();
    assert_eq!(compiled, [OPERATOR]);
    let help = format!("exec -n {SYSTEM} deployment/{OPERATOR} -- {OPERATOR} --help");
    wait::until_text(&mark, || Ok(world.kubectl(&help).unwrap_or_else(|error| error.to_string())))?;

    // Only the operator's tag has changed, so no daemon restarts.
    let mut expected: serde_json::Value = first_values.parse()?;
    expected["image"]["tag"] = operator_image(world)?.rsplit(':').next().into();
    assert_eq!(values()?.parse::<serde_json::Value>()?, expected);
    assert_eq!(expected["replicas"], 1);
    Ok(())
}

pub(super) fn a_plain_installation_works_and_is_not_replaced(images: &Images) -> Result<()> {
    const FOREIGN: &str = "an installation that deploy/up has not made";
    let mut site = Site::start(images)?;
    site.ensure_refusal("-- --set replicas=many", "helm rejects the installation")?;
    let node = "{apiVersion: v1, kind: Node, metadata: {name: other}, status: {nodeInfo: {architecture: s390x}}}";
    site.world.admin().run_with(&["create", "-f", "-"], Some(node))?;
    site.ensure_refusal("", "s390x: use a builder that matches")?;
    site.world.kubectl("delete node other")?;

    for program in [DAEMON, OPERATOR] {
        site.world.cluster.import(&images.archive(program))?;
    }
    site.run(&installation_step("## Install with helm", "helm install")?)?;
    for step in readme_steps()?.iter().filter(|step| step.command.starts_with("kubectl ")) {
        site.run(step)?;
    }
    site.ensure_refusal("", FOREIGN)?;
    site.world.kubectl(&format!("delete deployment {OPERATOR} -n {SYSTEM}"))?;
    site.ensure_refusal("", FOREIGN)
}
