//! What earlier releases left in a cluster, and what they find there after a rollback.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use overlay_tests::operator::helm;
use overlay_tests::programs::{recorded, releases, repository};
use serde_json::{Value, json};

use super::world::World;

/// `helm upgrade --reuse-values` puts the values of the earlier chart in the place of today's.
pub(crate) fn their_values_render_the_same_chart(world: &World) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let chart = folder.path().join("chart");
    ensure!(
        Command::new("cp").arg("-r").arg(repository().join("charts/overlay-operator")).arg(&chart).status()?.success()
    );
    let render = |version| helm(&world.plane, &["template", "o", &chart.to_string_lossy(), "--kube-version", version]);
    let today = render("1.37.0")?;
    ensure!(today.contains("kind: MutatingAdmissionPolicy\n") && !render("1.35.0")?.contains("kind: MutatingAdm"));
    for values in recorded("values.yaml")? {
        fs::copy(&values, chart.join("values.yaml"))?;
        ensure!(render("1.37.0")? == today, "{}", values.display());
    }
    Ok(())
}

pub(crate) fn their_statuses_are_read(world: &World) -> Result<()> {
    let namespace = "rollback";
    let node = world.apply_node(namespace, "mesh", "{replicas: 0, gossip: {maxHops: 8}}")?;
    let warning = world.admin().event(namespace, "OverlayNode", "mesh", "DoubtfulSpec")?;
    ensure!(warning.contains("maxHops has no effect") && node["status"]["warnings"][0] == warning, "{warning}");
    for release in releases()? {
        let stored: Value = serde_json::from_str(&fs::read_to_string(release.join("overlaynode.json"))?)?;
        let name = format!("of-{}", release.file_name().unwrap_or_default().display()).replace(['.', '+'], "-");
        world.apply_node(namespace, &name, &stored["spec"].to_string())?;
        let status = json!([{ "op": "replace", "path": "/status", "value": stored["status"] }]).to_string();
        world.admin().run(&[
            "patch",
            "-n",
            namespace,
            "overlaynode",
            &name,
            "--subresource=status",
            "--type=json",
            "-p",
            &status,
        ])?;
        world.admin().run(&["scale", "-n", namespace, "overlaynode", &name, "--replicas=1"])?;
        world.settled(namespace, &name)?;
        let today = world.observed(namespace, &name)?;
        let entries = "/status/sidecar/applications/0/files/entries";
        ensure!(
            today.pointer(entries) == stored.pointer(entries),
            "the pods {name} would need a restart for their files"
        );
    }
    Ok(())
}

/// The first release created none, so people have their own. A second one would block every drain.
pub(crate) fn a_budget_of_an_administrator_stays(world: &World) -> Result<()> {
    let namespace = "budgets";
    world.namespace(namespace)?;
    for (mesh, budget, covered, gets_own) in
        [("a", "a", "a", false), ("b", "mine", "b", false), ("c", "other", "x", true)]
    {
        let selector = format!("--selector=overlay.rustyonions.io/name={covered}");
        world.admin().run(&["create", "pdb", "-n", namespace, budget, &selector, "--min-available=2"])?;
        world.apply_node(namespace, mesh, "{replicas: 1}")?;
        assert_eq!(
            world.settled(namespace, mesh)?.contains_key(&format!("PodDisruptionBudget/{mesh}")),
            gets_own,
            "{mesh}"
        );
        assert_eq!(world.admin().must_get(namespace, "pdb", budget)?["spec"]["minAvailable"], 2);
    }
    world.admin().run(&[
        "create",
        "pdb",
        "-n",
        namespace,
        "late",
        "--selector=overlay.rustyonions.io/name=c",
        "--min-available=2",
    ])?;
    let warnings = world.apply_node(namespace, "c", "{replicas: 2}")?["status"]["warnings"].to_string();
    ensure!(warnings.contains("c and late: delete one"), "{warnings}");
    Ok(())
}
